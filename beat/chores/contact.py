"""The contact of a beat with PostgreSQL."""

import logging
import math
import threading
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from app import clock, errors
from app.monitoring import database_outages
from app.process.routine import Routine

MAX_GAP = 3.0
"""If this beat has committed no probe for so many seconds, workers may have failed to record heartbeats too."""

CHECK_INTERVAL = 1.0

MIN_JUMP = 1.0
"""Seconds by which PostgreSQL's clock must jump to interrupt the contact."""

log = logging.getLogger(__name__)


@dataclass(kw_only=True)
class DatabaseContact:
    """Measures for how long PostgreSQL has committed the writes of this beat without interruption.

    After an outage or a jump of PostgreSQL's clock, the heartbeats of all runs look old. So no run may count as lost
    until its worker has had time to renew its heartbeat. A query would prove nothing, because a primary that waits
    for its synchronous standby still answers.
    """

    since: float = field(default_factory=clock.monotonic)
    last: float = field(default_factory=clock.monotonic)
    last_started_at: float = 0.0
    time: datetime | None = None
    """PostgreSQL's clock at the last check."""
    failing_since: datetime | None = None
    """PostgreSQL's estimated time at the first of the checks that have failed since then."""
    lock: threading.Lock = field(default_factory=threading.Lock)

    def routine(self) -> Routine:
        """Return a thread that checks regularly. It has no other work, because slow work would look like an outage."""
        return Routine("contact", CHECK_INTERVAL, self.check, log, title="the check of the contact")

    def check(self) -> timedelta:
        """Return for how long the contact has lasted. It counts as interrupted unless this is called every few
        seconds."""
        started_at = clock.monotonic()
        try:
            time = database_outages.probe(self.failing_since)
        except errors.Unavailable:
            with self.lock:
                self._note_failure(started_at)
            raise
        with self.lock:  # the chores check too, so that they never act on an outage that began a moment ago
            return self._note_commit(time, started_at)

    def _note_failure(self, started_at: float) -> None:
        self.since = math.inf
        if self.failing_since is not None:
            return
        if self.time is None:
            self.failing_since = clock.now()
        else:
            self.failing_since = self.time + timedelta(seconds=started_at - self.last)

    def _note_commit(self, time: datetime, started_at: float) -> timedelta:
        now = clock.monotonic()
        if self.since == math.inf or now - self.last > MAX_GAP or self._has_jumped(time, started_at, now):
            self.since = now
        self.last_started_at, self.last, self.time = started_at, now, time
        self.failing_since = None
        return timedelta(seconds=now - self.since)

    def _has_jumped(self, time: datetime, started_at: float, now: float) -> bool:
        """PostgreSQL reads its clock at an unknown moment of each check, so a slow commit is no jump."""
        if self.time is None:
            return False
        passed = (time - self.time).total_seconds()
        return not started_at - self.last - MIN_JUMP <= passed <= now - self.last_started_at + MIN_JUMP
