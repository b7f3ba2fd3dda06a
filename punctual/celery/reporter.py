"""Collects reports in the main process of a worker. Pool processes send their reports over a socket."""

import _socket
import atexit
import json
import os
import socket
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

from celery import Celery, signals
from celery.app.trace import build_tracer
from celery.utils.dispatch import Signal
from celery.worker import state as worker_state

from punctual.celery import (
    canvas,
    claims,
    coroutines,
    deferral,
    forks,
    gate,
    interruptions,
    requirements,
    revocations,
    spawning,
    threads,
)
from punctual.celery.cancelled_runs import CancelledRuns
from punctual.celery.claimer import ANSWER_TIMEOUT, Claimant, Claimer
from punctual.celery.claimer import log as claimer_log
from punctual.celery.executions import Executions, message_id
from punctual.celery.reports import HEADER, IS_DEFERRED, MARKER_HEADER, MAX_TEXT, OUTPUT_HEADER
from punctual.celery.sender import Sender
from punctual.celery.sender import log as sender_log
from punctual.types import Json

STOP_TIMEOUT = 5.0
"""Seconds that a stopping worker has to send its last reports."""

MAX_REFERENCES = 10_000


class Reporter:
    """Receives Celery's signals in the main process of a worker, and sends the reports of all its processes."""

    def __init__(self, app: Celery) -> None:
        self.app = app
        self.references: OrderedDict[str, Json] = OrderedDict()
        """The references of messages that this worker has received. Only used in the main process."""
        self.orders = interruptions.Orders()
        self.executions = Executions(self.orders)
        self.cancelled_runs = CancelledRuns()

    def listen(self, *, replaces: bool = False) -> None:
        """Receive Celery's signals. The first reporter of a process keeps them, unless this one `replaces` it."""
        receivers: list[tuple[Signal, Callable[..., None]]] = [
            (signals.worker_init, self.open),
            (signals.worker_ready, self.announce),
            (signals.worker_shutdown, self.close),
            (signals.task_received, self.received),
            (signals.task_prerun, self.executions.started),
            (signals.task_postrun, self.executions.ended),
            (signals.task_failure, self.failed),
            (signals.task_revoked, self.revoked),
            (signals.task_unknown, self.unknown),
            (signals.before_task_publish, self.executions.published),
        ]
        for event, receiver in receivers:
            name = f"punctual.{receiver.__name__}"
            if replaces:
                event.disconnect(dispatch_uid=name)
            event.connect(receiver, weak=False, dispatch_uid=name)

    def open(self, sender: Any, **_: Any) -> None:
        """Create the sockets and the memory that pool processes get, and start the threads."""
        app = sender.app
        requirements.check(self.app)
        self.pid = os.getpid()
        self.worker = str(sender.hostname)
        self.inbox, outbox = threads.socket_pair()
        outbox.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * MAX_TEXT)
        self.inbox.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 * MAX_TEXT)
        self.executions.open(outbox)
        forks.prepare(self.app)
        self.sender = Sender(self.app, self.worker, self.cancel)
        self.claimer = Claimer(self.app, self.worker, self.sender.queues_with_room)
        coroutines.await_tasks(app, sender.pool_cls)
        gate.install(app, self.claimer)
        revocations.install(app, self.revoked)
        shared = spawning.SharedSocket(outbox), self.orders.memory, self.claimer
        spawning.call_in_children(app, _prepare_spawned, self.worker, self.pid, deferral.threshold(app), *shared)
        self.sender.greenlets.watch(sender_log, claimer_log)
        self.has_all_answers = threads.start("punctual-claimer", self.claimer.run)
        threads.start("punctual-reader", self._read_until_closed)
        self.has_sent_all = threads.start("punctual-sender", self.sender.run)
        atexit.register(self.close)  # a cold shutdown sends no signal

    def announce(self, sender: Any, **_: Any) -> None:
        """Announce the app's tasks now, and then regularly."""
        self.sender.is_solo = type(sender.pool).__module__ == "celery.concurrency.solo"
        self.sender.buckets = sender.task_buckets
        self.sender.pool = sender.pool
        self.sender.announce_at = time.monotonic()

    def close(self, **_: Any) -> None:
        """Report the runs that a cold shutdown interrupted, and send the last reports."""
        atexit.unregister(self.close)
        if os.getpid() == self.pid and not self.has_sent_all.is_set():
            self.claimer.stopping.set()
            self.has_all_answers.wait(ANSWER_TIMEOUT)
            self.executions.send("closed", {})  # so that all earlier reports are read first
            self.has_sent_all.wait(STOP_TIMEOUT)

    def received(self, request: Any, **_: Any) -> None:
        """Remember the run of a message, because signals of dead processes contain only the message's id."""
        self.sender.markers.update(request.request_dict.get(MARKER_HEADER) or {})
        if isinstance(reference := request.request_dict.get(HEADER), Mapping):
            self.cancelled_runs.revoke(reference["run"], request.id)
            acks_late = request.task.acks_late
            is_requeued = acks_late and request.task.reject_on_worker_lost and canvas.LAST not in reference
            own_fields = {"message": request.id, "acks_late": acks_late, "is_requeued": is_requeued}
            self.references[request.id] = {**reference, **own_fields}
            if len(self.references) > MAX_REFERENCES:
                self.references.popitem(last=False)

    def revoked(self, request: Any, *, expired: bool = False, terminated: bool = False, **_: Any) -> None:
        """Report a message that Celery dropped, or a process that it terminated."""
        # Celery drops an expired or revoked message before it sends the signal for `received`
        if isinstance(reference := getattr(request, HEADER, None), Mapping):
            self.references[request.id] = {**reference, "message": request.id}
            self.cancelled_runs.forget(reference["run"], request.id)
            if expired:  # Celery remembers the id, and would drop the run again if a person executes it after all
                worker_state.revoked.discard(request.id)
        is_dropped = not terminated and getattr(request, OUTPUT_HEADER, None) is None
        kind = "TaskExpired" if expired else "TaskRevoked"
        self._report_failure(request.id, kind, "Celery revoked this task.", is_dropped=is_dropped)

    def unknown(self, message: Any, name: str, id: str, **_: Any) -> None:  # noqa: A002 - Celery's own name
        """Report a task that the app does not have. Celery drops its message."""
        if isinstance(reference := message.headers.get(HEADER), Mapping):
            self.references[id] = {**reference, "message": id}
            is_dropped = OUTPUT_HEADER not in message.headers
            self._report_failure(id, "NotRegistered", f"The app has no task {name!r}.", is_dropped=is_dropped)

    def failed(self, task_id: str, exception: BaseException, **_: Any) -> None:
        """Report a task whose process was killed. Celery sends the same signal in a process whose task has raised."""
        if self.executions.keep_error(task_id, exception):
            return
        kind = type(exception).__name__
        # Celery has stored the failure and called the error callbacks, so a deferred call is over even with `acks_late`
        is_final = kind == "WorkerLostError" and bool(self.references.get(task_id, {}).get(IS_DEFERRED))
        self._report_failure(task_id, kind, str(exception), is_final=is_final)

    def _report_failure(self, task_id: str, kind: str, message: str, **flags: bool) -> None:
        """Report a failure that no execution reports.

        `is_dropped` means that the message would have begun its attempt. A copy of it may be executing.
        `is_final` means that the run must get no further attempt.
        """
        reference = self.references.get(task_id)
        if reference is not None:
            error = {"type": kind, "message": message, "traceback": None}
            self.executions.send("failed", reference, error=error, **flags)

    def _read_until_closed(self) -> None:
        try:
            self._read()
        finally:
            self.inbox.close()  # otherwise a task that still prints would wait for ever once the socket is full

    def _read(self) -> None:
        while (report := json.loads(self.inbox.recv(8 * MAX_TEXT)))["kind"] != "closed":
            self._forward(report)
        self._report_interrupted()
        self.sender.stopping.set()

    def _forward(self, report: Json) -> None:
        """Follow the execution that a report is about, and pass the report to the sender."""
        task_id = message_id(report["run"])
        if report.get("is_dropped"):  # an execution of its copy keeps its process and output
            self.sender.waiting.append(report)
            return
        if report["kind"] == "started":
            self.claimer.granted.pop(report["run"].get(claims.CLAIM), None)
        if report["kind"] == "vanished":
            if not self.orders.is_executing(report, task_id):
                return  # the process reported the end before it left
            report["kind"] = "failed"
        if report["kind"] != "printed":
            self.orders.track(report, task_id)
        elif task_id not in self.references:
            return  # a thread of the task printed it while the run ended
        is_latest = self.references.get(task_id, {}).get("attempt") == report["run"]["attempt"]
        if report["kind"] in {"succeeded", "failed"} and is_latest:
            self.references.pop(task_id, None)
        if report["kind"] != "started" or not report["run"].get("is_granted"):  # a claim records the start
            self.sender.add(report)

    def _report_interrupted(self) -> None:
        """Fail the runs that are executing, and those that Punctual counts as running because of their claims."""
        interrupted = []
        for _attempt, task_id in self.orders.executions:
            reference = self.references.get(task_id)
            # without claims, another worker continues the attempt when it receives the message
            if reference and (self.claimer.is_supported() or not reference.get("acks_late")):
                interrupted.append(reference)
        error = {"type": "WorkerLostError", "message": "The worker was stopped during this run.", "traceback": None}
        for reference in [*interrupted, *self.claimer.granted.values()]:
            self._forward({"kind": "failed", "run": reference, "at": time.monotonic(), "error": error})

    def cancel(self, answer: Mapping[str, Any]) -> None:
        """Stop the runs that an answer of Punctual names."""
        self.claimer.note_support(is_supported="claims" in answer)
        self.cancelled_runs.add(answer.get("drop", ()))
        self.orders.follow(answer)
        if self.claimer.is_supported():
            self._report_vanished()

    def _report_vanished(self) -> None:
        """Report dead processes with `reject_on_worker_lost`. Celery requeues their messages without a signal."""
        error = {"type": "WorkerLostError", "message": "The process of this run has ended.", "traceback": None}
        for task_id, process in self.orders.dead_processes():
            if (reference := self.references.get(task_id)) and reference.get("is_requeued"):
                self.executions.send("vanished", reference, process=process, error=error)


def _prepare_spawned(
    app: Celery,
    hostname: str,
    main_process: int,
    defer_after: float | None,
    outbox: _socket.socket,
    orders: spawning.SharedMemory,
    claimant: Claimant,
) -> None:
    """Give a spawned pool process all that a forked one inherits."""
    if defer_after is not None:
        deferral.install(app, defer_after)
    reporter = Reporter(app)
    reporter.orders.memory = orders
    reporter.executions.open(outbox, main_process)
    reporter.listen(replaces=True)  # the main module may have called `connect` already

    def prepare_tasks(**_: Any) -> None:
        coroutines.await_tasks(app, "prefork")
        gate.install(app, claimant)
        for name, task in app.tasks.items():  # Celery has built the tracers with the unwrapped functions
            task.__trace__ = build_tracer(name, task, app.loader, hostname, app=app)

    signals.worker_process_init.connect(prepare_tasks, weak=False)
