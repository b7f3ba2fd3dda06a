"""Collects reports in all processes of a worker. Pool processes hand theirs to the main process over a socket."""

import atexit
import contextlib
import inspect
import json
import logging
import os
import re
import signal
import socket
import threading
import time
from collections import OrderedDict, deque
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

from celery import Celery
from celery.exceptions import Reject, SoftTimeLimitExceeded
from celery.worker import state as worker_state

from punctual import context, exceptions
from punctual.celery import canvas, capture, claims, coroutines, forks, gate, interruptions, reports
from punctual.celery.cancelled_runs import CancelledRuns
from punctual.celery.claimer import Claimer
from punctual.celery.reports import HEADER, MARKER_HEADER, MAX_TEXT, OUTPUT_HEADER
from punctual.celery.sender import Sender
from punctual.output import MAX_LINE_LENGTH
from punctual.types import Json

CALLBACKS = frozenset({"punctual.record_success", "punctual.record_failure"})
"""The callbacks with which workers without this package report results."""

STOP_TIMEOUT = 5.0
"""Seconds that a stopping worker has to send its last reports."""

MAX_REPEATED_LINES, MAX_REPEATED_CHARACTERS = 20, 400
"""Maximum output to repeat when a run continues, in lines and characters of each line."""

_PIECE = re.compile(rf".{{1,{MAX_LINE_LENGTH}}}\n?|\n")

MAX_REFERENCES = 10_000

REQUEUE_DELAY = 1.0
"""Seconds until the next attempt of a task that has rejected its message with `requeue`."""

log = logging.getLogger(__name__)


@dataclass(kw_only=True)
class _Execution:
    """A run that this process executes."""

    reference: Json
    started_at: float
    unfinished: dict[str, str] = field(default_factory=dict)
    """The beginning of a line that is not complete, by stream."""
    current: contextlib.AbstractContextManager[None]
    """Makes `punctual.current_run` return this run."""
    error: Json | None = None
    printed: deque[tuple[str, str]] = field(default_factory=lambda: deque(maxlen=MAX_REPEATED_LINES))
    """The last lines of output with their streams. They are repeated if the run continues in another process."""
    is_continued: bool = False
    """Whether Celery has sent another message for this run."""
    delay: float = 0.0
    """Seconds until the latest of these messages is due."""
    is_interrupted: bool = False
    """Whether the task was interrupted because the run is cancelled. This happens once, so that it can clean up."""
    has_ended: bool = False
    """Threads of the task may still print after its end."""


_execution: ContextVar[_Execution | None] = ContextVar("execution", default=None)
"""The run that this thread executes. Threads that the task starts inherit it.

Message ids do not identify executions, because `self.replace` and `self.retry` keep the id, and the next execution may
start in another thread before the previous one has ended.
"""


