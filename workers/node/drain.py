"""Drains a worker at SIGUSR2: it takes no new runs, and stops after its last one, however long that takes.

This is not Celery's warm shutdown, which leaves the event loop. Time limits and the replacement of dead processes
need that loop, and there would be no way to tell a later SIGTERM to start the grace period.
"""

import logging
import os
import signal
from collections.abc import Callable
from types import FrameType
from typing import Any

from workers.event_loop.parent.pool import loops
from workers.pool.intake import intake
from workers.pool.requests import PoolRequest

SIGNAL = signal.SIGUSR2

log = logging.getLogger(__name__)


class Drain:
    """The progress of this worker's drain. Only Celery's main thread changes it."""

    def __init__(self) -> None:
        self.is_requested = False
        self.has_begun = False
        self.starts_no_runs = False
        """Whether the last claim is answered, and its runs have started or are requeued."""
        self.has_ended = False
        self.on_begin: Callable[[], None] = lambda: None

    def listen(self) -> None:
        signal.signal(SIGNAL, self._request)

    def _request(self, _number: int, _frame: FrameType | None) -> None:
        self.is_requested = True  # nothing else, because the handler may interrupt any step of the main thread

    def step(self, consumer: Any) -> None:
        """Begin or continue a requested drain."""
        if not self.is_requested or self.has_ended:
            return
        if not self.has_begun:
            self._begin(consumer)
        consumer.cancel_all_queues()  # each time, because the broker thread may be selecting its queues
        for request in intake.take_waiting():
            request.reject(requeue=True)
        # In this order, because another thread turns a claim into a run.
        is_claiming = bool(intake.reserved) or loops.has_demand
        busy = intake.busy()
        if not is_claiming and not any(each.has_unstarted_runs for each in busy if isinstance(each, PoolRequest)):
            self.starts_no_runs = True
        if not (is_claiming or busy or any(each.is_busy for each in loops.processes)):
            log.info("drained: the last run has ended, stopping")
            self.has_ended = True
            os.kill(os.getpid(), signal.SIGTERM)

    def _begin(self, consumer: Any) -> None:
        log.info("draining: this worker takes no new runs, and stops after its last one")
        self.has_begun = True
        intake.drain()
        loops.drain()
        if autoscaler := getattr(consumer.controller, "autoscaler", None):
            autoscaler.release_idle_processes()
        self.on_begin()


drain = Drain()
"""The drain of this worker."""
