"""The files of the embedded Redis. A file that it cannot load must not keep the server from starting.

PostgreSQL has all of Punctual's data. Only the messages of other apps that use this broker exist nowhere else.
"""

import os
import shutil
from datetime import UTC, datetime
from pathlib import Path

NAMES = ("appendonlydir", "appendonly.aof", "dump.rdb")
"""The data files. Redis 6 has a single append-only file, and later versions a folder."""

UNREADABLE_PREFIX = "unreadable-"

BLOCK = 64 * 1024


def cut_zeros(folder: Path) -> bool:
    """Remove the zeros that a loss of power leaves at the end of an append-only file. Return whether there were any.

    Redis itself then drops an incomplete last command. Damage elsewhere is not repaired, because an older state of the
    queues would deliver messages again that other apps have executed.
    """
    has_cut = False
    for path in (*folder.glob("appendonlydir/*.incr.aof"), *folder.glob("appendonly.aof")):
        length = _length_without_zeros(path)
        if length < path.stat().st_size:
            os.truncate(path, length)
            has_cut = True
    return has_cut


def _length_without_zeros(path: Path) -> int:
    end = path.stat().st_size
    with path.open("rb") as file:
        while end:
            start = max(0, end - BLOCK)
            file.seek(start)
            if content := file.read(end - start).rstrip(b"\0"):
                return start + len(content)
            end = start
    return 0


def move_aside(folder: Path) -> Path | None:
    """Move the data files into a new folder, and return it. Return None if there are none."""
    paths = [folder / name for name in NAMES if os.path.lexists(folder / name)]
    if not paths:
        return None
    aside = folder / f"{UNREADABLE_PREFIX}{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"
    aside.mkdir(mode=0o700)
    for path in paths:
        path.rename(aside / path.name)
    return aside


def move_back(aside: Path) -> None:
    """Undo `move_aside`, and delete the files that Redis has created since."""
    folder = aside.parent
    for name in NAMES:
        if (folder / name).is_dir():
            shutil.rmtree(folder / name)
        else:
            (folder / name).unlink(missing_ok=True)
    for path in list(aside.iterdir()):
        path.rename(folder / path.name)
    aside.rmdir()


def find_unreadable(folder: Path) -> list[Path]:
    """Return the folders that `move_aside` has created."""
    return sorted(folder.glob(f"{UNREADABLE_PREFIX}*"))
