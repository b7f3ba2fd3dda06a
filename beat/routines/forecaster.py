"""Stores the forecast every minute, so that pages need not compute it."""

import logging
import threading
from collections.abc import Callable, Collection

from app import clock, forecast
from app.telemetry import logs, metrics

START_SECOND = 30
"""The second of each minute at which this starts. It is half a minute after most tasks are due, because computing the
forecast slows the scheduler down."""

REST_FACTOR = 20
"""After computing the forecast, this thread rests for at least this many times as long, for the same reason."""

log = logging.getLogger(__name__)


class Forecaster(threading.Thread):
    """Works in its own thread, because computing the forecast of 100,000 tasks takes seconds."""

    def __init__(self, held_buckets: Callable[[], Collection[int]]) -> None:
        super().__init__(name="forecaster", daemon=True)
        self.held_buckets = held_buckets
        """Returns the buckets whose tasks this beat fires. Only the beat with the first bucket stores the forecast."""
        self.stopping = threading.Event()
        self.outage = logs.Outage(log)

    def run(self) -> None:
        rest = 0.0
        while not self.stopping.wait(rest) and not self.stopping.wait((START_SECOND - clock.now().second) % 60 or 60):
            if 0 not in self.held_buckets():
                continue
            started = clock.monotonic()
            with self.outage.log_errors("forecaster"), metrics.measure_turn("forecast"):
                forecast.store()
            rest = REST_FACTOR * (clock.monotonic() - started)
