"""Follows each execution of a run in the process that executes it, and reports it to the worker's helper process."""

import contextlib
import errno
import inspect
import json
import os
import re
import signal
import socket
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, partial
from typing import Any
from zoneinfo import ZoneInfo

from billiard import pool
from celery.exceptions import Reject, SoftTimeLimitExceeded, WorkerLostError

from punctual import context, exceptions
from punctual.celery.execution import capture, interruptions
from punctual.celery.execution.spawning import Channels
from punctual.celery.shared import canvas, claims, reports
from punctual.celery.shared.reports import HEADER, IS_DEFERRED, OUTPUT_HEADER
from punctual.execution import endings, log_copy, own_handlers
from punctual.execution.output import MAX_LINE_LENGTH, NOTE
from punctual.types import Json

CALLBACKS = frozenset({"punctual.record_success", "punctual.record_failure"})
"""The callbacks with which workers without this package report results."""

MAX_REPEATED_LINES, MAX_REPEATED_CHARACTERS = 20, 400
"""Maximum output to repeat when a run continues, in lines and characters of each line."""

_PIECE = re.compile(rf".{{1,{MAX_LINE_LENGTH}}}\n?|\n")

FULL_SOCKET_INTERVAL = 0.005
"""Seconds between two tries to send to a full socket. Linux waits a second by itself, but macOS raises an error."""

FULL_SOCKET_TIMEOUT = 10.0
"""Seconds after which a report for a full socket is dropped."""

REQUEUE_DELAY = 1.0
"""Seconds until the next attempt of a task that has rejected its message with `requeue`."""


@dataclass(kw_only=True)
class _Execution:
    """A run that this process executes."""

    reference: Json
    started_at: float
    orders: interruptions.Orders
    unfinished: dict[str, str] = field(default_factory=dict)
    """The beginning of a line that is not complete, by stream."""
    current: contextlib.AbstractContextManager[None]
    """Makes `punctual.current_run` return this run."""
    error: Json | None = None
    stored_failure: Json | None = None
    """The error, if the last state that the task has stored in its result backend is FAILURE."""
    printed: deque[tuple[str, str]] = field(default_factory=lambda: deque(maxlen=MAX_REPEATED_LINES))
    """The last lines of output with their streams. They are repeated if the run continues in another process."""
    is_continued: bool = False
    """Whether Celery has sent another message for this run."""
    delay: float = 0.0
    """Seconds until the latest of these messages is due."""
    successor: str | None = None
    """The task in Punctual that keeps the next message of this call, such as a distant retry."""
    is_interrupted: bool = False
    """Whether the task was interrupted because the run is cancelled. This happens once, so that it can clean up."""
    has_timed_out: bool = False
    is_terminated: bool = False
    has_left_out_lines: bool = False
    has_ended: bool = False
    """Threads of the task may still print after its end."""


_execution: ContextVar[_Execution | None] = ContextVar("execution", default=None)
"""The run that this thread executes. Threads that the task starts inherit it.

Message ids do not identify executions, because `self.replace` and `self.retry` keep the id, and the next execution may
start in another thread before the previous one has ended.
"""


