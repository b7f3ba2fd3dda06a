"""Exceptions with which a target controls its outcome. For all others, the `retry` of the task decides."""

import math
from datetime import timedelta
from typing import Any

MAX_DELAY = 366 * 24 * 3600.0
"""Maximum seconds until the next attempt. Later times may not exist in Python."""


class RetryLater(Exception):
    """Fail this attempt and start the next one in `after` seconds, regardless of the task's backoff.

    It counts as an attempt. If it was the last one that the task allows, the run fails.
    """

    def __init__(self, message: str = "", *, after: float | timedelta) -> None:
        seconds = after.total_seconds() if isinstance(after, timedelta) else float(after)
        if not 0 <= seconds <= MAX_DELAY:
            raise ValueError(f"after must be a number of seconds, from 0 to a year: {after!r}")
        super().__init__(message)
        self.after = seconds

    def __reduce__(self) -> Any:
        return _again, (type(self), str(self), self.after)


class ReceiverBusy(RetryLater):
    """Like RetryLater, but for a receiver that asks all its callers for a pause.

    If the task has a limit, no run of that limit starts meanwhile. The attempt does not count, but the run fails after
    100 attempts.
    """


class PermanentFailure(Exception):
    """Fail the run without another attempt, regardless of the task's `max_attempts`."""


class Skip(Exception):
    """End the run as `skipped`, because there is nothing to do. It causes no retry and no alert.

    It starts no downstream task, except a wait. The message becomes the result of the run.
    """


def find_skip(exc: BaseException) -> Skip | None:
    """Return the Skip that a function has raised. Celery's `autoretry_for` wraps it in a `Retry`."""
    exc = unwrap(exc)
    return next((each for each in (exc, vars(exc).get("exc")) if isinstance(each, Skip)), None)


def after(exc: BaseException) -> float | None:
    """Return the seconds until the next attempt: infinity for none, or None if the exception does not decide."""
    if isinstance(exc, RetryLater):
        return exc.after
    return math.inf if isinstance(exc, PermanentFailure) else None


def unwrap(exc: BaseException) -> BaseException:
    """Return the only exception of a group, as from a `TaskGroup`, or the one that delays a retry the longest."""
    if not isinstance(exc, BaseExceptionGroup):
        return exc
    members = [unwrap(each) for each in exc.exceptions]
    # a busy receiver costs no attempt, so it must not hide another error
    members = [each for each in members if not isinstance(each, ReceiverBusy)] or members
    if len(members) == 1:
        return members[0]
    deciding = [each for each in members if after(each) is not None]
    return max(deciding, key=lambda each: after(each) or 0, default=exc)


def _again(kind: type[RetryLater], message: str, seconds: float) -> RetryLater:
    return kind(message, after=seconds)
