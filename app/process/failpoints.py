"""Fail points: named steps at which a process can kill or pause itself, for fault tests.

In a beat: `fired` (runs are committed but not published), `published` (not yet confirmed), `confirmed` (PostgreSQL and
Redis are not updated yet). In a worker: `claimed` (the target is not called yet), `called` (the result is not recorded
yet), `recorded` (the pool process has not answered yet).

PUNCTUAL_FAIL_POINT enables one fail point. The setting is only accepted if the name of the database contains `drill` or
`test`.
"""

import logging
import os
import signal
import time
from dataclasses import dataclass, field
from functools import cache
from itertools import count

from app import settings

log = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True)
class FailPoint:
    """Kills the process when it reaches `point` for the `nth` time, or sleeps for `pause` seconds if that is set."""

    point: str
    nth: int
    pause: float | None
    calls: "count[int]" = field(default_factory=lambda: count(1))

    def trigger(self) -> None:
        """Count this call. Kill or pause the process if it is the `nth` call."""
        if next(self.calls) != self.nth:
            return
        log.warning("fail point %s: %s", self.point, "kill" if self.pause is None else f"pause of {self.pause} s")
        if self.pause is None:
            os.kill(os.getpid(), signal.SIGKILL)
        else:
            time.sleep(self.pause)


@cache
def enabled() -> FailPoint | None:
    """Return the fail point that PUNCTUAL_FAIL_POINT enables, if any. Each forked process has its own count."""
    text = settings.load().PUNCTUAL_FAIL_POINT
    match = settings.FAIL_POINT_PATTERN.fullmatch(text)
    if match is None:
        return None
    return FailPoint(
        point=match["point"], nth=int(match["nth"]), pause=float(match["pause"]) if match["pause"] else None
    )


def check(point: str) -> None:
    """Kill or pause the process here if PUNCTUAL_FAIL_POINT names this point."""
    fail_point = enabled()
    if fail_point is not None and fail_point.point == point:
        fail_point.trigger()