class Executions:
    """Receives Celery's signals in the process that executes a task."""

    def __init__(self) -> None:
        self.main_process = 0
        self.is_stalled = False
        """Whether the last report was dropped. Then no report waits, so that tasks continue without a helper."""
        self.capturing_process = 0
        """The process that captures output. A forked process must prepare it again."""

    def open(self, channels: Channels, main_process: int) -> None:
        """Set the channels of the worker, before the first task starts."""
        self.outbox = channels.reports.outbox
        self.orders = interruptions.Orders(channels.orders, main_process)
        self.main_process = main_process

    def started(self, task: Any, **_: Any) -> None:
        """Report the start of a run."""
        reference = task.request.get(HEADER)
        if not isinstance(reference, Mapping):
            return
        reference = {**reference, "message": task.request.id}
        if os.getpid() != self.main_process and signal.getsignal(interruptions.SIGNAL) == signal.SIG_DFL:
            signal.signal(interruptions.SIGNAL, self._cancel)
        if os.getpid() != self.main_process:  # other pools execute several tasks in one process
            interruptions.mark_programs(interruptions.attempt_of(reference))
        if threading.current_thread() is threading.main_thread():
            _watch_stops()
        self._capture_output()
        capture.watch_states(task.backend, _note_state)
        current = context.running(_current_run(reference), last_success=_refuse_last_success)
        execution = _Execution(
            reference=dict(reference), started_at=time.monotonic(), current=current, orders=self.orders
        )
        current.__enter__()
        self.send("started", reference, process=os.getpid())
        for stream, line in task.request.get(OUTPUT_HEADER) or ():
            self._put_text(execution, stream, f"{line}\n")
        _execution.set(execution)
        # last, so that the callbacks still report the result if an earlier step has failed
        for name in ("callbacks", "errbacks"):
            callbacks = getattr(task.request, name, None) or []
            setattr(task.request, name, [each for each in callbacks if each.get("task") not in CALLBACKS] or None)

    def published(self, headers: Json, body: Any = None, **_: Any) -> None:
        """Add the reference to the message of a retry, a replacement, or a member of a replacement.

        Some tracing libraries hide the header, and `self.replace` drops it.
        """
        execution = _execution.get()
        if execution is None or execution.has_ended:
            return
        reference, own_id = execution.reference, message_id(execution.reference)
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

    def keep_error(self, task_id: str, exception: BaseException) -> bool:
        """Keep the error of a task for `ended`. Return False if this thread does not execute that task."""
        if execution := _current_execution(task_id):
            execution.error = reports.error(exception)
        return execution is not None

    def ended(self, task_id: str, task: Any, state: str | None, retval: Any, **_: Any) -> None:
        """Report the result of a run."""
        execution = _current_execution(task_id)
        if execution is None:
            return
        _execution.set(None)  # first, because afterwards no cancellation can interrupt
        execution.has_ended = True
        if os.getpid() != self.main_process:
            interruptions.unmark_programs()
        for stream, line in execution.unfinished.items():
            self._put_text(execution, stream, line)
        execution.current.__exit__(None, None, None)
        if state is None and endings.is_clean_exit(sys.exc_info()[1]):
            state, retval = "SUCCESS", None
        if state is not None:  # otherwise the process is ending, and the main process reports the end
            self._report_end(execution, task, state, retval)

    def _report_end(self, execution: _Execution, task: Any, state: str, retval: Any) -> None:
        skip = exceptions.find_skip(retval) if state == "FAILURE" else None
        has_returned = state == "SUCCESS" or (
            state == "IGNORED" and not (execution.is_continued or execution.successor)
        )
        if (has_returned or skip) and (refusal := self._refuse_result(execution, task, retval)):
            state, retval, skip, execution.is_continued = "FAILURE", refusal, None, False
            execution.error = execution.error if has_returned else None
        is_last = execution.reference.get(canvas.LAST) in {None, message_id(execution.reference)}
        is_continued = execution.is_continued or (state == "SUCCESS" and not is_last)
        if isinstance(retval, Reject):
            is_continued = retval.requeue and task.acks_late
        # with the start, because Punctual may read this report before the one about the start
        duration = time.monotonic() - execution.started_at
        send = partial(
            self.send, reference=execution.reference, duration=duration, has_timed_out=execution.has_timed_out
        )
        if execution.successor and state in {"RETRY", "IGNORED"}:
            send("succeeded", result={"continued_in_task": execution.successor})
        elif is_continued and isinstance(retval, Reject) and claims.is_exclusive(execution.reference):
            # the claim refuses the same message a second time, so the next execution needs a new attempt
            send("failed", error=reports.error(retval), after=REQUEUE_DELAY, is_busy=True)
        elif is_continued:
            seconds = reports.seconds_until(retval.when) if state == "RETRY" else execution.delay
            send("waiting", seconds=seconds, process=os.getpid())
        elif skip:
            send("succeeded", result=reports.result(str(skip)), is_skip=True)
        elif state == "SUCCESS":
            send("succeeded", result=reports.result(retval))
        elif state == "IGNORED" and execution.stored_failure:
            send("failed", error=execution.stored_failure)
        elif state == "IGNORED":
            send("succeeded", result=None)
        else:
            exc, error = exceptions.unwrap(retval), execution.error or reports.error(retval)
            is_busy = isinstance(exc, exceptions.ReceiverBusy)
            send("failed", error=error, after=exceptions.after(exc), is_busy=is_busy)

    def _refuse_result(self, execution: _Execution, task: Any, retval: Any) -> Any:
        """Return the error that replaces the result of a task whose work may be incomplete."""
        if execution.is_interrupted or self.orders.has(interruptions.attempt_of(execution.reference), "cancel"):
            return SoftTimeLimitExceeded()
        if execution.is_terminated:
            return WorkerLostError("The task returned after SIGTERM, so its work may be incomplete.")
        if execution.has_timed_out:
            if not endings.expects_timeout(task):
                return TimeoutError(endings.CAUGHT_TIMEOUT)
            self._put_text(execution, NOTE, f"{endings.USED_TIMEOUT}\n")
        try:
            endings.check_result(retval)
        except TypeError as exc:
            if inspect.iscoroutine(retval):
                retval.close()
            return exc.with_traceback(None)
        return None

    def _capture_output(self) -> None:
        """Capture the output of tasks, in addition to the app's own log. This is prepared once in each process."""
        if self.capturing_process != os.getpid():
            self.capturing_process = os.getpid()
            capture.install(self.printed)

    def printed(self, stream: str, text: str) -> None:
        """Report output of the run that called this."""
        execution = _execution.get()
        if execution and not execution.has_ended:
            if text == log_copy.LEFT_OUT:
                if execution.has_left_out_lines:
                    return
                execution.has_left_out_lines = True
            text = reports.without_key(execution.unfinished.pop(stream, "") + text)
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
            interruption = self.send("printed", execution.reference, **fields) or interruption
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
                interruptions.kill_programs(attempt, os.getpid())
            raise SoftTimeLimitExceeded

    def send(self, kind: str, reference: Mapping[str, Any], **fields: Any) -> SoftTimeLimitExceeded | None:
        """Hand a report to the helper process. The kernel delivers it even if this process dies right afterwards.

        A time limit can interrupt this call, but the report must be sent. Then return the exception.
        """
        content = {"kind": kind, "run": reference, "at": time.monotonic(), **fields}
        # without escapes, which would need up to 12 bytes for a character
        report = json.dumps(content, ensure_ascii=False).encode(errors="surrogatepass")
        interruption, end = None, time.monotonic() + FULL_SOCKET_TIMEOUT
        while True:
            try:
                while not (is_sent := self._try_sending(report)) and not self.is_stalled and time.monotonic() < end:
                    time.sleep(FULL_SOCKET_INTERVAL)
                self.is_stalled = not is_sent
            except SoftTimeLimitExceeded as exc:
                interruption = exc
            else:
                return interruption

    def _try_sending(self, report: bytes) -> bool:
        """Return False if the socket is full. Drop the report after another error, which must not reach the task."""
        try:
            self.outbox.send(report, socket.MSG_DONTWAIT if self.is_stalled else 0)
        except OSError as exc:
            if exc.errno is None:  # from a signal handler of the task, such as its own TimeoutError
                raise
            return exc.errno not in {errno.ENOBUFS, errno.EAGAIN}
        return True


