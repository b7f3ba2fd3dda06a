"""Marks with which a worker finds the programs of an attempt, also those whose parent has ended. Only Linux has them.

A mark is a number in a resource limit that the kernel does not enforce, and that all descendants of a process inherit.
It follows from the attempt and its process, so another process can end the programs after a crash.
"""

import contextlib
import os
import signal
import sys
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path
from uuid import UUID

if sys.platform == "win32":
    UNLIMITED = -1
else:
    import resource

    UNLIMITED = resource.RLIM_INFINITY  # its value differs between versions of Python

RLIMIT_LOCKS = 10

MIN_MARK = 2**32
"""Lower numbers are process ids, which mark the programs of `shell.run`."""


def _can_mark() -> bool:
    if sys.platform != "linux":
        return False
    try:  # sandboxes such as gVisor refuse this limit, and the hard limit may be finite
        soft, hard = resource.getrlimit(RLIMIT_LOCKS)
        resource.setrlimit(RLIMIT_LOCKS, (soft, hard))
    except (OSError, ValueError):
        return False
    return hard == UNLIMITED


ARE_AVAILABLE = _can_mark()


def mark_of(pid: int, run: UUID | None = None, attempt: int = 0) -> int:
    """Return the mark of an attempt in a process, or of the process itself."""
    return MIN_MARK + hash((pid, run.int if run else 0, attempt)) % 2**60  # numbers have the same hash in every process


def set_own(mark: int) -> None:
    """Mark this process, and so the programs that it starts from now on."""
    if ARE_AVAILABLE:
        resource.setrlimit(RLIMIT_LOCKS, (mark, UNLIMITED))


def search() -> dict[int, list[int]]:
    """Return the ids of the other processes by mark."""
    by_mark = defaultdict(list)
    seen = {os.getpid()}
    may_have_missed_one = ARE_AVAILABLE
    while may_have_missed_one:
        may_have_missed_one = False
        new = {int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()} - seen
        seen |= new
        for pid in new:
            try:
                mark, _ = resource.prlimit(pid, RLIMIT_LOCKS)
            except ProcessLookupError:  # it has ended since the list was read, and may have forked first
                may_have_missed_one = True
            except OSError:  # it belongs to another user
                continue
            else:
                by_mark[mark].append(pid)
    return by_mark


def kill(marks: Collection[int], parent: int) -> None:
    """Kill the programs with these marks. Their `parent` has one of the marks too, and is left alone."""
    seen = {parent}
    while True:  # a program may fork between the search and the signal
        found = search()
        new = {pid for mark in marks for pid in found.get(mark, ())} - seen
        if not new:
            return
        for pid in new:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        seen |= new
