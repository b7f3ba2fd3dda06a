"""Stores the forecast every minute, so that pages need not compute it."""

import logging
from collections.abc import Callable, Collection
from datetime import datetime, timedelta

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app import clock, db, errors, forecast
from app.db import run_conditions
from app.enums import RunState
from app.forecast import batches
from app.models import Run
from app.monitoring import bursts
from app.process.routine import Routine
from app.schedules import policies
from app.telemetry import metrics

INTERVAL = 60
"""Seconds between two forecasts."""

START_SECOND = 30
"""The second of each minute at which this starts. It is half a minute after most tasks are due, because computing the
forecast slows the scheduler down."""

REST_FACTOR = 20
"""After computing the forecast, this thread rests for this many times as long, for the same reason."""

MAX_REST = 240
"""Seconds to which that rest is shortened, so that a large forecast is replaced before it is outdated."""

MIN_REST_FACTOR = 2
"""The rest is never shorter than this many times the work."""

MAX_SKIPPED = 3
"""Forecasts in a row that are left out during a burst. Pages compute their own once the stored one is too old."""

MANY_RUNS = 500
"""Waiting runs of the last seconds that count as a burst. The forecast would take the CPU time that they need."""

log = logging.getLogger(__name__)


class Forecaster(Routine):
    """Works in its own thread, because computing the forecast of 100,000 tasks takes seconds."""

    def __init__(self, held_buckets: Callable[[], Collection[int]]) -> None:
        super().__init__("forecaster", INTERVAL, self._store, log, pauses_first=True)
        self.held_buckets = held_buckets
        """Returns the buckets whose tasks this beat fires. Only the beat with the first bucket stores the forecast."""
        self.rest = 0.0
        self.skipped = 0
        self.pace = batches.Pace()
        metrics.start_chores_at_zero("forecast")

    def turn(self) -> bool:
        self.rest = 0.0
        if 0 not in self.held_buckets():
            return True
        started = clock.monotonic()
        has_succeeded = super().turn()
        seconds = clock.monotonic() - started
        self.rest = max(MIN_REST_FACTOR * seconds, min(REST_FACTOR * seconds, MAX_REST))
        return has_succeeded

    def next_pause(self) -> float:
        """Return the seconds until the first START_SECOND after the rest."""
        rested_at = clock.now() + timedelta(seconds=self.rest)
        until_start = (START_SECOND - rested_at.second) % INTERVAL
        return self.rest + (until_start or INTERVAL)

    def _store(self) -> None:
        with db.transaction() as session:
            now = db.now(session)
            is_in_burst = bursts.is_under_way(session, now) or _has_many_waiting(session, now)
        if is_in_burst and self.skipped < MAX_SKIPPED:
            self.skipped += 1
            return
        self.skipped = 0
        try:
            with metrics.measure_turn("forecast"):
                forecast.store(self.pace)
        except errors.TimedOut:
            self.pace.slow_down()
            raise


def _has_many_waiting(session: Session, now: datetime) -> bool:
    """Return whether many runs wait that can still start in time. `bursts` sees fired runs only once they are late."""
    is_waiting = run_conditions.in_state(RunState.PENDING, RunState.QUEUED)
    is_recent = Run.scheduled_for.between(now - policies.START_TOLERANCE, now)
    runs = select(Run.id).where(is_waiting, is_recent).limit(MANY_RUNS)
    return session.scalar(select(func.count()).select_from(runs.subquery())) == MANY_RUNS
