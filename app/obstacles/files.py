"""Looks for the program and the directory of a command, if this process has the file system of the worker."""

import os
import shutil
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from app import machine, settings

LOOKUP_TIMEOUT = 2.0
"""Seconds to wait for the file system, because a lost network drive can block for ever."""

_blocked_lookups: list[threading.Thread] = []
_results: ContextVar[dict[str, str | None]] = ContextVar("file_lookups")


def describe() -> dict[str, str]:
    """Return where this worker looks for files. The result is empty unless `punctual server` has started it."""
    if server := _server():
        with suppress(OSError):  # a deploy has deleted the working directory
            return {"server": server, "directory": str(Path.cwd()), "path": os.environ.get("PATH", os.defpath)}
    return {}


def are_shared() -> bool:
    """Return whether any worker can have the file system of this process."""
    return _server() is not None


@contextmanager
def caching() -> Iterator[None]:
    """Look for each file only once in this block, because many tasks share their program."""
    token = _results.set({})
    try:
        yield
    finally:
        _results.reset(token)


def find_problem(arguments: Mapping[str, Any], worker: Mapping[str, str]) -> str | None:
    """Return why a worker cannot start a command, or None if no reason is known."""
    results = _results.get({})
    key = repr((arguments["argv"][0], arguments.get("cwd"), (arguments.get("env") or {}).get("PATH"), worker))
    if key not in results:
        results[key] = _look_in_thread(arguments, worker)
    return results[key]


def _look_in_thread(arguments: Mapping[str, Any], worker: Mapping[str, str]) -> str | None:
    if not worker or worker["server"] != _server() or any(each.is_alive() for each in _blocked_lookups):
        return None
    problem = None

    def look() -> None:
        nonlocal problem
        with suppress(OSError, ValueError):  # such as a name that is too long
            problem = _look(arguments, worker)

    lookup = threading.Thread(target=look, name="file-lookup", daemon=True)
    lookup.start()
    lookup.join(LOOKUP_TIMEOUT)
    if lookup.is_alive():
        _blocked_lookups[:] = [lookup]
    return problem


def _server() -> str | None:
    """Identify a server by its host and its data folder, which `deploy.server.supervisor` gives to its processes."""
    environment = settings.start_environment()
    if "_PUNCTUAL_SERVER" not in environment:
        return None
    return f"{machine.name()}:{environment.get('PUNCTUAL')}"


def _look(arguments: Mapping[str, Any], worker: Mapping[str, str]) -> str | None:
    program = arguments["argv"][0]
    cwd = arguments.get("cwd") or ""
    search_path = (arguments.get("env") or {}).get("PATH", worker["path"])
    directory = Path(worker["directory"], cwd)
    if cwd and "{{" not in cwd and not directory.is_dir():
        return f"Directory not found: {cwd}."
    folders = [""] if "/" in program else search_path.split(os.pathsep)
    candidates = [directory / folder / program for folder in folders]
    if any("{{" in str(each) or shutil.which(each) for each in candidates):  # only a run can fill a placeholder
        return None
    if "=" in program or " " in program:  # probably a whole command line, which may contain a password
        return "The first item of argv is not an executable program."
    if any(each.exists() for each in candidates):
        return f"Program not executable: {program}."
    return f"Program not found: {program}."
