"""Interrupts the target of a pool process: when its timeout is over, or when its run is cancelled.

Billiard's own signal handler raises its exception at any point of the process. While a run is claimed or recorded, this
would break a database connection. So the signals here only have an effect while a target executes. Nothing is lost,
because the timer starts with the target, and the signal that cancels a run is sent again each second.
"""

import _signal  # type: ignore[import-not-found]
import signal
import time
from collections.abc import Callable
from types import FrameType
from typing import Any
from uuid import UUID

from celery.exceptions import SoftTimeLimitExceeded

from punctual.execution import endings
from workers import cancellation
from workers.cancellation import Cancelled, Stop

POSTPONEMENT = 0.001
"""Seconds until the next try, if a signal arrives inside asyncio or a finalizer."""

MAX_POSTPONEMENTS = 500
"""Tries before the exception is raised anywhere. A loop in C, such as uvloop, always seems to be inside asyncio."""


class _Current:
    """The run whose target this process executes, or None while it claims and records runs."""

    run: UUID | None = None
    postponed: Stop = None
    postponements = 0
    stop: Stop = None
    on_interrupt: Callable[[], object]


def call(
    function: Callable[[], Any], run: UUID, seconds: float, on_interrupt: Callable[[], object] = lambda: None
) -> Any:
    """Call a target's function. Raise SoftTimeLimitExceeded in it after some seconds, or Cancelled.

    `on_interrupt` is called just before that.
    """
    # Each time, because the last target may have changed the handlers. `signal.signal` would also try to convert the
    # previous handler to an enum, which takes a tenth of a short call.
    _signal.signal(signal.SIGALRM, _time_out)
    _signal.signal(cancellation.SIGNAL, _cancel)
    _Current.postponed = _Current.stop = None
    _Current.postponements = 0
    _Current.on_interrupt = on_interrupt
    _Current.run = run
    deadline = time.monotonic() + seconds
    try:
        signal.setitimer(signal.ITIMER_REAL, seconds)
        return function()
    finally:
        _Current.run = None
        signal.setitimer(signal.ITIMER_REAL, 0)
        if time.monotonic() >= deadline:  # the target may have replaced the timer or its handler
            _Current.stop = _Current.stop or SoftTimeLimitExceeded


def note_cancellation(*_: object) -> None:
    """Note the signal before any handler gets it, because a target may have its own."""
    if cancellation.must_cancel(_Current.run):
        _Current.stop = Cancelled


def latest_stop() -> Stop:
    return _Current.stop


def _time_out(_signum: int, frame: FrameType | None) -> None:
    if _Current.run is not None:
        _raise(_Current.postponed or SoftTimeLimitExceeded, frame)


def _cancel(_signum: int, frame: FrameType | None) -> None:
    if _Current.run is not None and cancellation.must_cancel(_Current.run):
        _raise(Cancelled, frame)


def _raise(error: type[SoftTimeLimitExceeded], frame: FrameType | None) -> None:
    """Raise now, or a moment later if a finalizer or the target's own event loop would drop the exception."""
    if endings.can_raise(frame) or _Current.postponements >= MAX_POSTPONEMENTS:
        _Current.stop = error
        _Current.run = None
        signal.setitimer(signal.ITIMER_REAL, 0)  # the exception may cut the `finally` of `call` short
        try:
            _Current.on_interrupt()
        finally:  # the search for programs fails if the target has used up all descriptors
            raise error
    _Current.postponed = error
    _Current.postponements += 1
    signal.setitimer(signal.ITIMER_REAL, POSTPONEMENT)
