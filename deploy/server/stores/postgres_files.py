"""The files of the embedded PostgreSQL that store facts about the machine, which a reboot or an upgrade outdates."""

import os
import re
import socket
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from deploy.server.supervisor import POLL_INTERVAL, StartError, data_files

LOCK = "postmaster.pid"
SOCKETS = ".s.PGSQL.*"
SEGMENTS = Path("/proc/sysvipc/shm")

EXIT_TIMEOUT = 3.0
"""Seconds for which the processes of a killed server may still hold its socket and its memory."""

MAX_KEY_OFFSET = 100
"""The key of a server's shared memory is the inode of its folder, or a slightly higher number if that key is taken."""

MACHINE_SETTINGS = re.compile(
    r"^(?=[ \t]*((log_)?timezone|lc_(messages|monetary|numeric|time))\b)", re.MULTILINE | re.IGNORECASE
)
"""The beginnings of the lines that name a time zone or a locale of the system."""


def require_stopped(folder: Path, sockets: Path) -> None:
    """Raise StartError if a server still runs on the folder, although the leftovers of earlier starts were stopped.

    PostgreSQL cannot be relied on for this, because it ignores a lock whose process is in another container.
    """
    end = time.monotonic() + EXIT_TIMEOUT
    while _is_running(folder, sockets):
        if time.monotonic() > end:
            raise StartError(f"another PostgreSQL is running on {folder}, perhaps in a container: stop it first")
        time.sleep(POLL_INTERVAL)


def is_starting(folder: Path) -> bool:
    """Return whether the server starts or recovers. Like `pg_ctl`, read that from the last line of its lock."""
    with suppress(FileNotFoundError):
        return (folder / LOCK).read_bytes().endswith(b"\nstarting\n")
    return False


def remove_locks(folder: Path, sockets: Path) -> None:
    """Remove the locks of a server that has ended. The caller must hold the lock on the data folder.

    PostgreSQL does not start if a lock is incomplete, or if another process has its id after a reboot.
    """
    for lock in (folder / LOCK, *sockets.glob(f"{SOCKETS}.lock")):
        lock.unlink(missing_ok=True)


def disable_machine_settings(folder: Path) -> None:
    """Comment out the zone and the locales that `initdb` has written. PostgreSQL does not start if one is gone."""
    file = folder / "postgresql.conf"
    if file.is_symlink() or not file.exists():  # the user manages the settings elsewhere
        return
    text, count = MACHINE_SETTINGS.subn("#", file.read_text(encoding="utf-8", errors="surrogateescape"))
    if count:
        data_files.write_for_owner(file, text)


def _is_running(folder: Path, sockets: Path) -> bool:
    """Look for all signs of a server, because each namespace of a container hides one of them."""
    try:
        lock = (folder / LOCK).read_text(encoding="utf-8", errors="replace").splitlines()
    except FileNotFoundError:
        return False
    paths = [*folder.glob(SOCKETS), *sockets.glob(SOCKETS), *_other_sockets(folder, lock)]
    return _has_process(folder) or _has_shared_memory(folder, lock) or _has_listener(paths)


def _has_process(folder: Path) -> bool:
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):  # it has ended, or belongs to another account
            # by the inode, because the folder has another path in a container
            if process.name() == "postgres" and folder.samefile(f"/proc/{process.pid}/cwd"):
                return True
    return False


def _has_shared_memory(folder: Path, lock: list[str]) -> bool:
    """Return whether a process is attached to the segment that the seventh line of the lock names."""
    try:
        key, number = map(int, lock[6].split())
        segments = [line.split() for line in SEGMENTS.read_text(encoding="ascii").splitlines()[1:]]
    except (IndexError, ValueError, OSError):  # the lock is incomplete, or this is not Linux
        return False
    if (key - folder.stat().st_ino) % 2**32 > MAX_KEY_OFFSET:  # the lock was copied from another folder
        return False
    for its_key, its_number, _, _, _, _, attached, *_ in segments:
        if (int(its_key) - key) % 2**32 == 0 and int(its_number) == number:
            return int(attached) > 0
    return False


def _other_sockets(folder: Path, lock: list[str]) -> list[Path]:
    """Return the socket of a server that was started manually, unless another server has taken over its name."""
    with suppress(ValueError, OSError):
        _, data, _, port, sockets = lock[:5]
        path = Path(sockets, f".s.PGSQL.{port}")
        socket_lock = Path(f"{path}.lock").read_text(encoding="utf-8", errors="replace").splitlines()
        if socket_lock[:3] == lock[:3] and folder.samefile(data):
            return [path]
    return []


def _has_listener(paths: Collection[Path]) -> bool:
    for path in paths:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as connection, _short_path(path.parent) as parent:
            connection.setblocking(False)  # noqa: FBT003 - has no keywords
            with suppress(BlockingIOError):  # the server's backlog is full
                connection.connect(str(parent / path.name))
            return True
    return False


@contextmanager
def _short_path(folder: Path) -> Iterator[Path]:
    """Yield a short path of a folder if the system has one, because that of a socket may have only about 100 bytes."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        opened = Path(f"/proc/self/fd/{descriptor}")
        yield opened if opened.exists() else folder
    finally:
        os.close(descriptor)
