"""Consumes the queues of asynchronous runs beside the ordinary ones, with a separate prefetch.

The runs of a message are claimed at once, and then the message is acknowledged: heartbeats protect them from there on.
So a slow call never holds up the calls behind it. A run that waits for a slow host is not claimed, but its message is
acknowledged too: see `app.dispatch.sweep`.
"""

import logging
import os
import time
from functools import partial
from typing import Any

import kombu
from celery import bootsteps
from celery.worker.consumer.tasks import Tasks
from kombu.common import ignore_errors

from app.broker import celery_app
from app.messages import CALLS_QUEUE, async_queue
from app.runs.attempts import Verdict
from workers.celery_internals.requests import RunRequest
from workers.event_loop.delivery import Delivery
from workers.event_loop.pool import PREFETCH_PER_PROCESS, loops

RETRY_INTERVAL = 5
"""Seconds between two attempts to consume a queue that the broker refuses."""

log = logging.getLogger(__name__)


class AsyncRequest(RunRequest):
    """A message of asynchronous runs, for Celery's events and remote control."""

    has_ended = False
    is_cancelled = False

    def start(self, consumer: Any) -> None:
        """Pass the runs to an event loop process."""
        # a message may be acknowledged on Celery's own thread only
        steps = (partial(consumer.hub.call_soon, step) for step in (self.settled, self.finish))
        self.delivery = Delivery(self.references, self.content, *steps)
        loops.submit(self.delivery)
        if self.references[0].preload:  # losing it is harmless, and it must not occupy the prefetch until its slot
            self.acknowledge()

    def settled(self) -> None:
        """Report the message as started, because all its runs are claimed or need not be executed."""
        self.acknowledge()
        if not self.has_ended:  # `ended` may run first, and then Celery would show the message as active forever
            self.on_accepted(os.getpid(), time.monotonic())
        if self.is_cancelled:
            self.terminate(None)

    def finish(self) -> None:
        """Report the message as done, because its last run has ended."""
        self.has_ended = True
        self.ended(self.delivery.error, time.time() - (self.time_start or time.time()))

    def terminate(self, pool: Any, signal: Any = None) -> None:  # noqa: ARG002 - Celery's own signature
        """Cancel the runs of this message, for `celery control revoke --terminate`. Unclaimed runs are cancelled after
        their claim."""
        self.is_cancelled = True
        loops.interrupt(dict.fromkeys(self.references, Verdict.CANCEL))

    cancel = terminate


class AsyncRuns(bootsteps.StartStopStep):  # type: ignore[misc]
    """The part of Celery's consumer that reads the queues of asynchronous runs."""

    requires = (Tasks,)

    def __init__(self, consumer: Any, **kwargs: Any) -> None:
        super().__init__(consumer, **kwargs)
        self.consumer: kombu.Consumer | None = None
        self.missing: set[str] = set()
        """Queues that cannot be consumed."""

    def start(self, consumer: Any) -> None:
        """Begin to consume, after each new connection to the broker."""
        consumer.async_runs = self
        loops.on_main_thread = consumer.hub.call_soon
        loops.replace_dead()
        if loops.size:
            self.consumer = kombu.Consumer(
                consumer.connection.channel(),
                on_message=consumer.create_task_handler(),
                accept=["json"],
                prefetch_count=PREFETCH_PER_PROCESS * loops.size,
                auto_declare=False,
            )
            self.follow(consumer)

    def follow(self, consumer: Any) -> None:
        """Consume `NAME.async` for each queue NAME that this worker consumes now, and no other."""
        if self.consumer is None:
            return
        wanted = {async_queue(name) for name in consumer.app.amqp.queues.consume_from if name != CALLS_QUEUE}
        for queue in tuple(self.consumer.queues):
            if (queue.alias or queue.name) not in wanted:
                self.consumer.cancel_by_queue(queue.name)
        missing = {name: consumer.refusal(consumer.connection, name) for name in wanted}
        for name, refusal in missing.items():
            if refusal is None and not self.consumer.consuming_from(celery_app.queue(name)):
                self.consumer.add_queue(celery_app.queue(name))
            if refusal is not None and name not in self.missing:
                log.warning("queue %s cannot be consumed; retrying every %d s: %s", name, RETRY_INTERVAL, refusal)
        self.missing = {name for name, refusal in missing.items() if refusal is not None}
        self.consumer.consume()
        if self.missing:
            consumer.timer.call_after(RETRY_INTERVAL, self.follow, (consumer,))

    def stop(self, consumer: Any) -> None:
        """Stop receiving messages. Messages without a claimed run return to the queue with the connection."""
        if self.consumer is not None:
            ignore_errors(consumer.connection or consumer, self.consumer.close)
            self.consumer = None

    shutdown = stop
