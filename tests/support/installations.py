"""Virtual environments outside the checkout, filled from the package index."""

import re
import subprocess
import sys
import venv

from support import loopback
from support.stores import ROOT


def create(folder):
    venv.create(folder, symlinks=True)
    # the pinned versions, so that a new release of a library cannot fail the tests
    pins = re.findall(r"^[\w.-]+==\S+", (ROOT / "requirements/main.txt").read_text(), re.MULTILINE)
    (folder / "pins.txt").write_text("\n".join(pins))


def pip_install(folder, *arguments):
    _tool("pip", "--python", folder / "bin/python", "install", "--no-compile", "-c", folder / "pins.txt", *arguments)


def build(folder):
    """Build the sdist, and the wheel from it. Return both."""
    _tool("build", "--outdir", folder, ROOT)
    return next(folder.glob("*.tar.gz")), next(folder.glob("*.whl"))


def _tool(*words):
    subprocess.run([sys.executable, "-P", "-m", *words], env=loopback.with_package_index(), check=True)
