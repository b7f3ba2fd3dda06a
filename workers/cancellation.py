"""How an attempt is stopped, after its timeout, a cancellation or the loss of its lease. All executors do the same:

1. Ask: the target gets an exception, and its programs get SIGTERM.
2. Wait for at most STOP_TIMEOUT.
3. End: kill the programs that are left. If the target was interrupted at an arbitrary instruction or still runs, its
   process is spent. It takes no new runs, and is replaced once its other runs have ended.

For step 1 in the pool, a worker writes the ids of the runs to shared memory, and sends a signal to each process that
executes one of them. A process may have started another run meanwhile, so it checks the shared memory first.
"""

import mmap
import signal
from collections.abc import Iterable
from uuid import UUID

from celery.exceptions import SoftTimeLimitExceeded

from app import messages
from app.enums import Reason
from app.runs.attempts import Verdict

STOP_TIMEOUT = {
    Reason.TIMEOUT: messages.HARD_LIMIT_GRACE.total_seconds(),
    Reason.BY_USER: 5.0,
    Reason.LOST: 2.0,
}
"""Seconds that a target has to end after the exception. A lost attempt has less, because the next one does not wait."""

REASONS = {Verdict.CANCEL: Reason.BY_USER, Verdict.LOST: Reason.LOST}

SIGNAL = signal.SIGUSR2

MAX_CANCELLED = 256
_SIZE = 16

_memory = mmap.mmap(-1, MAX_CANCELLED * _SIZE)
"""Created before the pool forks, so that all processes share it."""


class Cancelled(SoftTimeLimitExceeded):  # type: ignore[misc]
    """The run was cancelled. This is a subclass of SoftTimeLimitExceeded, so that a target that cleans up after a soft
    time limit also cleans up after a cancellation."""


Stop = type[SoftTimeLimitExceeded] | None
"""The exception for the stop that began before a function had ended, even if the function never got it."""


def must_cancel(run: UUID | None) -> bool:
    """Return whether a run must be cancelled. Called in a child process, by the signal handler."""
    return run is not None and any(_memory[n : n + _SIZE] == run.bytes for n in range(0, MAX_CANCELLED * _SIZE, _SIZE))


def publish(runs: Iterable[UUID]) -> None:
    """Replace the runs that must be cancelled."""
    ids = b"".join(run.bytes for run in runs)[: MAX_CANCELLED * _SIZE]
    _memory[: MAX_CANCELLED * _SIZE] = ids.ljust(MAX_CANCELLED * _SIZE, b"\0")
