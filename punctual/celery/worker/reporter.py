"""Receives Celery's signals in the main process of a worker, and passes its messages and state to the helper."""

import atexit
import logging
import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from celery import Celery, bootsteps, signals
from celery.app.trace import build_tracer
from celery.utils.dispatch import Signal
from celery.worker import state

from punctual.celery.deferring import deferral
from punctual.celery.execution import coroutines, spawning
from punctual.celery.execution.executions import Executions
from punctual.celery.shared import canvas, reconnection
from punctual.celery.shared.reports import HEADER, MARKER_HEADER, MAX_TEXT, OUTPUT_HEADER
from punctual.celery.worker import gate, requirements, revocations
from punctual.celery.worker.beside import worker_state
from punctual.celery.worker.beside.cancelled_runs import CancelledRuns
from punctual.celery.worker.beside.claimer import Claimant
from punctual.celery.worker.beside.helper import Helper
from punctual.types import Json

ATTRIBUTE = "punctual_reporter"
"""The attribute of a worker's app with its `Reporter`."""

KEYS_PER_REPORT = 200

log = logging.getLogger(__name__)


class Reporter:
    """Runs only in Celery's own threads, and opens no connection."""

    def __init__(self, app: Celery) -> None:
        self.app = app
        self.executions = Executions()
        self.is_closed = False

    def listen(self, *, replaces: bool = False) -> None:
        """Receive Celery's signals. The first reporter of a process keeps them, unless this one `replaces` it."""
        for event, receiver in [(signals.worker_init, self.open), *self._receivers()]:
            if replaces:
                event.disconnect(dispatch_uid=_uid(receiver))
            event.connect(receiver, weak=False, dispatch_uid=_uid(receiver))

    def _receivers(self) -> list[tuple[Signal, Callable[..., None]]]:
        """Return the receivers that need `open`."""
        return [
            (signals.worker_shutdown, self.close),
            (signals.task_received, self.received),
            (signals.task_prerun, self.executions.started),
            (signals.task_postrun, self.executions.ended),
            (signals.task_failure, self.failed),
            (signals.task_revoked, self.revoked),
            (signals.task_unknown, self.unknown),
            (signals.before_task_publish, self.executions.published),
        ]

    def open(self, sender: Any, **_: Any) -> None:
        """Connect a starting worker. After an unexpected error, it executes its tasks unconnected."""
        try:
            self._open(sender)
        except Exception as exc:
            for event, receiver in self._receivers():
                event.disconnect(dispatch_uid=_uid(receiver))
            # Celery logs the error too, but a worker discards all records until it has set up its log
            signals.celeryd_after_setup.connect(partial(_log_failure, exc), weak=False)
            raise

    def _open(self, sender: Any) -> None:
        """Create the sockets and the memory that the pool and the helper process get."""
        app, worker = sender.app, str(sender.hostname)
        requirements.check(self.app)
        channels = spawning.Channels()
        self.executions.open(channels, os.getpid())
        self.cancelled_runs = CancelledRuns(channels)
        self.helper = Helper(app, worker, channels)
        self.is_closed = False
        coroutines.await_tasks(app, sender.pool_cls)
        gate.install(app, Claimant(channels))
        revocations.install(app, self.revoked)
        spawning.call_in_children(app, _prepare_spawned, worker, os.getpid(), deferral.threshold(app), channels)
        vars(app)[ATTRIBUTE] = self
        app.steps["consumer"].update([_Step, reconnection.Step])

    def pass_state(self, consumer: Any) -> None:
        """Start the helper process if there is none, and pass the state of the worker to it."""
        if self.is_closed:
            return
        latest = worker_state.read(consumer)
        is_new = self._revive_helper(latest)
        requests = worker_state.held_requests(consumer.task_buckets)
        if is_new:
            for request in requests:
                self._pass_reference(request)
        references = [(request.id, request.request_dict[HEADER]) for request in requests]
        keys = [(task_id, reference.get("run"), reference.get("attempt")) for task_id, reference in references]
        for start in range(0, len(keys), KEYS_PER_REPORT):
            self.executions.send("holds", {}, keys=keys[start : start + KEYS_PER_REPORT])
        self.executions.send("state", {}, state=latest)

    def _revive_helper(self, latest: Json) -> bool:
        try:
            is_new = self.helper.revive(latest)
        except OSError as exc:
            log.error("cannot start Punctual's helper process, retrying: %r", exc)  # noqa: TRY400 - it repeats
            return False
        if is_new:
            self.executions.is_stalled = False
            # A cold shutdown sends no signal. This must run before billiard's handler, which waits for all children.
            atexit.unregister(self.close)
            atexit.register(self.close)
        return is_new

    def close(self, **_: Any) -> None:
        """Let the helper process report the runs that a cold shutdown interrupted, and wait for its end."""
        if os.getpid() == self.executions.main_process:
            self.is_closed = True
            self.executions.send("closed", {})
            self.helper.join()
            atexit.unregister(self.close)  # last, because a second Ctrl-C interrupts the wait

    def received(self, request: Any, **_: Any) -> None:
        """Pass on the run of a message, because signals of dead processes contain only the message's id."""
        if markers := request.request_dict.get(MARKER_HEADER):
            self.executions.send("marked", {}, markers=markers)
        if isinstance(reference := request.request_dict.get(HEADER), Mapping):
            self.cancelled_runs.revoke(reference, request.id)
            self._pass_reference(request)

    def _pass_reference(self, request: Any) -> None:
        reference, acks_late = request.request_dict[HEADER], request.task.acks_late
        is_requeued = acks_late and request.task.reject_on_worker_lost and canvas.LAST not in reference
        own_fields = {"message": request.id, "acks_late": acks_late, "is_requeued": is_requeued}
        self.executions.send("received", {**reference, **own_fields})

    def revoked(self, request: Any, *, expired: bool = False, terminated: bool = False, **_: Any) -> None:
        """Report a message that Celery dropped, or a process that it terminated."""
        if isinstance(reference := getattr(request, HEADER, None), Mapping):
            self.cancelled_runs.forget(reference, request.id)
            if expired:  # Celery remembers the id, and would drop the run again if a person executes it after all
                state.revoked.discard(request.id)
            # a dropped message would have begun its attempt, and a copy of it may be executing
            is_dropped = not terminated and getattr(request, OUTPUT_HEADER, None) is None
            error = _error("TaskExpired" if expired else "TaskRevoked", "Celery revoked this task.")
            self.executions.send("failed", {**reference, "message": request.id}, error=error, is_dropped=is_dropped)

    def unknown(self, message: Any, name: str, id: str, **_: Any) -> None:  # noqa: A002 - Celery's own name
        """Report a task that the app does not have. Celery drops its message."""
        if isinstance(reference := message.headers.get(HEADER), Mapping):
            is_dropped = OUTPUT_HEADER not in message.headers
            error = _error("NotRegistered", f"The app has no task {name!r}.")
            self.executions.send("failed", {**reference, "message": id}, error=error, is_dropped=is_dropped)

    def failed(self, task_id: str, exception: BaseException, **_: Any) -> None:
        """Report a task whose process was killed. Celery sends the same signal in a process whose task has raised."""
        if not self.executions.keep_error(task_id, exception) and os.getpid() == self.executions.main_process:
            self.executions.send("aborted", {}, message=task_id, error=_error(type(exception).__name__, str(exception)))


