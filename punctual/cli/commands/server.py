"""The commands that run the server. Each replaces this process, so the client imports no server code."""

import os
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

import click

PACKAGE = Path(__file__).resolve().parents[2]
LAUNCHERS = (PACKAGE / "_server/deploy/launcher.py", PACKAGE.parent / "deploy/launcher.py")
"""The launcher's place in an installation, and in a checkout."""

EXTRA_MODULES = ("alembic", "dotenv", "flask_smorest", "flower", "gunicorn", "psycopg", "pycurl", "redbeat")
"""Modules that show that the extra `server` is installed. An app may have some of them for itself."""


def launch(name: str, arguments: Sequence[str], *, typed: str) -> NoReturn:
    """Replace this process by a command of the launcher. `typed` is the command as the user knows it."""
    launcher = next((path for path in LAUNCHERS if path.exists()), None)
    if launcher is None or not all(map(find_spec, EXTRA_MODULES)):
        sys.exit(
            f'punctual: {typed} needs the server. Install it with `pip install ".[server]"` in a clone of Punctual.'
        )
    os.execv(sys.executable, [sys.executable, "-P", str(launcher), name, *arguments])  # noqa: S606


def _command(name: str, summary: str, *, has_own_help: bool = False) -> click.Command:
    @click.command(
        name, help=summary, add_help_option=not has_own_help, context_settings={"ignore_unknown_options": True}
    )
    @click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
    def run(arguments: tuple[str, ...]) -> None:
        launch(name, arguments, typed=name)

    return run


server = _command("server", "Run the databases and all processes on this machine.", has_own_help=True)
reload = _command("reload", "Apply new code and settings without interrupting a run.", has_own_help=True)
web = _command("web", "Serve the API and the web UI. Arguments go to gunicorn.")
beat = _command("beat", "Run a beat, which creates the runs. Arguments go to `celery beat`.")
worker = _command("worker", "Run a worker. Arguments go to `celery worker`.")
flower = _command("flower", "Run Flower. Arguments go to `celery flower`.")
migrate = _command("migrate", "Create or update the tables of the database.")
backup = _command("backup", "Back up the database.", has_own_help=True)
config = _command("config", "Show or change the settings of the server on this machine.", has_own_help=True)
buckets = _command("buckets", "Spread the tasks over another number of buckets.", has_own_help=True)
shards = _command("shards", "Divide the tasks among several databases.", has_own_help=True)
restore = _command("restore", "Restore a backup.", has_own_help=True)
service = _command("service", "Install or uninstall the server as a systemd service.", has_own_help=True)
machines = _command("machines", "List, add or remove the machines of this server.", has_own_help=True)
join = _command("join", "Make this machine a worker of another server.", has_own_help=True)
doctor = _command("doctor", "Check the installation on this machine, and suggest fixes.", has_own_help=True)
