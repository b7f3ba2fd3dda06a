"""Runs a command of the server in the user's folder: `python -P deploy/launcher.py COMMAND [ARGUMENT…]`.

The server's code comes first on the path and the user's folder last, so that the user's `app` or `email.py` hides
nothing. The path is not set in the environment, because programs that tasks start would inherit it.
"""

import gc
import importlib
import os
import re
import shlex
import sys
from importlib import metadata
from pathlib import Path
from types import ModuleType
from typing import Any

ROOT = Path(__file__).resolve().parent.parent  # `deploy.server.locations` is not on the path yet

MODULES = {
    "server": "deploy.server.commands.local_server",
    "reload": "deploy.server.commands.reload",
    "stop-orphans": "deploy.server.running.children.orphans",
    "machines": "deploy.server.commands.machines",
    "join": "deploy.server.commands.join",
    "relay-redis": "deploy.server.joining.redis_relay",
    "backup": "deploy.server.backups.backup",
    "restore": "deploy.server.backups.restore",
    "config": "deploy.server.commands.config",
    "store": "deploy.server.commands.stored_settings.command",
    "service": "deploy.server.commands.service",
    "doctor": "deploy.server.commands.doctor.command",
    "buckets": "deploy.server.commands.buckets",
    "shards": "deploy.server.commands.shards",
    "move-tasks": "beat.buckets",
    "check-modules": "workers.check_modules",
}
"""The commands that are the `main` of a module. All others are lines of the Procfile."""

SERVICES = {"server", "relay-redis", "stop-orphans", "check-modules"}
"""The modules that run as a server or as a part of one. They keep Python's own standard output."""

DEFAULTED_VARIABLE = r"\$\{(\w+):-(.*?)\}"


def argv(command: str) -> list[str]:
    """Return the arguments that run a command from any folder."""
    return [sys.executable, "-P", str(ROOT / "deploy/launcher.py"), command]


def read_procfile(procfile: Path) -> dict[str, str]:
    """Return the command of each kind of process."""
    return dict(re.findall(r"^([\w-]+):\s*(\S.*)$", procfile.read_text(encoding="utf-8"), re.MULTILINE))


def _process_words(name: str) -> list[str]:
    """Return a line of the Procfile with the values of its variables, and with absolute paths of our files."""
    words = [
        re.sub(DEFAULTED_VARIABLE, lambda variable: os.environ.get(variable[1]) or variable[2], word)
        for word in shlex.split(read_procfile(ROOT / "Procfile")[name])
    ]
    if words[0] == "alembic":  # it would read both files of the user's project
        words[1:1] = ["--config", str(ROOT / "alembic.ini"), "--config", str(ROOT / "pyproject.toml")]
    return [word.replace("--conf=", f"--conf={ROOT}/") for word in words]


def is_python(name: str) -> bool:
    """Return whether `main` can run a line of the Procfile, which a user may have changed in a clone."""
    line = re.sub(DEFAULTED_VARIABLE, "", read_procfile(ROOT / "Procfile")[name])
    return line.split()[0] in {"celery", "gunicorn"} and not re.search(r"[$`|&;<>*~]", line)


def _load(name: str) -> ModuleType:
    """Import a module without garbage collections, which would take a quarter of a short command's time."""
    gc.disable()
    module = importlib.import_module(name)
    gc.freeze()  # later collections, and that at the exit, skip the code
    gc.enable()
    return module


def main(command: str, *arguments: str) -> Any:
    """Run the command in this process, so that it receives the signals. Return its exit code."""
    # Celery and gunicorn put the current folder first unless it is on the path already. gunicorn takes it from PWD.
    folder = os.environ["PWD"] = str(Path.cwd())
    sys.path[:] = [str(ROOT), *sys.path, folder]
    if command in MODULES:
        sys.argv = [command, *arguments]
        module = _load(MODULES[command])
        if command in SERVICES and {"-h", "--help"}.isdisjoint(arguments):
            return module.main()
        pipes = importlib.import_module("deploy.server.pipes")
        if command == "reload":  # a deploy script needs its outcome, even if some output is lost
            return pipes.run(module.main, cut_code=0)
        return pipes.run(module.main)
    if command == "worker":
        importlib.import_module("workers.early_drain")  # even before Celery
    sys.argv = [*_process_words("release" if command == "migrate" else command), *arguments]
    return metadata.entry_points(group="console_scripts")[sys.argv[0]].load()()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
