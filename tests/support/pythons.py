"""Virtual environments without any package, as a project's own Python."""

import atexit
import shutil
import subprocess
import sys
import tempfile
from functools import cache

from drill import programs
from support import loopback
from support.stores import fetched

OLDEST = (3, 11)


@cache
def empty(age="own"):
    """Return the Python of an environment with the `oldest` or `newest` supported version, or the tests' `own`."""
    base = sys.executable
    if age == "newest":
        base = fetched(programs.newest_python)
    if age == "oldest" and sys.version_info[:2] != OLDEST:
        base = fetched(programs.conda, "python={}.{}".format(*OLDEST)) / "python"
    folder = tempfile.mkdtemp(prefix="punctual-python-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    subprocess.run([base, "-m", "venv", "--without-pip", folder], env=loopback.with_package_index(), check=True)
    return f"{folder}/bin/python"
