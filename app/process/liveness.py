"""Liveness marks: each thread records its current step before and after each operation that may block.

A beat's watchdog ends the process if a thread sets no mark for too long. Other processes do not read the marks.
"""

import threading
import weakref
from dataclasses import dataclass

HANG_TIMEOUT = 4.0
"""Seconds without a mark after which a thread counts as hung. Longer steps pass their own timeout to `mark`."""


@dataclass(kw_only=True, eq=False, slots=True)  # not frozen, which would slow each statement down
class Mark:
    """The step that a thread began, and the seconds within which the step must end."""

    step: str
    timeout: float


_marks: weakref.WeakKeyDictionary[threading.Thread, Mark] = weakref.WeakKeyDictionary()
"""The key is not the thread's number, because a new thread may get that of a dead one, and would set marks for it."""


def mark(step: str, timeout: float = HANG_TIMEOUT) -> None:
    """Record the step that the calling thread begins."""
    _marks[threading.current_thread()] = Mark(step=step, timeout=timeout)


def latest(thread: threading.Thread) -> Mark | None:
    """Return the latest mark of a thread. Each mark is a new object, even for the same step."""
    return _marks.get(thread)
