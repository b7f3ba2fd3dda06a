"""The regular work of a worker's main process. Work that may wait for a lock has a thread of its own."""

import logging
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from app import db
from app.runs import attempts
from app.telemetry import logs
from workers.event_loop.parent.pool import loops
from workers.node import announcements, heartbeat
from workers.pool import durations, requests
from workers.pool.interruptions import interruptions

RETRY_INTERVAL = 0.5
"""Seconds after which a step that has failed is repeated."""

log = logging.getLogger(__name__)


class Routine(threading.Thread):
    """Repeats a step until it is stopped."""

    def __init__(self, name: str, interval: float, step: Callable[[], None], *, has_connection: bool = False) -> None:
        super().__init__(name=name, daemon=True)
        self.interval = interval
        self.step = step
        self.has_connection = has_connection
        self.stopping = threading.Event()

    def run(self) -> None:
        if self.has_connection:
            db.reserve_connection()
        outage, pause = logs.Outage(log), 0.0
        while not self.stopping.wait(pause):
            pause = RETRY_INTERVAL
            with outage.log_errors(self.name):
                self.step()
                pause = self.interval


def routines(consumer: Any) -> list[Routine]:
    """Return the threads of a worker that is ready."""
    worker = consumer.hostname
    return [
        Routine("heartbeat", attempts.RENEW_INTERVAL, partial(heartbeat.beat, worker), has_connection=True),
        Routine("supervision", 0.5, _supervise),
        Routine("batches", 0.5, requests.requeue_behind_slow_runs),
        Routine("forgotten attempts", 2, heartbeat.ForgottenAttempts(worker).check),
        Routine("sweep", 0, consumer.sweeper.step, has_connection=True),
        Routine("durations", 0.5, lambda: durations.store(durations.collect())),
        Routine("targets", announcements.TARGETS_INTERVAL, partial(announcements.own_targets.announce, worker)),
        Routine("status", 1, partial(announcements.announce_worker, consumer, time.monotonic())),
    ]


def _supervise() -> None:
    """Kill processes that hang or ignore an interruption. This must work without PostgreSQL."""
    loops.watch()
    interruptions.apply({})