def _uid(receiver: Callable[..., None]) -> str:
    return f"punctual.{receiver.__name__}"


def _log_failure(error: Exception, **_: Any) -> None:
    log.error("cannot connect this worker to Punctual, so it neither claims nor reports its runs", exc_info=error)


def _error(kind: str, message: str) -> Json:
    return {"type": kind, "message": message[: MAX_TEXT // 8], "traceback": None}


class _Step(bootsteps.StartStopStep):  # type: ignore[misc]
    """Lets Celery's timer pass the state. Celery starts the step after each connection, which may clear the timer."""

    requires = ("celery.worker.consumer.tasks:Tasks",)
    entry: Any = None

    def start(self, consumer: Any) -> None:
        if self.entry:
            self.entry.cancel()
        pass_state = vars(consumer.app)[ATTRIBUTE].pass_state
        pass_state(consumer)
        self.entry = consumer.timer.call_repeatedly(worker_state.INTERVAL, pass_state, (consumer,))

    def stop(self, consumer: Any) -> None:
        """Pass on that Celery has forgotten its waiting messages, because the timer may now stand still."""
        if self.entry:
            vars(consumer.app)[ATTRIBUTE].pass_state(consumer)


def _prepare_spawned(
    app: Celery, hostname: str, main_process: int, defer_after: float | None, channels: spawning.Channels
) -> None:
    """Give a spawned pool process all that a forked one inherits."""
    if defer_after is not None:
        deferral.install(app, defer_after)
    reporter = Reporter(app)
    reporter.executions.open(channels, main_process)
    reporter.listen(replaces=True)  # the main module may have called `connect` already

    def prepare_tasks(**_: Any) -> None:
        coroutines.await_tasks(app, "prefork")
        gate.install(app, Claimant(channels))
        for name, task in app.tasks.items():  # Celery has built the tracers with the unwrapped functions
            task.__trace__ = build_tracer(name, task, app.loader, hostname, app=app)

    signals.worker_process_init.connect(prepare_tasks, weak=False)