@cache
def _watch_stops() -> None:
    """Note the soft time limit and SIGTERM, because a task may catch or handle them."""
    numbers = {pool.SIG_SOFT_TIMEOUT, signal.SIGTERM}
    own_handlers.watch(numbers, _note_stop)
    for number in numbers:
        if callable(handler := signal.getsignal(number)):
            signal.signal(number, handler)


def _note_stop(handler: object, number: int, frame: Any) -> None:
    if getattr(handler, "__module__", None) == "celery.apps.worker":  # a solo worker lets its task finish
        return
    # Celery's tracer has a state once the function has ended, and the signal then interrupts only a hook
    states = [
        each.f_locals.get("state") for each, _ in traceback.walk_stack(frame) if each.f_code.co_name == "trace_task"
    ]
    if (execution := _execution.get()) and not any(states[-1:]):
        execution.has_timed_out |= number == pool.SIG_SOFT_TIMEOUT
        execution.is_terminated |= number == signal.SIGTERM


def _note_state(task_id: str, state: str, result: Any) -> None:
    if execution := _current_execution(task_id):
        execution.stored_failure = reports.stored_error(result) if state == "FAILURE" else None


def may_hand_over(task_id: str) -> bool:
    """Return whether the next message of this thread's run may become a new task.

    Only a deferred call continues like that, because the overlap policy of a schedule must see the run that waits.
    """
    execution = _current_execution(task_id)
    if execution is None or not execution.reference.get(IS_DEFERRED) or canvas.LAST in execution.reference:
        return False
    is_cancelled = execution.orders.has(interruptions.attempt_of(execution.reference), "cancel")
    return not (execution.is_interrupted or is_cancelled)


def hand_over(task_id: str, successor: str) -> None:
    """Note that the task `successor` keeps the next message of this thread's run."""
    if execution := _current_execution(task_id):
        execution.successor = successor


def _current_execution(task_id: str | None) -> _Execution | None:
    """Return the run that this thread executes, unless the id is that of another task which the run calls."""
    execution = _execution.get()
    return execution if execution and message_id(execution.reference) == task_id else None


def message_id(reference: Mapping[str, Any]) -> str:
    """Return Celery's id of an execution. Deferred calls and members of a replacement do not have that of their run."""
    return str(reference.get("message", reference["run"]))


def _refuse_last_success(_run: context.CurrentRun) -> None:
    raise exceptions.PermanentFailure(
        "A connected app cannot read last_success. Run this function in Punctual's workers, or with --call."
    )


def _current_run(reference: Mapping[str, Any]) -> context.CurrentRun:
    zone = ZoneInfo(reference.get("timezone", "UTC"))
    return context.CurrentRun(
        id=reference["run"],
        task_id=reference["task"],
        task_name=reference.get("task_name", ""),
        scheduled_for=datetime.fromisoformat(reference["slot"]).astimezone(zone),
        planned_for=datetime.fromisoformat(reference.get("planned_for", reference["slot"])).astimezone(zone),
        attempt=reference["attempt"],
        caused_by=context.decode_cause(reference.get("caused_by")),
    )
