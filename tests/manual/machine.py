"""The machine of a reader who has installed Punctual: an empty folder, and the commands that the pages use."""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from support import loopback
from support.ports import free_port

from app.settings import Settings
from deploy.server import supervisor
from manual.markdown import ROOT
from manual.reader import Reader

PROGRAMS = {
    "punctual": f'exec "{sys.executable}" -P -m punctual.cli "$@"',
    "celery": f'exec "{sys.executable}" -m celery "$@"',
    "flask": f'exec "{sys.executable}" -P -m flask "$@"',
    "python": f'exec "{sys.executable}" "$@"',
}
"""The script of each command."""

RECEIVER_PORT = 9000
"""The port on which pages start a small server of their own."""


def install(folder):
    """Install the package into a folder. Its requirements are those of the tests' environment."""
    command = [sys.executable, "-P", "-m", "pip", "install", "--quiet", "--no-deps", "--target", folder, ROOT]
    subprocess.run(command, env=loopback.with_package_index(), check=True)
    return folder


@contextlib.contextmanager
def reader(installation):
    with tempfile.TemporaryDirectory(prefix="punctual-reader-", ignore_cleanup_errors=True) as name:
        home = Path(name)
        home.chmod(0o711)  # for root, PostgreSQL runs as another user
        programs = home / ".bin"
        programs.mkdir()
        for program, script in PROGRAMS.items():
            (programs / program).write_text(f"#!/bin/sh\n{script}\n")
            (programs / program).chmod(0o755)
        web, flower, receiver = free_port(), free_port(), free_port()
        env = _environment() | {
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(installation),
            "PORT": str(web),
            "FLOWER_PORT": str(flower),
            "PUNCTUAL_URL": f"http://127.0.0.1:{web}",  # never the default, which may be somebody's server
            "PYTHONUNBUFFERED": "1",  # as in a terminal
        }
        with contextlib.closing(Reader(home, env, {RECEIVER_PORT: receiver})) as person:
            yield person


def _environment():
    """Return the environment without the settings of the tests."""
    own = {*Settings.model_fields, supervisor.DATA_VARIABLE}
    kept = {name: value for name, value in os.environ.items() if name not in own}
    return {name: value for name, value in kept.items() if name == "PUNCTUAL_PROGRAMS" or "PUNCTUAL_" not in name}