class Reporter:
    """Collects reports in all processes of a worker, and sends them from its main process."""

    def __init__(self, app: Celery) -> None:
        self.app = app
        self.references: OrderedDict[str, Json] = OrderedDict()
        """The references of messages that this worker has received. Only used in the main process."""
        self.capturing_process = 0
        """The process that captures output. A forked process must prepare it again."""
        self.orders = interruptions.Orders()
        self.cancelled_runs = CancelledRuns()

    # Signals in the main process

    def open(self, sender: Any, **_: Any) -> None:
        """Create the sockets that pool processes inherit, and start the threads."""
        if not {"json", "application/json"}.intersection(self.app.conf.accept_content):
            log.error("this worker rejects Punctual's messages: add 'json' to the setting `accept_content`")
        self.pid = os.getpid()
        self.worker = str(sender.hostname)
        self.inbox, self.outbox = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.outbox.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * MAX_TEXT)
        self.inbox.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 * MAX_TEXT)
        forks.import_for_connections(self.app)
        self.sender = Sender(self.app, self.worker, self.cancel)
        self.claimer = Claimer(self.app, self.worker, self.sender.queues_with_room)
        gate.install(sender.app, self.claimer)
        self.claimer.start()
        threading.Thread(target=self._read, name="punctual-reader", daemon=True).start()
        self.sender.start()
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
        if os.getpid() == self.pid and self.sender.is_alive():
            for _attempt, task_id in tuple(self.orders.executions):
                # without claims, another worker continues the attempt when it receives the message
                if self.claimer.is_supported() or not self.references.get(task_id, {}).get("acks_late"):
                    self._report_failure(task_id, "WorkerLostError", "The worker was stopped during this run.")
            self._send("closed", {})  # so that all earlier reports are read first
            self.sender.join(STOP_TIMEOUT)
            self.claimer.stopping.set()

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

    def _report_failure(self, task_id: str, kind: str, message: str, *, is_dropped: bool = False) -> None:
        """`is_dropped` means that the message would have begun its attempt. A copy of it may be executing."""
        reference = self.references.get(task_id)
        if reference is not None:
            error = {"type": kind, "message": message, "traceback": None}
            self._send("failed", reference, error=error, is_dropped=is_dropped)

    # Signals in the process that executes a task

    def started(self, task: Any, **_: Any) -> None:
        """Report the start of a run."""
        reference = task.request.get(HEADER)
        if not isinstance(reference, Mapping):
            return
        reference = {**reference, "message": task.request.id}
        for name in ("callbacks", "errbacks"):  # this package reports the result
            callbacks = getattr(task.request, name, None) or []
            setattr(
                task.request,
                name,
                [callback for callback in callbacks if callback.get("task") not in CALLBACKS] or None,
            )
        if os.getpid() != self.pid and signal.getsignal(interruptions.SIGNAL) == signal.SIG_DFL:
            signal.signal(interruptions.SIGNAL, self._cancel)
        self._capture_output()
        current = context.running(_current_run(reference))
        execution = _Execution(reference=dict(reference), started_at=time.monotonic(), current=current)
        current.__enter__()
        self._send("started", reference, process=os.getpid())
        for stream, line in task.request.get(OUTPUT_HEADER) or ():
            self._put_text(execution, stream, f"{line}\n")
        _execution.set(execution)

    def published(self, headers: Json, body: Any = None, **_: Any) -> None:
        """Add the reference to the message of a retry, a replacement, or a member of a replacement.

        Some tracing libraries hide the header, and `self.replace` drops it.
        """
        execution = _execution.get()
        if execution is None or execution.has_ended:
            return
        reference, own_id = execution.reference, _message_id(execution.reference)
        last = reference.get(canvas.LAST, own_id)
        if headers.get("id") not in {own_id, last}:
            if not canvas.leads_to(last, headers, body):
                # with `headers=self.request.headers`, another call would count as a copy of this run, and be dropped
                headers.pop(HEADER, None)
                headers.pop(OUTPUT_HEADER, None)
                return
            reference = reference | {canvas.LAST: last}
        headers |= {HEADER: claims.next_reference(reference), OUTPUT_HEADER: list(execution.printed)}
        execution.is_continued = True
        if eta := headers.get("eta"):
            execution.delay = max(execution.delay, reports.seconds_until(datetime.fromisoformat(eta)))

    def failed(self, task_id: str, exception: BaseException, **_: Any) -> None:
        """Keep the error for `ended`. In the main process, report a task whose process was killed."""
        if execution := _current_execution(task_id):
            execution.error = reports.error(exception)
        else:
            self._report_failure(task_id, type(exception).__name__, str(exception))

    def ended(self, task_id: str, task: Any, state: str | None, retval: Any, **_: Any) -> None:
        """Report the result of a run."""
        execution = _current_execution(task_id)
        if execution is None:
            return
        _execution.set(None)  # first, because afterwards no cancellation can interrupt
        execution.has_ended = True
        for stream, line in execution.unfinished.items():
            self._put_text(execution, stream, line)
        execution.current.__exit__(None, None, None)
        if state is not None:  # otherwise the process is ending, and the main process reports the end
            self._report_end(execution, task, state, retval)

    def _report_end(self, execution: _Execution, task: Any, state: str, retval: Any) -> None:
        if inspect.iscoroutine(retval):
            retval.close()
            state, retval = "FAILURE", TypeError(coroutines.NOT_AWAITED)
        is_last = execution.reference.get(canvas.LAST) in {None, _message_id(execution.reference)}
        is_continued = execution.is_continued or (state == "SUCCESS" and not is_last)
        if isinstance(retval, Reject):
            is_continued = retval.requeue and task.acks_late
        # with the start, because Punctual may read this report before the one about the start
        send = partial(self._send, reference=execution.reference, duration=time.monotonic() - execution.started_at)
        if is_continued and isinstance(retval, Reject) and claims.is_exclusive(execution.reference):
            # the claim refuses the same message a second time, so the next execution needs a new attempt
            send("failed", error=reports.error(retval), after=REQUEUE_DELAY, is_busy=True)
        elif is_continued:
            seconds = reports.seconds_until(retval.when) if state == "RETRY" else execution.delay
            send("waiting", seconds=seconds, process=os.getpid())
        elif state == "SUCCESS":
            send("succeeded", result=reports.result(retval))
        elif state == "IGNORED":
            send("succeeded", result=None)
        else:
            after = exceptions.after(retval) if isinstance(retval, BaseException) else None
            error, is_busy = execution.error or reports.error(retval), isinstance(retval, exceptions.ReceiverBusy)
            send("failed", error=error, after=after, is_busy=is_busy)

    def _capture_output(self) -> None:
        """Capture what tasks print and log, in addition to the app's own log. This is prepared once in each process."""
        if self.capturing_process != os.getpid():
            self.capturing_process = os.getpid()
            capture.install(self.printed)

    def printed(self, stream: str, text: str) -> None:
        """Report output of the run that called this."""
        execution = _execution.get()
        if execution and not execution.has_ended:
            text = execution.unfinished.pop(stream, "") + text
            end = len(text) if len(text) - text.rfind("\n") > MAX_LINE_LENGTH else text.rfind("\n") + 1
            if rest := text[end:]:
                execution.unfinished[stream] = rest
            if interruption := self._put_text(execution, stream, text[:end]):
                raise interruption

    def _put_text(self, execution: _Execution, stream: str, text: str) -> SoftTimeLimitExceeded | None:
        """Report text line by line, and long lines in pieces that fit into a datagram."""
        seconds, interruption = time.monotonic() - execution.started_at, None
        for piece in _PIECE.findall(text):
            execution.printed.append((stream, piece[:MAX_REPEATED_CHARACTERS].removesuffix("\n")))
            fields = {"seconds": seconds, "stream": stream, "text": piece}
            interruption = self._send("printed", execution.reference, **fields) or interruption
        return interruption

    def _cancel(self, *_: Any) -> None:
        """Interrupt the run that this process executes, if it is cancelled. It may have started another one."""
        execution = _execution.get()
        if execution is None or execution.is_interrupted:
            return
        attempt = interruptions.attempt_of(execution.reference)
        # the attempt ends when one member of a group fails, but Celery lets the others finish
        is_lost = self.orders.has(attempt, "lost") and canvas.LAST not in execution.reference
        if is_lost or self.orders.has(attempt, "cancel"):
            execution.is_interrupted = True
            if is_lost:
                interruptions.kill_children(time.monotonic() - execution.started_at)
            raise SoftTimeLimitExceeded

    def _send(self, kind: str, reference: Mapping[str, Any], **fields: Any) -> SoftTimeLimitExceeded | None:
        """Hand a report to the main process. The kernel delivers it even if this process dies right afterwards.

        A time limit can interrupt this call, but the report must be sent. Then return the exception.
        """
        content = {"kind": kind, "run": reference, "at": time.monotonic(), **fields}
        # without escapes, which would need up to 12 bytes for a character
        report = json.dumps(content, ensure_ascii=False).encode(errors="surrogatepass")
        interruption = None
        while True:
            try:
                self.outbox.send(report)
            except SoftTimeLimitExceeded as exc:
                interruption = exc
            else:
                return interruption

    # The main process again

    def _read(self) -> None:
        while True:
            report = json.loads(self.inbox.recv(8 * MAX_TEXT))
            if report["kind"] == "closed":
                self.sender.stopping.set()
                return
            task_id = _message_id(report["run"])
            if report.get("is_dropped"):  # an execution of its copy keeps its process and output
                self.sender.waiting.append(report)
                continue
            if report["kind"] == "vanished":
                if not self.orders.is_executing(report, task_id):
                    continue  # the process reported the end before it left
                report["kind"] = "failed"
            if report["kind"] != "printed":
                self.orders.track(report, task_id)
            elif task_id not in self.references:
                continue  # a thread of the task printed it while the run ended
            is_latest = self.references.get(task_id, {}).get("attempt") == report["run"]["attempt"]
            if report["kind"] in {"succeeded", "failed"} and is_latest:
                self.references.pop(task_id, None)
            if report["kind"] != "started" or not report["run"].get("is_granted"):  # a claim records the start
                self.sender.add(report)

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
                self._send("vanished", reference, process=process, error=error)


def _current_execution(task_id: str | None) -> _Execution | None:
    """Return the run that this thread executes, unless the id is that of another task which the run calls."""
    execution = _execution.get()
    return execution if execution and _message_id(execution.reference) == task_id else None


def _message_id(reference: Mapping[str, Any]) -> str:
    """Return Celery's id of an execution. Deferred calls and members of a replacement do not have that of their run."""
    return str(reference.get("message", reference["run"]))


def _current_run(reference: Mapping[str, Any]) -> context.CurrentRun:
    return context.CurrentRun(
        id=reference["run"],
        task_id=reference["task"],
        task_name=reference.get("task_name", ""),
        scheduled_for=datetime.fromisoformat(reference["slot"]).astimezone(ZoneInfo(reference.get("timezone", "UTC"))),
        attempt=reference["attempt"],
    )
