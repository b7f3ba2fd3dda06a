"""A worker's connection to the broker: it reconnects at once, and consumes the queues that are available.

Celery waits 2, 4, 6 … 30 s between attempts to connect. Methods run on the broker thread, except where noted.
"""

import logging
import math
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.worker.consumer import Consumer
from celery.worker.state import maybe_shutdown
from kombu.common import ignore_errors
from kombu.exceptions import OperationalError

from app.broker import celery_app, connections, queue_names
from app.messages import CALLS_QUEUE
from workers.celery_internals import redis_reads
from workers.celery_internals.split_consumer import SplitConsumer
from workers.celery_internals.threads import broker_steps
from workers.pool.intake import intake

CHECK_INTERVAL = 5
"""Seconds between two attempts to consume unavailable queues."""

RECONNECT_INTERVAL = 0.5
"""Seconds between two attempts to connect to the broker."""

CONTACT_INTERVAL = 2.0
"""Seconds between two records that this worker consumes. A connection that fails sooner does not count."""

MIN_FAILURE = 6.0
"""Seconds from an error without such a record, after which this worker reports that it lacks the broker."""

EVENTS_INTERVAL = 0.25
"""Seconds for which events of runs are collected before they are sent together, because sending them one by one would
cost as much as executing the runs."""

EVENTS_PER_MESSAGE = 500

log = logging.getLogger(__name__)


