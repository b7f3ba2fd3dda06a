"""The contact of a beat with PostgreSQL."""

import logging
import math
import threading
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from app import clock, db, errors
from app.process.routine import Routine

MAX_GAP = 3.0
"""If PostgreSQL has not answered this beat for so many seconds, workers may have failed to record heartbeats too."""

CHECK_INTERVAL = 1.0

log = logging.getLogger(__name__)


@dataclass(kw_only=True)
class DatabaseContact:
    """Measures for how long this beat has been in contact with PostgreSQL without interruption.

    After an outage or a jump of PostgreSQL's clock, the heartbeats of all runs look old. So no run may count as lost
    until its worker has had time to renew its heartbeat.
    """

    since: float = field(default_factory=clock.monotonic)
    last: float = field(default_factory=clock.monotonic)
    time: datetime | None = None
    """PostgreSQL's clock at the last check."""
    lock: threading.Lock = field(default_factory=threading.Lock)

    def routine(self) -> Routine:
        """Return a thread that checks regularly. It has no other work, because slow work would look like an outage."""
        return Routine("contact", CHECK_INTERVAL, self.check, log, title="the check of the contact")

    def check(self) -> timedelta:
        """Return for how long the contact has lasted. It counts as interrupted unless this is called every few
        seconds."""
        started_at = clock.monotonic()
        try:
            time = db.ping()
        except errors.Unavailable:
            self.since = math.inf
            raise
        with self.lock:  # the repairs check too, so that they never act on an outage that began a moment ago
            return self._note_answer(time, started_at)

    def _note_answer(self, time: datetime, started_at: float) -> timedelta:
        now = clock.monotonic()
        has_jumped = self.time is not None and abs((time - self.time).total_seconds() - (now - self.last)) > 1
        if self.since == math.inf or started_at - self.last > MAX_GAP or now - started_at > MAX_GAP or has_jumped:
            self.since = now
        self.last, self.time = now, time
        return timedelta(seconds=now - self.since)
