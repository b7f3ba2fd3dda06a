"""Celery's consumer with four changes: it reconnects at once, consumes the queues that are available, dead-letters
messages that it cannot read, and returns messages that have not started as soon as the worker stops.

Celery waits 2, 4, 6 … 30 s between attempts to connect, loses messages that it cannot decode, because it acknowledges
them, and keeps prefetched messages until its last run has ended.
"""

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar

from celery.app.task import Context
from celery.worker import state
from celery.worker.consumer import Consumer
from celery.worker.state import maybe_shutdown
from kombu.common import ignore_errors

from app import messages
from app.broker import celery_app, notices, queue_names
from app.messages import CALLS_QUEUE
from punctual.celery.reporting.reports import REPORT
from workers.attempt import outcomes, revoked_runs, write_queue
from workers.celery_internals import pool_internals, redis_reads
from workers.event_loop.parent.pool import loops
from workers.node import revocations, shutdown  # noqa: F401 - registers its commands
from workers.node.handover import Handover
from workers.node.process_checks import ProcessChecks
from workers.node.receiving import dead_letters, foreign_messages
from workers.node.sweeper import Sweeper, uses_loop
from workers.pool.intake import intake
from workers.pool.requests import PoolRequest

CHECK_INTERVAL = 5
"""Seconds between two attempts to consume unavailable queues."""

RECONNECT = {"interval_start": 0.1, "interval_step": 0.2, "interval_max": 1}
"""Seconds between attempts to connect to the broker."""

HOUSEKEEPING = frozenset(
    {messages.CANARY, messages.ASYNC_CANARY, messages.RECORD_SUCCESS, messages.RECORD_FAILURE, REPORT}
)
"""The tasks that send no events, because they would outnumber the runs of users in Flower."""

EVENTS_INTERVAL = 0.25
"""Seconds for which events of runs are collected before they are sent together, because sending them one by one would
cost as much as executing the runs."""

EVENTS_PER_MESSAGE = 500

TIMER_CLEANUP_INTERVAL = 1_000
"""Messages between two removals of expired time limits."""

MAX_MISSING_TARGETS = 1_000

MESSAGE_ERRORS = (LookupError, TypeError, ValueError, AttributeError)
"""Exceptions that Celery raises for an invalid message."""

log = logging.getLogger(__name__)


