"""Receives a worker's messages on the broker thread, and passes them to the main thread.

Unlike Celery's consumer, it dead-letters messages that it cannot read, instead of acknowledging them. It also returns
messages that have not started as soon as the worker stops, instead of after its last run.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, ClassVar

from celery.app.task import Context
from celery.worker import state

from app import messages
from app.broker import celery_app, notices, queue_names
from punctual.celery.shared.reports import REPORT
from workers.attempt import outcomes, revoked_runs, write_queue
from workers.celery_internals import pool_internals, unacknowledged
from workers.celery_internals.threads import broker_steps
from workers.event_loop.parent.consumer import attach_loops, prepare_forwarding
from workers.event_loop.parent.pool import loops
from workers.node import revocations, shutdown  # noqa: F401 - registers its commands
from workers.node.handover import Handover
from workers.node.process_checks import ProcessChecks
from workers.node.receiving import dead_letters, foreign_messages
from workers.node.receiving.queue_consumer import QueueConsumer
from workers.node.sweeper import Sweeper, uses_loop
from workers.pool import retirement
from workers.pool.intake import intake
from workers.pool.requests import PoolRequest

HOUSEKEEPING = frozenset(
    {messages.CANARY, messages.ASYNC_CANARY, messages.RECORD_SUCCESS, messages.RECORD_FAILURE, REPORT}
)
"""The tasks that send no events, because they would outnumber the runs of users in Flower."""

MAX_MISSING_TARGETS = 1_000

MESSAGE_ERRORS = (LookupError, TypeError, ValueError, AttributeError)
"""Exceptions that Celery raises for an invalid message."""

log = logging.getLogger(__name__)


class RunConsumer(QueueConsumer):
    """The consumer of every worker."""

    on_task_request: Callable[[Any], None]

    inboxes: ClassVar[dict[str, Callable[[Any, Callable[[], object]], None]]] = {}
    """The calls that a thread executes, by name. Each function gets a message and its acknowledgement."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.foreign = foreign_messages.ForeignMessages(self)
        self.handover = Handover(self, self.on_task_request)
        self.on_task_request = partial(self._hand_over, self._queue_call)
        self.sweeper = Sweeper(self.hostname, intake, self.handover, self.unavailable)
        self.process_checks = ProcessChecks(self)
        self.missing_targets: set[str] = set()
        """The targets that runs have asked for in vain. Each is logged once."""

    # On the main thread

    def prepare_main_loop(self) -> None:
        super().prepare_main_loop()
        pool_internals.survive_refused_forks(self.pool._pool)  # noqa: SLF001 - billiard's pool inside Celery's
        pool_internals.fork_without_collecting(self.pool._pool)  # noqa: SLF001
        retirement.accept(self.pool._pool)  # noqa: SLF001
        attach_loops(self)
        self.process_checks.start()
        self.handover.open(self.main_hub)

    def start_in_pool(self, request: PoolRequest) -> None:
        """Claim the runs of a message as soon as a process is free, unless they are pulled or revoked."""
        revoked = revoked_runs.cancel_remembered(request.run_ids(), is_claimed=False)
        if request.id in state.revoked or revoked or self.sweeper.backlog.covers(request.name, request.keys[0]):
            request.acknowledge()  # the other runs of a batch are pulled
        else:
            self.process_checks.note_message()
            state.task_reserved(request)
            intake.messages.append(request)

    def _queue_call(self, request: Any) -> None:
        self.process_checks.note_message()
        intake.calls.append(request)

    def _start_on_loop(self, forward: Callable[[], None], acknowledge: Callable[[], object]) -> None:
        if loops.is_stopping:  # the sweeps of other workers take its runs
            return
        forward()
        self.process_checks.note_message()
        acknowledge()

    @staticmethod
    def _forget_waiting(holder: unacknowledged.Holder | None) -> None:
        for request in intake.take_waiting():
            state.task_ready(request)
        if holder is not None and holder.is_lost:
            # A call is either busy now, or its acknowledgement is an earlier step of the broker thread.
            running = {request.message.delivery_tag for request in intake.busy()}
            broker_steps.add(partial(holder.release, running))

    def close(self) -> None:
        """Begin the grace period, and return unstarted messages."""
        try:
            if not state.should_terminate:  # in a cold shutdown, everything has ended already
                self._begin_to_stop()
        finally:
            super().close()

    def _begin_to_stop(self) -> None:
        loops.begin_to_stop()
        pool_internals.wait_for_acknowledgements(self.pool._pool)  # noqa: SLF001
        self.handover.close()
        for request in shutdown.begin(self.pool._pool):  # noqa: SLF001
            request.reject(requeue=True)

    # On the broker thread

    def loop_args(self) -> Any:
        if not celery_app.is_amqp():
            self.foreign.choose_lists(self.task_consumer.channel)
        return super().loop_args()

    def on_close(self) -> None:
        """Forget the messages that wait for a process, because they return to the broker."""
        self.handover.call(partial(self._forget_waiting, self.holder))
        super().on_close()

    def _hand_over(self, step: Callable[[Any], None], request: Any) -> None:
        if not self.handover.call(partial(step, request)):  # the worker has just begun to stop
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
            self.inboxes[name](message, acknowledge)
        elif messages.HEADER not in message.headers:
            call(message, body, ack, reject, hooks)
        else:
            route = message.delivery_info["routing_key"] = queue_names.plain(message.delivery_info["routing_key"])
            # a beat may have chosen the ordinary queue just before it learned of this worker or target
            is_for_loop = route.endswith(messages.ASYNC_SUFFIX) or uses_loop(name, route)
            if is_for_loop and message.headers["id"] not in state.revoked:
                self.handover.call(partial(self._start_on_loop, prepare_forwarding(message), acknowledge))
            else:
                self._hand_over(self.start_in_pool, self.make_request(message, ack, reject))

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

    def create_task_handler(self, **kwargs: Any) -> Callable[[Any], None]:
        handle = super().create_task_handler(**kwargs)

        def receive(message: Any) -> None:
            try:
                self._add_strategy(message.headers or {})
                if self.foreign.is_foreign(message):
                    self.foreign.put_back(message)
                else:
                    handle(message)
            except MESSAGE_ERRORS as exc:
                # the Redis transport treats some of these exceptions as connection errors, and would retry the message
                # forever
                self.dead_letter(message, exc)

        return receive

    def _add_strategy(self, headers: Mapping[str, Any]) -> None:
        """Prepare for the runs of a target that Celery does not list, such as that of a project."""
        name = headers.get("task")
        if isinstance(name, str) and name not in self.strategies and self.app.tasks.get(name):
            self.strategies[name] = partial(self.start_runs, self._refuse_call)

    def _refuse_call(self, message: Any, body: Any, *_: Any) -> None:
        self.on_unknown_task(body, message, LookupError())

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
        caller.update(task=message.headers.get("task"), headers=message.headers)  # for the run that has sent the call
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
