"""Consumes the queues of asynchronous runs beside the ordinary ones, with a separate prefetch.

A message is acknowledged as soon as it is passed to an event loop, because its runs also wait in PostgreSQL. Celery's
tools see the runs from their claim on.
"""

import logging
import os
from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import UUID

import kombu
from celery import bootsteps
from celery.worker import state
from celery.worker.consumer.tasks import Tasks
from kombu.common import ignore_errors

from app import messages
from app.broker import celery_app
from app.messages import CALLS_QUEUE, RunReference, async_queue
from app.runs.attempts import Verdict
from workers.attempt import revoked_runs
from workers.celery_internals.requests import RunRequest
from workers.event_loop.groups import Group
from workers.event_loop.parent.pool import loops

PREFETCH_PER_PROCESS = 8
"""The number of messages that the worker fetches for each event loop process."""

RETRY_INTERVAL = 5
"""Seconds between two attempts to consume a queue that the broker refuses."""

log = logging.getLogger(__name__)


class AsyncRequest(RunRequest):
    """Claimed runs of an event loop, for Celery's events and remote control."""

    def __init__(self, group: Group, consumer: Any) -> None:
        route = {"exchange": "", "routing_key": async_queue(group.queue)}
        super().__init__(
            kombu.Message(headers={"id": group.id, "task": group.target}, delivery_info=route),
            body=(group.args, group.kwargs, {}),
            decoded=True,
            app=consumer.app,
            hostname=consumer.hostname,
            eventer=consumer.event_dispatcher,
        )
        self.group = group
        self.runs = len(group.keys)
        if self.runs == 1:
            self.retries = group.first_attempt - 1
        self.acknowledged = True  # otherwise Celery cancels the runs at a cold shutdown, before they are requeued

    def run_ids(self) -> list[UUID]:
        return [reference.run for reference in self.group.references().values()]

    def cancel(self, pool: Any, signal: Any = None) -> None:  # noqa: ARG002 - Celery's own signature
        """Interrupt the runs. Celery would send a signal to the worker's main process."""
        loops.interrupt(dict.fromkeys(self.group.references().values(), Verdict.CANCEL))


def _show(consumer: Any, group: Group) -> None:
    """Report that runs have started, and perhaps ended. Celery makes the two calls for a group in any order."""
    if group.is_shown:
        return
    if group.request is None:
        group.request = AsyncRequest(group, consumer)
        state.task_reserved(group.request)
        group.request.on_accepted(os.getpid(), group.claimed_at)
        if state.revoked:  # only then, because decoding the runs takes time
            revoked_runs.cancel_remembered(group.request.run_ids(), is_claimed=True)
    if group.seconds is not None:
        group.request.ended(group.error, group.seconds)
        group.request, group.is_shown = None, True


def attach_loops(consumer: Any) -> None:
    """Let the threads of the event loop processes reach the worker's main thread."""
    loops.on_main_thread = consumer.main_hub.call_soon
    loops.on_group = lambda group: loops.on_main_thread(partial(_show, consumer, group))
    loops.replace_dead()


def prepare_forwarding(message: Any) -> Callable[[], None]:
    """Return a function that passes a message to an event loop, undecoded. Raise an exception for an invalid header."""
    headers = {name: message.headers[name] for name in ("task", messages.HEADER)}
    if not isinstance(headers[messages.HEADER], int):
        RunReference.decode(headers[messages.HEADER])
    body = message.body if isinstance(message.body, str) else bytes(message.body).decode()
    queue = message.delivery_info["routing_key"].removesuffix(messages.ASYNC_SUFFIX)
    return partial(loops.submit, headers, queue, body)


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
        if self.consumer is not None:
            ignore_errors(consumer.connection or consumer, self.consumer.close)
            self.consumer = None

    shutdown = stop