class RunConsumer(Consumer):  # type: ignore[misc]
    """The consumer of every worker."""

    on_task_request: Callable[[Any], None]
    received = 0
    async_runs: Any = None
    """The bootstep that consumes the queues of asynchronous runs."""

    inboxes: ClassVar[dict[str, Callable[[Any, Callable[[], object]], None]]] = {}
    """The calls that a thread executes, by name. Each function gets a message and its acknowledgement."""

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
        self.foreign = foreign_messages.ForeignMessages(self)
        self.handover = Handover(self, self.on_task_request)
        self.on_task_request = intake.calls.append
        self.sweeper = Sweeper(self.hostname, intake, self.handover)
        self.process_checks = ProcessChecks(self)
        self.missing_targets: set[str] = set()
        """The targets that runs have asked for in vain. Each is logged once."""

    def connect(self) -> Any:
        """Connect, and consume all available queues even if other queues are unavailable.

        A queue may exist with other arguments, or be on a cluster node that is down.
        """
        conn = super().connect()
        queues = self.app.amqp.queues
        for name in {*queues.consume_from} | self.unavailable:
            if self.can_consume(conn, name):
                queues.select_add(queues[name])
            else:
                queues.deselect(name)
        self._schedule_retry()
        return conn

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
            with conn.channel() as channel:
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
        """Consume nothing from now on, also after a reconnection. The sweep and the status follow the same list."""
        self.unavailable.clear()
        for name in tuple(self.app.amqp.queues.consume_from):
            ignore_errors(self, self.cancel_task_queue, name)

    def _update_async_queues(self) -> None:
        if self.async_runs is not None:
            self.async_runs.follow(self)

    def ensure_connected(self, conn: Any) -> Any:
        is_unavailable = False

        def log_once(exc: Exception, _interval: float) -> None:
            nonlocal is_unavailable
            if not is_unavailable:
                log.warning("broker unavailable, retrying every second: %s", exc)
            is_unavailable = True

        connected = conn.ensure_connection(log_once, None, callback=maybe_shutdown, **RECONNECT)
        self.first_connection_attempt = False
        if is_unavailable:
            log.info("broker available again")
        return connected

    def set_own_prefetch(self, processes: int) -> None:
        """Fetch messages for this number of processes from now on. Messages that wait for their ETA do not count."""
        own_prefetch = processes * self.prefetch_multiplier
        self.qos.value += own_prefetch - self.initial_prefetch_count  # Celery's event loop then calls `set_prefetch`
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

    def register_with_event_loop(self, hub: Any) -> None:
        """Called by Celery after each connect."""
        super().register_with_event_loop(hub)
        pool_internals.survive_refused_forks(self.pool._pool)  # noqa: SLF001 - see `on_close`
        pool_internals.fork_without_collecting(self.pool._pool)  # noqa: SLF001
        self.process_checks.start()
        self.handover.open(hub)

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

    def on_close(self) -> None:
        """Celery's hook for a lost connection or a stop. Celery then forgets the messages that no process has started,
        so first let the processes acknowledge the runs that they were sent."""
        self.process_checks.is_in_loop = False
        pool_internals.wait_for_acknowledgements(self.pool._pool)  # noqa: SLF001 - billiard's pool inside Celery's
        self.handover.close()
        super().on_close()

    def close(self) -> None:
        """Stop consuming and return unstarted messages. Celery calls this first when the worker stops."""
        self.process_checks.is_in_loop = False
        if state.should_terminate:  # a cold shutdown, in which everything has ended already
            return
        if self.task_consumer is not None:
            ignore_errors(self, self.task_consumer.cancel)
        if self.async_runs is not None:
            self.async_runs.stop(self)
        loops.begin_to_stop()
        pool_internals.wait_for_acknowledgements(self.pool._pool)  # noqa: SLF001
        self.handover.close()
        unstarted = shutdown.begin(self.pool._pool)  # noqa: SLF001
        if self.task_consumer is not None:
            ignore_errors(self, redis_reads.finish, self.task_consumer.channel)
        for request in unstarted:
            request.reject(requeue=True)

    def update_strategies(self) -> None:
        """Celery's step that prepares a function for each target, which starts the execution of its messages."""
        for name in HOUSEKEEPING.intersection(self.app.tasks):
            self.app.tasks[name].send_events = False
        super().update_strategies()
        self.strategies.update({name: partial(self.start_runs, call) for name, call in self.strategies.items()})

    def start_runs(self, call: Callable[..., None], message: Any, body: Any, ack: Any, reject: Any, hooks: Any) -> None:
        """Start the runs of a message. A message without runs is an ordinary call, which Celery executes itself."""
        name, acknowledge = message.headers.get("task"), partial(ack, log, self.connection_errors)
        if name in self.inboxes:
            self.inboxes[name](message, partial(self.handover.call, acknowledge))
        elif messages.HEADER not in message.headers:
            call(message, body, ack, reject, hooks)
        else:
            route = message.delivery_info["routing_key"] = queue_names.plain(message.delivery_info["routing_key"])
            # a beat may have chosen the ordinary queue just before it learned of this worker or target
            is_for_loop = route.endswith(messages.ASYNC_SUFFIX) or uses_loop(name, route)
            if is_for_loop and message.headers["id"] not in state.revoked:
                self.async_runs.forward(message)
                self.process_checks.note_message()
                acknowledge()
            else:
                self.start_in_pool(self.make_request(message, ack, reject))

    def make_request(self, message: Any, ack: Any, reject: Any) -> PoolRequest:
        return PoolRequest(
            message,
            on_ack=ack,
            on_reject=reject,
            app=self.app,
            hostname=self.hostname,
            eventer=self.event_dispatcher,
            connection_errors=self.connection_errors,
        )

    def start_in_pool(self, request: PoolRequest) -> None:
        """Claim the runs of a message as soon as a process is free, unless they are pulled or revoked."""
        revoked = revoked_runs.cancel_remembered(request.run_ids(), is_claimed=False)
        if request.id in state.revoked or revoked or self.sweeper.backlog.covers(request.name, request.keys[0]):
            request.acknowledge()  # the other runs of a batch are pulled
        else:
            self.process_checks.note_message()
            state.task_reserved(request)
            intake.messages.append(request)

    def create_task_handler(self, **kwargs: Any) -> Callable[[Any], None]:
        handle = super().create_task_handler(**kwargs)

        def receive(message: Any) -> None:
            self.received += 1
            if self.received % TIMER_CLEANUP_INTERVAL == 0:
                pool_internals.delete_cancelled_timers(self.timer)
            try:
                if self.foreign.is_foreign(message):
                    self.foreign.put_back(message)
                else:
                    handle(message)
            except MESSAGE_ERRORS as exc:
                # the Redis transport treats some of these exceptions as connection errors, and would retry the message
                # forever
                self.dead_letter(message, exc)

        return receive

    def on_decode_error(self, message: Any, exc: Exception) -> None:
        self.dead_letter(message, exc)

    def on_invalid_task(self, _body: Any, message: Any, exc: Exception) -> None:
        self.dead_letter(message, exc)

    def on_unknown_message(self, _body: Any, message: Any) -> None:
        self.dead_letter(message, ValueError("not a task message"))

    def on_unknown_task(self, _body: Any, message: Any, _exc: Exception) -> None:
        if messages.HEADER in message.headers:
            self._leave_to_others(message)
            return
        error = LookupError(f"no target {message.headers.get('task')!r} on this worker")
        self.dead_letter(message, error)
        properties = message.properties
        caller = Context(reply_to=properties.get("reply_to"), correlation_id=properties.get("correlation_id"))
        # sends an answer only if the message has a `reply_to`
        self.app.backend.mark_as_failure(message.headers.get("id"), error, request=caller)

    def _leave_to_others(self, message: Any) -> None:
        """Drop the message of runs whose target this worker lacks. The sweep of a worker that has it takes them."""
        target = str(message.headers.get("task"))[:200]
        if target not in self.missing_targets and len(self.missing_targets) < MAX_MISSING_TARGETS:
            self.missing_targets.add(target)
            log.warning("no target %r on this worker; its runs wait for a worker that has it", target)
        message.ack_log_error(log, self.connection_errors)

    def dead_letter(self, message: Any, exc: Exception) -> None:
        """Move a message to the dead letter queue, and fail its runs."""
        dead_letters.move(self, message, exc)
        if keys := notices.salvage(message):
            write_queue.put(partial(outcomes.reject, keys, self.hostname, exc))