class QueueConsumer(SplitConsumer):
    """Keeps the connection, the queues and the prefetch. `RunConsumer` handles the messages."""

    async_runs: Any = None
    """The bootstep that consumes the queues of asynchronous runs."""

    events_at = 0.0
    """The time at which collected events are sent, on the monotonic clock."""

    class Blueprint(Consumer.Blueprint):  # type: ignore[misc]
        """Celery's steps without delayed delivery. That step declares 28 queues, which are not needed because
        Punctual's messages carry no ETA."""

        default_steps = tuple(
            "workers.celery_internals.remote_control:Control" if step.endswith(":Control") else step
            for step in Consumer.Blueprint.default_steps
            if "delayed_delivery" not in step
        )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        # Workers need no information about each other. Without mingle and gossip they send fewer messages and start a
        # second sooner.
        super().__init__(*args, **kwargs | {"without_mingle": True, "without_gossip": True})
        self.unavailable: set[str] = set()
        """Queues that this worker should consume but cannot."""
        self.has_declared = False
        self.prefetched_processes: int | None = None
        self.failing_since = math.inf
        """The first error since this worker last consumed, on the monotonic clock."""

    def lacks_broker(self) -> bool:
        """Return whether the broker fails. A slow line or a busy handler is no failure. Called on any thread."""
        return time.monotonic() - self.failing_since > MIN_FAILURE

    def _note_contact(self) -> None:
        self.failing_since = math.inf

    def _note_failure(self) -> None:
        self.failing_since = min(self.failing_since, time.monotonic())

    def on_connection_error_after_connected(self, exc: Exception) -> None:
        self._note_failure()
        super().on_connection_error_after_connected(exc)

    def on_connection_error_before_connected(self, exc: Exception) -> None:
        self._note_failure()
        super().on_connection_error_before_connected(exc)

    def register_with_event_loop(self, hub: Any) -> None:
        super().register_with_event_loop(hub)
        hub.call_repeatedly(CONTACT_INTERVAL, self._note_contact)  # Celery cancels it when the connection fails

    def connect(self) -> Any:
        if not self.has_declared:
            self._retry(celery_app.declare_queues)
            self.has_declared = True
        self._retry(self._select_queues)
        conn = super().connect()
        self._schedule_retry()
        return conn

    def _select_queues(self) -> None:
        """Choose all available queues. Others may exist with other arguments, or be on a cluster node that is down.

        This connection has short timeouts, because RabbitMQ leaves a declaration unanswered during its failover.
        """
        queues = self.app.amqp.queues
        with connections.open_connection() as conn:
            for name in {*queues.consume_from} | self.unavailable:
                if self.can_consume(conn, name):
                    queues.select_add(queues[name])
                else:
                    queues.deselect(name)

    def retry_unavailable_queues(self) -> None:
        """Consume the queues that have become available."""
        if not self.connection:
            return
        for name in tuple(self.unavailable):
            if self.can_consume(self.connection, name):
                self.add_task_queue(name)
        self._schedule_retry()

    def _schedule_retry(self) -> None:
        if self.unavailable:
            self.timer.call_after(CHECK_INTERVAL, self.retry_unavailable_queues)

    def can_consume(self, conn: Any, name: str) -> bool:
        """Return whether the queue can be consumed."""
        refusal = self.refusal(conn, name)
        if refusal is not None:
            if name not in self.unavailable:
                reason = f"{refusal}. {queue_names.COLLISION_ADVICE}"
                log.warning("queue %s cannot be consumed; retrying every %d s: %s", name, CHECK_INTERVAL, reason)
            self.unavailable.add(name)
            return False
        if name in self.unavailable:
            log.info("queue %s can be consumed now", name)
        self.unavailable.discard(name)
        if name == CALLS_QUEUE:
            self.app.amqp.queues[name].consumer_arguments = celery_app.calls_consumer_arguments(conn)
        return True

    @staticmethod
    def refusal(conn: Any, name: str) -> Exception | None:
        """Declare a queue, on a separate channel because a refusal closes it. Return why it cannot be consumed."""
        try:
            with connections.channel_of(conn) as channel:
                celery_app.queue(name)(channel).declare()
        except conn.channel_errors as exc:
            return exc  # type: ignore[no-any-return]
        return None

    def add_task_queue(self, queue: str, *args: Any, **kwargs: Any) -> None:
        """Called by Celery for `control add_consumer`."""
        if intake.is_draining:
            raise ValueError("this worker is draining")
        super().add_task_queue(self.app.amqp.queues[queue].name, *args, **kwargs)
        self._update_async_queues()

    def cancel_task_queue(self, queue: str) -> None:
        """Called by Celery for `control cancel_consumer`."""
        super().cancel_task_queue(queue)
        self._update_async_queues()

    def cancel_all_queues(self) -> None:
        """Consume nothing from now on, also after a reconnection. Called on the main thread."""
        self.unavailable.clear()
        for name in self.app.amqp.queues.consume_from:
            self.app.amqp.queues.deselect(name)  # at once, because the sweep and the status follow this list
            broker_steps.add(partial(ignore_errors, self, self.cancel_task_queue, name))

    def _update_async_queues(self) -> None:
        if self.async_runs is not None:
            self.async_runs.follow(self)

    def ensure_connected(self, conn: Any) -> Any:
        self._retry(partial(connections.connect, conn))
        return conn

    def _retry(self, call: Callable[[], object]) -> None:
        """Repeat a call until the broker answers it, or the worker stops."""
        reasons: set[type[Exception]] = set()
        while True:
            maybe_shutdown()
            try:
                call()
                break
            except (OperationalError, *self.broker_errors) as exc:
                self._note_failure()
                if type(exc) not in reasons:  # a refused password may follow an outage
                    log.warning("broker unavailable, retrying; runs are taken from PostgreSQL: %s", exc)
                reasons.add(type(exc))
            self.closed.wait(RECONNECT_INTERVAL)
        self.first_connection_attempt = False
        if reasons:
            log.info("broker available again")

    def set_own_prefetch(self, processes: int) -> None:
        """Fetch messages for this number of processes from now on. Called on the main thread."""
        if processes != self.prefetched_processes:
            self.prefetched_processes = processes
            broker_steps.add(partial(self._change_own_prefetch, processes))

    def _change_own_prefetch(self, processes: int) -> None:
        """Keep the part of the prefetch for messages that wait for their ETA."""
        own_prefetch = processes * self.prefetch_multiplier
        if self.qos is not None:  # a worker may stop before its first connection
            self.qos.value += own_prefetch - self.initial_prefetch_count  # Celery then calls `set_prefetch`
        self.initial_prefetch_count: int = own_prefetch

    def set_prefetch(self, prefetch_count: int) -> None:
        """Let the broker deliver up to this number of messages from now on.

        With quorum queues a new prefetch applies only to new consumers. So the consumers are cancelled and started
        again, and keep the messages that they hold. Otherwise a few ordinary calls with an ETA would block all runs.
        """
        self.task_consumer.qos(prefetch_count=prefetch_count, apply_global=self.qos_global)
        if not self.qos_global:
            self.task_consumer.cancel()
            self.task_consumer.consume()

    def _limit_task(self, request: Any, bucket: Any, tokens: int) -> Any:
        """Called by Celery for an ordinary call of a task with a `rate_limit`. It may have to wait, so the broker must
        deliver one message more."""
        self.qos.increment_eventually()
        return super()._limit_task(request, bucket, tokens)

    def _limit_post_eta(self, request: Any, bucket: Any, tokens: int) -> Any:
        """Called by Celery for the same at the ETA of a call, for which it has already increased the prefetch."""
        return super()._limit_task(request, bucket, tokens)

    def _limit_move_to_pool(self, request: Any) -> None:
        """Called by Celery when such a call may start."""
        self.qos.decrement_eventually()
        super()._limit_move_to_pool(request)

    def loop_args(self) -> Any:
        """Called by Celery before its event loop starts."""
        self.qos.callback, self.qos.prev = self.set_prefetch, self.qos.value
        return super().loop_args()

    def on_send_event_buffered(self) -> None:
        """Celery's hook for each collected event. Sends the events after EVENTS_INTERVAL seconds, while Celery would
        send them in the next turn of its event loop."""
        now = time.monotonic()
        if now >= self.events_at:  # a lost connection clears the timer; then the next event sets it again
            self.events_at = now + EVENTS_INTERVAL
            self.event_dispatcher.buffer_limit = EVENTS_PER_MESSAGE
            self.timer.call_after(EVENTS_INTERVAL, self._flush_events)

    def stop_consuming(self) -> None:
        if self.task_consumer is not None:
            ignore_errors(self, self.task_consumer.cancel)
        if self.async_runs is not None:
            self.async_runs.stop(self)
        if self.task_consumer is not None:
            ignore_errors(self, redis_reads.finish, self.task_consumer.channel)
