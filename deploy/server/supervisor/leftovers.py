"""Stops the processes that an earlier start has left behind.

A process belongs to a data folder if its environment names the folder, or if it works inside the folder. No file with
process ids is used, because it could be stale.
"""

import signal
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

import psutil

from deploy.server.supervisor import DATA_VARIABLE, POLL_INTERVAL, SERVER_VARIABLE

DATABASE_PROGRAMS = frozenset({"postgres", "redis-server", "valkey-server"})
"""These programs overwrite their environment, so they are recognised by their working folder."""

LEFTOVER_TIMEOUT = 3.0


def stop_leftovers(data: Path, database_folders: Collection[Path] | None = None, *, server: str = "") -> None:
    """Stop processes that an earlier start left running for `data`. The caller must hold the lock on `data`.

    Databases are stopped if they work in one of `database_folders`, by default anywhere in `data`. With `server`, the
    value of SERVER_VARIABLE, the programs of other servers are spared, and no lock is needed.
    """
    own_pids = {process.pid for process in (psutil.Process(), *psutil.Process().parents())}
    leftovers = [
        process
        for process in psutil.process_iter()
        if process.pid not in own_pids and _belongs_to(process, data, database_folders, server)
    ]
    # the databases last, because their clients stop better while they are available
    _end_processes([process for process in leftovers if not _is_database(process)])
    _end_processes([process for process in leftovers if _is_database(process)])


def _end_processes(processes: Sequence[psutil.Process]) -> None:
    pids = {process.pid for process in processes}
    for process in processes:
        with suppress(psutil.Error):
            if process.ppid() not in pids:  # the parent stops its children itself
                # postgres: SIGINT stops it at once and safely, SIGTERM waits for its clients
                process.send_signal(signal.SIGINT if process.name() == "postgres" else signal.SIGTERM)
    for process in _alive_after(LEFTOVER_TIMEOUT, processes):
        with suppress(psutil.Error):
            process.kill()
    _alive_after(LEFTOVER_TIMEOUT, processes)


def _alive_after(seconds: float, processes: Sequence[psutil.Process]) -> list[psutil.Process]:
    """Return the processes that are still alive after some seconds. Return early if none is."""
    end = time.monotonic() + seconds
    while (alive := [process for process in processes if is_alive(process)]) and time.monotonic() < end:
        time.sleep(POLL_INTERVAL)
    return alive


def is_alive(process: psutil.Process) -> bool:
    """Return whether a process is running. A zombie is not: in some containers it stays forever."""
    with suppress(psutil.Error):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def _is_database(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return process.name() in DATABASE_PROGRAMS
    return False


def _belongs_to(
    process: psutil.Process, data: Path, database_folders: Collection[Path] | None = None, server: str = ""
) -> bool:
    try:
        if _is_database(process):
            folders = [data] if database_folders is None else database_folders
            return any(Path(process.cwd()).is_relative_to(folder) for folder in folders)
        env = process.environ()
        return env.get(DATA_VARIABLE) == str(data) and server in {"", env.get(SERVER_VARIABLE)}
    except (psutil.Error, OSError):  # another user's process, or it has ended
        return False
