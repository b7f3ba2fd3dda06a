"""The regular work of a worker's main process. Work that may wait for a lock has a thread of its own."""

import logging
import time
from functools import partial
from typing import Any

from app import db
from app.process.routine import Routine
from app.runs import attempts
from workers.attempt.kept_connections import kept_connections
from workers.event_loop.parent.pool import loops
from workers.node import announcements, heartbeat
from workers.pool import durations, requests
from workers.pool.interruptions import interruptions

RETRY_INTERVAL = 0.5
"""Seconds after which a step that has failed is repeated."""

log = logging.getLogger(__name__)


def routines(consumer: Any) -> list[Routine]:
    """Return the threads of a worker that is ready."""
    worker = consumer.hostname
    routine = partial(Routine, log=log, retry_interval=RETRY_INTERVAL)
    renew_leases = partial(heartbeat.beat, worker)
    return [
        routine("heartbeat", attempts.RENEW_INTERVAL, renew_leases, prepare=kept_connections.use_for_leases),
        routine("supervision", 0.5, _supervise),
        routine("batches", 0.5, requests.requeue_behind_slow_runs),
        routine("forgotten attempts", 2, heartbeat.ForgottenAttempts(worker).check),
        routine("sweep", 0, consumer.sweeper.step, prepare=db.reserve_connection),
        routine("durations", 0.5, lambda: durations.store(durations.collect())),
        routine("targets", announcements.TARGETS_INTERVAL, partial(announcements.own_targets.announce, worker)),
        routine("status", 1, partial(announcements.announce_worker, consumer, time.monotonic())),
    ]


def _supervise() -> None:
    """Kill processes that hang or ignore an interruption. This must work without PostgreSQL."""
    loops.watch()
    interruptions.apply({})
