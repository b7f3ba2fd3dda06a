"""Virtual environments outside the checkout, filled from the package index."""

import re
import subprocess
import sys
import tomllib
import venv

from packaging.requirements import Requirement

from support import loopback
from support.stores import ROOT


def create(folder, versions=None, *, pinned=True):
    """Create an environment for the pinned versions, so that a new release of a library cannot fail the tests.

    With `versions`, it takes these. Other packages may then be older than their pins, because some must fit exactly.
    Without `pinned`, it takes the newest versions, as a user would get them.
    """
    venv.create(folder, symlinks=True)
    pins = re.findall(r"^([\w.-]+)==(\S+)", (ROOT / "requirements/main.txt").read_text(), re.MULTILINE)
    if not pinned:
        pins = []
    constraints = {name: f"{'<=' if versions else '=='}{version}" for name, version in pins}
    constraints |= {name: f"=={version}" for name, version in (versions or {}).items()}
    (folder / "pins.txt").write_text("\n".join(name + constraint for name, constraint in constraints.items()))


def client_requirements():
    return list(map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]))


def server_requirements():
    lines = [line.partition("#")[0].strip() for line in (ROOT / "requirements/main.in").read_text().splitlines()]
    return [Requirement(line) for line in lines if line]


def lowest(requirements):
    """Return the lowest permitted version of each package that has a lower bound."""
    return {
        requirement.name: bound.version
        for requirement in requirements
        for bound in requirement.specifier
        if bound.operator in {">=", "~="}
    }


def pip_install(folder, *arguments):
    _tool("pip", "--python", folder / "bin/python", "install", "--no-compile", "-c", folder / "pins.txt", *arguments)


def build(folder):
    """Build the sdist, and the wheel from it. Return both."""
    _tool("build", "--outdir", folder, ROOT)
    return next(folder.glob("*.tar.gz")), next(folder.glob("*.whl"))


def _tool(*words):
    subprocess.run([sys.executable, "-P", "-m", *words], env=loopback.with_package_index(), check=True)
