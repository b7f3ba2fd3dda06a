"""Fetches programs for tests from conda-forge, Debian and PyPI. No system service is installed."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from deploy.server.stores import packages
from deploy.server.supervisor import StartError


def conda(package: str) -> Path:
    """Return the folder with the programs of a package such as `valkey-server=9.1`. May raise StartError."""
    return _fetched(package.replace("=", "-"), partial(_create, package)) / "bin"


def newest_python() -> Path:
    """Return the newest Python. It is fetched again each month, so that tests meet a new one. May raise StartError."""
    return _fetched(f"python-{time.strftime('%Y-%m')}", partial(_create, "python>=3.14")) / "bin/python"


def debian(package: str, suite: str | None = None) -> Path:
    """Return the root folder of a package from a suite, or from this machine's own. May raise StartError."""
    return _fetched(f"{package}-{suite or 'system'}", partial(_unpack, package, suite))


def pypi(name: str, *requirements: str) -> Path:
    """Return the folder with the programs of a virtual environment. May raise StartError."""
    return _fetched(name, partial(_install, requirements)) / "bin"


def _fetched(name: str, fetch: Callable[[Path], None]) -> Path:
    prefix = packages.folder() / "tests" / name
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with prefix.with_name(f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several groups of tests start at once
        if not (prefix / packages.COMPLETE).exists():
            shutil.rmtree(prefix, ignore_errors=True)
            fetch(prefix)
            (prefix / packages.COMPLETE).touch()
    return prefix


def _create(package: str, prefix: Path) -> None:
    program = shutil.which("mamba") or shutil.which("conda") or "micromamba"
    _run(program, "create", "--yes", "--prefix", prefix, "--override-channels", "--channel", "conda-forge", package)


def _install(requirements: tuple[str, ...], prefix: Path) -> None:
    # other accounts can run the system's Python, but none in a home folder
    python = shutil.which("python3", path=os.defpath) or sys.executable
    _run(python, "-m", "venv", prefix)
    _run(prefix / "bin/pip", "install", *requirements)


def _unpack(package: str, suite: str | None, root: Path) -> None:
    state = root / "apt"
    for name in ("lists/partial", "archives/partial"):
        (state / name).mkdir(parents=True)
    (state / "status").touch()  # nothing counts as installed, so all libraries are fetched too
    apt = ["apt-get", f"-oDir::State={state}", f"-oDir::State::status={state}/status", f"-oDir::Cache={state}"]
    if suite:
        mirrors = _run("apt-get", "indextargets", "--format=$(REPO_URI)", "Label: Debian").split()
        if not mirrors:
            raise StartError(f"{package} needs Debian, after `apt-get update`")
        (state / "sources.list").write_text(f"deb {mirrors[0]} {suite} main\n")
        apt += [f"-oDir::Etc::sourcelist={state}/sources.list", "-oDir::Etc::sourceparts=-"]
    _run(*apt, "update", check=bool(suite))  # an unrelated source of this machine may fail
    _run(*apt, "install", "--yes", "--download-only", "--no-install-recommends", package)
    for archive in state.glob("archives/*.deb"):
        _run("dpkg", "--extract", archive, root)
    shutil.rmtree(state)
    _relocate(root)


def _relocate(root: Path) -> None:
    """Make the servers use the unpacked libraries and files instead of the system's."""
    libraries = [*root.glob("usr/lib/*-linux-gnu"), *root.glob("lib/*-linux-gnu")]
    loader = next(path for folder in libraries for path in folder.glob("ld-linux*"))
    for path in [
        *root.glob("usr/sbin/pgbouncer"),
        *root.glob("usr/sbin/nginx"),
        *root.glob("usr/sbin/haproxy"),
        *root.glob("usr/sbin/apache2"),
        *root.glob("usr/bin/glewlwyd"),
        *root.glob("usr/lib/erlang/**/bin/*"),
    ]:
        if path.is_symlink() or not os.access(path, os.X_OK):
            continue
        if path.read_bytes().startswith(b"\x7fELF"):
            real = path.rename(f"{path}.real")
            command = [str(loader), "--library-path", ":".join(map(str, libraries)), "--argv0", str(path), str(real)]
            path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            path.chmod(0o755)
        else:
            path.write_bytes(path.read_bytes().replace(b"/usr/lib/erlang", bytes(root / "usr/lib/erlang")))


def _run(*command: str | Path, check: bool = True) -> str:
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, umask=0o22)
    except FileNotFoundError:
        raise StartError(f"{command[0]} is not installed") from None
    if check and result.returncode:
        raise StartError(f"{command[0]} failed: {result.stderr.strip()[-500:]}")
    return result.stdout
