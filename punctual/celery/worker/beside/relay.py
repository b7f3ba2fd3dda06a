"""The work of the helper process: it reads the reports of all processes of a worker, and passes them to Punctual."""

import json
import logging
import os
import select
import threading
import time
from collections.abc import Mapping
from typing import Any

from celery import Celery

from punctual.celery.execution import interruptions
from punctual.celery.execution.spawning import Channels
from punctual.celery.shared import beat_calls, claims
from punctual.celery.shared.caller import Caller
from punctual.celery.shared.reports import IS_DEFERRED, MAX_TEXT
from punctual.celery.worker.beside.cancelled_runs import CancelledRuns
from punctual.celery.worker.beside.claimer import ANSWER_TIMEOUT, Claimer
from punctual.celery.worker.beside.sender import Sender
from punctual.celery.worker.beside.worker_state import Key, WorkerState, key_of
from punctual.types import Json

POLL_INTERVAL = 0.2

MAX_WAITING = 2_000
"""More reports than the socket can hold."""

FLUSH_TIMEOUT = 5.0
"""Seconds that a stopping worker has to send its last reports."""

STOP_TIMEOUT = ANSWER_TIMEOUT + FLUSH_TIMEOUT + 1

log = logging.getLogger(__name__)


class Relay:
    """Follows the executions of a worker. The sender, the claimer and the caller are its further threads."""

    def __init__(self, app: Celery, worker: str, channels: Channels, main_process: int, state: Json | None) -> None:
        self.channels = channels
        self.state = WorkerState(state, main_process)
        self.orders = interruptions.Orders(channels.orders, main_process)
        self.cancelled_runs = CancelledRuns(channels)
        self.sender = Sender(app, worker, self.cancel, self.state)
        self.claimer = Claimer(app, worker, self.state.queues_with_room, channels)
        self.caller = Caller(app, worker, lambda: self.state.latest["lasting_queues"])
        self.listed: list[Key] = []
        """The held messages of a state whose end has not arrived yet."""
        self.is_closed = False
        self.has_new_answer = False

    def run(self) -> None:
        """Work until the worker stops or dies."""
        sending = threading.Thread(target=self.sender.run, name="punctual-sender", daemon=True)
        claiming = threading.Thread(target=self.claimer.run, name="punctual-claimer", daemon=True)
        beat_calls.observe()
        for thread in (sending, claiming, self.caller):
            thread.start()
        self.channels.has_helper[0] = 1
        while not self.is_closed and os.getppid() == self.state.main_process:
            self._read(POLL_INTERVAL)
            if self.has_new_answer:
                self._report_vanished()
        end = time.monotonic() + ANSWER_TIMEOUT
        self.claimer.stopping.set()
        self.caller.stopping.set()
        for thread in (claiming, self.caller):
            thread.join(max(0, end - time.monotonic()))
        self.finish()
        sending.join(FLUSH_TIMEOUT)

    def finish(self) -> None:
        """Read the last reports, and fail the runs that a cold shutdown has interrupted."""
        self._read_waiting()
        if self.is_closed:  # the pool processes of a killed worker may continue
            self._report_interrupted()
        self.sender.stopping.set()

    def _read_waiting(self) -> None:
        for _ in range(MAX_WAITING):  # a task may print for ever
            if not self._read(0):
                return

    def _read(self, timeout: float) -> bool:
        """Handle the next report. Return False if none has arrived."""
        if not select.select([self.channels.reports.inbox], [], [], timeout)[0]:
            return False
        report = json.loads(self.channels.reports.inbox.recv(8 * MAX_TEXT))
        try:
            self._handle(report)
        except (LookupError, TypeError, ValueError) as exc:
            log.warning("ignoring a message whose header `punctual` is not valid: %r", exc)
        return True

    def _handle(self, report: Json) -> None:
        match report["kind"]:
            case "received":
                self.state.remember(report["run"])
            case "marked":
                self.sender.markers.update(report["markers"])
            case "holds":
                self.listed += [Key(*key) for key in report["keys"]]
            case "state":
                self.state.held, self.listed = set(self.listed), []
                self.state.latest = report["state"]
            case "aborted":
                self._report_aborted(report)
            case "closed":
                self.is_closed = True
            case _:
                self._forward(report)

    def _report_aborted(self, report: Json) -> None:
        """Report a task whose process was killed, if its message is that of a run."""
        found = [each for key, each in reversed(self.state.references.items()) if key.message == report["message"]]
        if found:
            executing = [each for each in found if self.orders.process_of(each, report["message"])]
            reference = (executing or found)[0]
            # Celery has stored the failure and called the errbacks, so a deferred call is over even with `acks_late`
            is_final = report["error"]["type"] == "WorkerLostError" and bool(reference.get(IS_DEFERRED))
            self._forward(report | {"kind": "failed", "run": reference, "is_final": is_final})

    def _forward(self, report: Json) -> None:
        """Follow the execution that a report is about, and pass the report to the sender."""
        kind, key = report["kind"], key_of(report["run"])
        if report.get("is_dropped"):  # an execution of its copy keeps its process and output
            self.sender.waiting.append(report)
            return
        if kind == "started":
            self.claimer.granted.pop(report["run"].get(claims.CLAIM), None)
            self.state.held.add(key)
        if kind != "printed":
            self.orders.track(report, key.message)
        elif key not in self.state.references:
            return  # a thread of the task printed it while the run ended
        if kind != "started" or not report["run"].get("is_granted"):  # a claim records the start
            self.sender.add(report)
        # only now, so that the end of a run precedes its absence in a heartbeat
        if kind in {"succeeded", "failed"}:
            self.state.references.pop(key, None)
        if kind == "waiting" and self.orders.process_of(report["run"], key.message) is None:
            self.state.held.discard(key)  # a heartbeat would shorten the lease of the waiting run

    def _report_interrupted(self) -> None:
        """Fail the executing runs, and the claimed runs that have not started."""
        executing = [self.state.references.get(Key(task_id, *attempt)) for attempt, task_id in self.orders.executions]
        for reference in [*filter(None, executing), *self.claimer.granted.values()]:
            self._report_lost(reference, "The worker was stopped during this run.")

    def _report_vanished(self) -> None:
        """Report dead processes with `reject_on_worker_lost`. Celery requeues their messages without a signal."""
        self.has_new_answer = False
        dead = list(self.orders.dead_processes())
        if dead:  # a process may have reported its end before it left
            self._read_waiting()
        for attempt, task_id, process in dead:
            reference = self.state.references.get(Key(task_id, *attempt))
            if reference and reference.get("is_requeued") and self.orders.process_of(reference, task_id) == process:
                self._report_lost(reference, "The process of this run has ended.")

    def _report_lost(self, reference: Json, message: str) -> None:
        error = {"type": "WorkerLostError", "message": message, "traceback": None}
        self._forward({"kind": "failed", "run": reference, "at": time.monotonic(), "error": error})

    def cancel(self, answer: Mapping[str, Any]) -> None:
        """Stop the runs that an answer of Punctual names. The sender's thread calls this."""
        self.cancelled_runs.add(answer["drop"])
        self.orders.send({(run, number): verdict for run, number, verdict in answer["stop"]})
        self.has_new_answer = True
