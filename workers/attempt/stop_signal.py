"""SIGTERM to all processes of a worker, as Heroku and systemd's default send it.

The processes that execute runs leave the stop to the main process, so functions get their grace period. Programs cannot
be shielded. If the signal has reached a program of an attempt or its own handler, the attempt counts as interrupted by
the shutdown, also if it ends without an error.
"""

import enum
import math
import mmap
import signal
import time
from types import FrameType
from typing import Any

from app.enums import Reason
from punctual.execution import endings, own_handlers
from workers import programs
from workers.attempt.outcomes import Outcome
from workers.programs import tracking

MAX_SKEW = 1.0
"""Seconds by which the main process may get the signal later than another process."""

POLL_INTERVAL = 0.01

EXIT_CODES = (-signal.SIGTERM, 128 + signal.SIGTERM)
"""The codes of a program that SIGTERM has ended, and of its shell."""


class Interrupted(RuntimeError):
    """A target has ended without an error, but perhaps only because of the signal."""

    def __init__(self) -> None:
        super().__init__("SIGTERM reached all processes of the worker, so the work of this run may be incomplete.")
        self.returncode = -signal.SIGTERM


class _Phase(enum.IntEnum):
    WORKING = 0
    GRACE = 1
    ENDING = 2


class _Process:
    phase = mmap.mmap(-1, 1)
    """The worker's phase, in memory that its processes share."""
    signalled_at = -math.inf
    handled_at = -math.inf
    """When a target's own handler got the signal."""
    end: Any
    """Billiard's handler, which ends a pool process."""


def prepare() -> None:
    """Give this worker its own memory before it forks. Several workers may be forks of one process."""
    _Process.phase = mmap.mmap(-1, 1)


def announce(number: int) -> None:
    """Publish the stop signal that the main process has got. SIGQUIT allows no grace period."""
    if _Process.phase[0] == _Phase.WORKING:
        _Process.phase[0] = _Phase.ENDING if number == signal.SIGQUIT else _Phase.GRACE


def end_grace() -> None:
    """Let SIGTERM end pool processes again."""
    _Process.phase[0] = _Phase.ENDING


def has_grace_ended() -> bool:
    return _Process.phase[0] == _Phase.ENDING


def note(*_: object) -> None:
    """Handle SIGTERM in a process that continues."""
    _Process.signalled_at = time.monotonic()


def shield_pool_process() -> None:
    """Keep this process alive during the grace period. With SIG_IGN, its programs would ignore the signal too."""
    _Process.end = signal.signal(signal.SIGTERM, _note_or_end)
    own_handlers.watch({signal.SIGTERM}, _note_handler)


def _note_handler(handler: object, _number: int, _frame: FrameType | None) -> None:
    if handler is not _note_or_end:
        _Process.handled_at = time.monotonic()


def unshield_pool_process() -> None:
    """Restore billiard's handler in a process that is ending, because it waits for SIGTERM from its pool."""
    if own_handlers.current(signal.SIGTERM) is _note_or_end:
        signal.signal(signal.SIGTERM, _Process.end)


def _note_or_end(number: int, frame: FrameType | None) -> None:
    """Handle SIGTERM in a pool process. Outside the grace period, the signal is meant for this process alone."""
    wait_for_main_process()
    if _Process.phase[0] == _Phase.GRACE:
        note()
    else:
        _Process.end(number, frame)


def wait_for_main_process() -> None:
    """Wait a moment for the main process to get the signal too, because processes are signalled in any order."""
    end = time.monotonic() + MAX_SKEW
    while _Process.phase[0] == _Phase.WORKING and time.monotonic() < end:
        time.sleep(POLL_INTERVAL)


def may_have_caused(exc: BaseException, outcome: Outcome, started: tracking.Programs | None) -> bool:
    """Return whether SIGTERM explains the failure of an attempt that has started these programs."""
    if outcome.reason != Reason.ERROR or outcome.retry_after == math.inf:
        return False
    if endings.is_exit_by_signal(exc) or has_reached(started):
        return True
    # as in `subprocess.CalledProcessError`, which a target may have wrapped
    codes = [vars(each).get("returncode") for each in (exc, exc.__context__) if each is not None]
    if any(code in EXIT_CODES for code in codes):
        return True
    # commands such as pg_dump catch the signal, and exit with an ordinary error
    return any(codes) and time.monotonic() < _Process.signalled_at + programs.GRACE


def has_reached(started: tracking.Programs | None) -> bool:
    """Return whether the signal may have ended a subprocess of a function, which may notice that at any later time."""
    return started is not None and started.has_run_at(_Process.signalled_at, MAX_SKEW)


def check_function(start: float, started: tracking.Programs | None) -> None:
    """Raise Interrupted if the signal has reached the handler or a subprocess of a function that has returned."""
    if start < _Process.handled_at or has_reached(started):
        raise_if_stopping()


def raise_if_stopping() -> None:
    wait_for_main_process()
    if is_stopping():
        raise Interrupted


def is_stopping() -> bool:
    return _Process.phase[0] != _Phase.WORKING
