"""Knows from when a process with `punctual_fallback` may send, and which slots."""

import time
from datetime import datetime

from punctual.celery.scheduler.protocol import FIRING_TIME, GAP

MAX_STALL = 25.0
"""Seconds between two steps from which the process counts as having been frozen."""

WAKING_TIME = 10.0
"""Seconds in which a process that was frozen finds out whether another one has taken its place."""


class Turn:
    def __init__(self, now: datetime) -> None:
        self.stepped_at = time.monotonic()
        # An earlier process may have confirmed just now. GAP allows for an error of this machine's clock.
        self.boundary = now + FIRING_TIME + GAP
        """Punctual may fire the slots up to this time."""
        self.begins_at = self.stepped_at + (FIRING_TIME + GAP).total_seconds()
        self.is_forbidden = False

    def leave(self, until: datetime, until_monotonic: float) -> None:
        """Leave the slots up to a time to Punctual. It is given by Punctual's clock, and by the monotonic one."""
        self.boundary = max(self.boundary, until)
        self.begins_at = max(self.begins_at, until_monotonic + GAP.total_seconds())

    def allow(self, now: datetime) -> None:
        """End a prohibition. Another process may have sent calls until now, so the wait begins again."""
        if self.is_forbidden:
            self.leave(now + FIRING_TIME, time.monotonic() + FIRING_TIME.total_seconds())
        self.is_forbidden = False

    def note_step(self) -> None:
        if self._has_stalled():
            self.begins_at = max(self.begins_at, time.monotonic() + WAKING_TIME)
        self.stepped_at = time.monotonic()

    def is_near(self) -> bool:
        return not self.is_forbidden and self.begins_at - GAP.total_seconds() <= time.monotonic()

    def is_ours(self) -> bool:
        return not self.is_forbidden and self.begins_at <= time.monotonic() and not self._has_stalled()

    def _has_stalled(self) -> bool:
        return time.monotonic() - self.stepped_at > MAX_STALL
