"""The lock of a data folder, and its private files."""

import fcntl
import os
import re
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from deploy.server.supervisor import StartError

LOCK = "lock"

TEMPORARY_PREFIX = ".punctual-new-"
"""Begins the names of incomplete files and folders, so that they never have the name of a user's file."""


class AlreadyRunning(StartError):
    """Another process uses the data folder."""


@contextmanager
def lock_folder(data: Path) -> Iterator[None]:
    """Create a data folder and lock it for this process. Raise AlreadyRunning if another process has locked it.

    The kernel releases the lock however the process ends.
    """
    data.mkdir(parents=True, exist_ok=True)
    path = data / LOCK
    if os.path.lexists(path) and not is_lock_file(path):
        raise StartError(f"{path} was not created by Punctual, which needs that name: choose another folder")
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(lock, 20).decode() or "?"
            raise AlreadyRunning(f"already running on {data}, as process {holder}: stop that process first") from None
        if not os.fstat(lock).st_mode & (stat.S_IRWXG | stat.S_IRWXO):  # otherwise it may be another program's
            os.ftruncate(lock, 0)
            os.pwrite(lock, str(os.getpid()).encode(), 0)
        yield
    finally:
        os.close(lock)


@contextmanager
def editing(data: Path) -> Iterator[None]:
    """Lock the folder itself, because two changes of a file at once would both start from the old text."""
    folder = os.open(data, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def is_lock_file(path: Path) -> bool:
    """Return whether a file holds at most a process id, as that of `lock_folder` does.

    A loss of power may leave zeros in its place.
    """
    if path.is_symlink() or not path.is_file():
        return False
    with path.open("rb") as file:
        return bool(re.fullmatch(rb"\d{0,10}|\x00{1,10}", file.read(11)))


def stored_secret(path: Path) -> str:
    """Return the secret in this file. Create it at the first use. The caller must hold the lock on the folder."""
    if not path.exists():
        write_private_file(path, secrets.token_urlsafe(32))
    return path.read_text(encoding="ascii")


def write_for_owner(path: Path, text: str) -> None:
    """Write a private file. If root does that, it belongs to the owner of its folder, who must read it."""
    folder = path.parent.stat()
    write_private_file(path, text, owner=(folder.st_uid, folder.st_gid) if os.geteuid() == 0 else None)


def write_private_file(path: Path, text: str, *, owner: tuple[int, int] | None = None) -> None:
    """Write a file atomically that only its owner may read. `owner` has the ids of another user and a group."""
    new_path = path.with_name(TEMPORARY_PREFIX + path.name)
    new_path.unlink(missing_ok=True)
    descriptor = os.open(new_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
        if owner:
            os.fchown(file.fileno(), *owner)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())  # otherwise the file may be empty after a loss of power
    new_path.replace(path)
