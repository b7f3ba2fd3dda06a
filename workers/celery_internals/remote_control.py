"""Celery's step for remote control, changed so that a locked control queue does not keep messages from a worker."""

import logging
from functools import partial
from typing import Any

from amqp import ResourceLocked
from celery.worker.consumer import control

RETRY_DELAY = 5.0

log = logging.getLogger(__name__)


class Control(control.Control):  # type: ignore[misc]
    """After the loss of a node, RabbitMQ 4 keeps the exclusive queue of the old connection for 10 s, or until that
    node returns."""

    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        self.start = lambda started: self._listen(started, started.connection)
        # commands use the pool, and an answer to `ping` must prove that the main thread works
        self.box.node.handle = partial(consumer.ask_main_thread, self.box.node.handle)

    def _listen(self, consumer: Any, connection: Any) -> None:
        if consumer.connection is not connection:  # the worker has reconnected since this retry was scheduled
            return
        try:
            self.box.start(consumer)
        except ResourceLocked:
            log.warning("control queue is locked, retrying in %g s; runs continue", RETRY_DELAY)
            self.box.stop(consumer)
            consumer.timer.call_after(RETRY_DELAY, self._listen, (consumer, connection))
