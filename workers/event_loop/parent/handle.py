"""One event loop process as its worker sees it: its commands, its claimed runs, and its end."""

import contextlib
import logging
import math
import os
import queue
import signal
import socket
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

import billiard

from app import db
from app.enums import Reason
from app.messages import RunReference
from app.runs import attempts
from app.runs.attempts import Failure, Verdict
from workers import cancellation, programs
from workers.attempt import lost_processes
from workers.event_loop import resources, wire
from workers.event_loop.groups import Group
from workers.programs import tracking

BLOCKED_AFTER = 1.0
"""Seconds after which a blocked event loop is reported, with the stack of the run that blocks it."""

KILL_AFTER = 10.0
"""Seconds after which the process of a blocked event loop is killed. The run that blocks the loop fails, and the other
runs are requeued."""

MAX_VERDICTS = 40
"""Heartbeats that may demand the end of a run before its process is killed. They are counted instead of seconds,
because each proves that PostgreSQL was available for the record."""

EXIT_TIMEOUT = 1.0
"""Seconds after which a retired process is killed."""

Main = Callable[..., None]
"""The function that an event loop process executes: `workers.event_loop.process.main`."""

Callback = Callable[["LoopProcess"], None]

log = logging.getLogger(__name__)


class LoopProcess:
    """One event loop process, as its worker sees it."""

    def __init__(self, kind: wire.Kind, name: str, worker: str, main: Main) -> None:
        self.kind = kind
        self.name = name
        self.worker = worker
        self.started = time.monotonic()
        self.stop_delay = programs.GRACE + 0.5 if kind == wire.Kind.COMMANDS else 0.0
        """Seconds for which its runs may outlive the process, so that their next attempts must wait."""
        self.page = wire.Page()
        self.submitted = self.settled = 0
        """The number of commands that have named runs or lines, and of those for which no claim is left to make."""
        self.claim_id: UUID | None = None
        """The claim that the process has begun, until it reports its runs. None of them starts before that."""
        self.doubtful: list[UUID] = []
        """Its claims that got no answer, and that it is still undoing."""
        self.groups: dict[int, Group] = {}
        """The groups with runs that have not ended, by number. Only the thread that reads reports changes them."""
        self.has_read_all = threading.Event()
        self.lock = threading.Lock()
        self.has_ended = False
        """Whether the process has ended and accepts no further messages. Guarded by `lock`."""
        self.is_damaged = False
        """Whether a target was interrupted or abandoned in it, so that it should be spent."""
        self.is_spent = False
        """Whether it takes no new runs, and ends after its last one: see `workers.cancellation`."""
        self.is_stuck = False
        self.is_collected = False
        """Whether the system has released the id of the process."""
        self.kill_at = math.inf
        self.is_settled = False
        """Whether the runs of the dead process are settled, so that another process can replace it."""
        self.watched_at = self.used_at = self.started
        self.blocked_for = 0.0
        self.blocking_run: UUID | None = None
        self.commands: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self.connection, child_end = socket.socketpair()
        self.process = billiard.Process(
            target=main, args=(child_end, self.connection, self.page, worker, kind, name), daemon=True
        )
        with child_end, contextlib.ExitStack() as on_error:
            on_error.callback(self.connection.close)
            self.process.start()
            on_error.pop_all()

    def listen(self, on_group: Callable[[Group], object], on_damage: Callback, on_end: Callback) -> None:
        """Start a thread that writes to the process and a thread that reads from it.

        The reading thread calls `on_group` at the start and at the end of each group.
        """
        self.on_group, self.on_damage, self.on_end = on_group, on_damage, on_end
        writer = threading.Thread(target=self._write, name=f"{self.name} commands", daemon=True)
        reader = threading.Thread(target=self._read, name=f"{self.name} reports", daemon=True)
        try:
            writer.start()
            reader.start()
        except RuntimeError:  # the system has no thread left
            self._signal(signal.SIGKILL)
            self.connection.close()
            self.commands.put(b"")
            self.process.join()
            raise

    def submit(self, **content: Any) -> bool:
        """Send a message or lines to the process. Return False if it has ended."""
        with self.lock:
            if self.has_ended:
                return False
            self.submitted += 1
            self.command(submitted=self.submitted, **content)
        return True

    @property
    def is_usable(self) -> bool:
        return not (self.is_spent or self.has_ended)

    @property
    def is_busy(self) -> bool:
        # in this order, because a group is reported before the command that caused it is settled
        return self.submitted > self.settled or bool(self.groups or self.doubtful)

    @property
    def has_work(self) -> bool:
        """Whether it is busy with more than runs that only wait."""
        is_working = any(not resources.only_waits(group.target) for group in tuple(self.groups.values()))
        return self.submitted > self.settled or is_working or bool(self.doubtful)

    @property
    def count(self) -> int:
        """The number of runs that it executes."""
        return sum(len(group.unfinished) for group in tuple(self.groups.values()))

    def retire(self, idle_for: float) -> None:
        """End the process if it has had no message for so many seconds. It may first send its traces."""
        with self.lock:  # the main thread may be submitting a message
            if self.is_busy or self.has_ended or time.monotonic() < self.used_at + idle_for:
                return
            self.has_ended = True
        self.kill_at = time.monotonic() + EXIT_TIMEOUT
        with contextlib.suppress(OSError):
            self.connection.shutdown(socket.SHUT_WR)

    def interrupt(self, verdicts: Mapping[RunReference, Verdict]) -> None:
        """Ask the process to stop its runs with these verdicts. Kill it if it does not record their end."""
        reasons = {}
        for number, group in tuple(self.groups.items()):
            for position, reference in group.references().items():
                if reason := cancellation.REASONS.get(verdicts.get(reference, Verdict.KEEP)):
                    reasons[number, position] = reason
                    group.verdicts[position] += 1
                    self.is_stuck |= group.verdicts[position] > MAX_VERDICTS
        if reasons and self.is_stuck:
            log.error("killing %s: it does not stop its runs, or does not record them", self.name)
            self.kill()
        elif reasons:
            self.command(interrupt=[[*key, reason] for key, reason in reasons.items()])

    def references(self, min_age: float = -math.inf) -> list[RunReference]:
        """Return the runs that the process executes, and has claimed at least so many seconds ago."""
        claimed_before = time.monotonic() - min_age
        groups = [group for group in tuple(self.groups.values()) if group.claimed_at < claimed_before]
        return [reference for group in groups for reference in group.references().values()]

    def drain(self) -> None:
        """Make the process stop claiming runs."""
        self.command(stop=True)

    def watch(self) -> None:
        """Report a blocked event loop, and kill its process if the loop stays blocked."""
        now = time.monotonic()
        if now > self.kill_at:
            self._signal(signal.SIGKILL)
        # if the whole machine was paused, no run blocked the loop, so each check counts at most BLOCKED_AFTER seconds
        elapsed, self.watched_at = min(now - self.watched_at, BLOCKED_AFTER), now
        # not only with groups, because a run may block the loop after its end, and then no further run is claimed
        if self.page.age() < BLOCKED_AFTER or not self.is_busy or self.has_ended:
            self.blocked_for = 0.0
            return
        run = self.page.run
        if not self.blocked_for:
            log.warning("run %s has blocked the event loop for %.1f s; its stack follows", run, self.page.age())
            self._signal(signal.SIGUSR1)
        self.blocked_for += elapsed
        if self.blocked_for > KILL_AFTER:
            log.error("killing %s: run %s has blocked its event loop for %.0f s", self.name, run, self.page.age())
            self.blocking_run = run
            self.kill()

    def kill(self) -> None:
        """Kill the process and the programs of its runs. Commands get a grace period from their reaper."""
        if self.kind == wire.Kind.COMMANDS:
            self._signal(signal.SIGKILL)
        elif not self.is_collected:
            tracking.kill_process(self.process.pid, self.references())
        with contextlib.suppress(OSError):  # a program that a target started may keep the other end open
            self.connection.shutdown(socket.SHUT_RDWR)

    def _signal(self, number: signal.Signals) -> None:
        if not self.is_collected:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.process.pid, number)

    def command(self, **content: Any) -> None:
        self.commands.put(wire.encode(content))

    def _write(self) -> None:
        """Send commands from a thread, because a hanging process reads nothing."""
        with contextlib.suppress(OSError):
            while True:
                self.connection.sendall(self.commands.get())

    def _read(self) -> None:
        for report in wire.frames(self.connection):
            self._handle(report)
        self.has_read_all.set()
        self.commands.put(b"")  # lets `_write` notice the closed connection
        self.process.join()
        self.is_collected = True
        with self.lock:
            self.has_ended = True
        if self.is_damaged or self.groups:
            tracking.kill_programs(self.process.pid, self.references())
        self.on_end(self)

    def _handle(self, report: dict[str, Any]) -> None:
        self.used_at = time.monotonic()
        for number, content in report.get("groups", ()):
            self.groups[number] = Group(content)
            self.on_group(self.groups[number])
        if "claim_id" in report:
            self.claim_id = report["claim_id"] and UUID(report["claim_id"])
        if "doubtful" in report:
            self.doubtful = [UUID(each) for each in report["doubtful"]]
        self.settled = report.get("settled", self.settled)
        for number, error in report.get("failed", ()):
            self.groups[number].error = error
        for number, position in report.get("ended", ()):
            group = self.groups[number]
            group.unfinished.remove(position)
            if not group.unfinished:
                self._end_group(number)
        if "is_damaged" in report:
            self.is_damaged = True
            self.on_damage(self)

    def _end_group(self, number: int) -> None:
        group = self.groups.pop(number)
        group.seconds = time.monotonic() - group.claimed_at
        self.on_group(group)

    def forget_runs(self) -> None:
        """End the groups of the dead process."""
        self.claim_id, self.doubtful = None, []
        for number, group in tuple(self.groups.items()):
            group.error = attempts.LOST_ERROR["type"]
            self._end_group(number)

    def requeue(self) -> int:
        """Requeue the runs of the killed process. Return how many had started."""
        self.has_read_all.wait(EXIT_TIMEOUT)  # its last report may name further runs
        for claim_id in filter(None, [self.claim_id, *self.doubtful]):
            attempts.requeue_unstarted(claim_id)
        if not (references := self.references()):
            return 0
        with db.lookups() as session:
            return attempts.requeue(session, references, self.worker, delay=self.stop_delay)

    def settle(self) -> None:
        """Fail the runs that may have caused the death of the process, and requeue the others."""
        culprit = self.page.run
        error = lost_processes.error(self.process.exitcode)
        if culprit is not None and culprit == self.blocking_run:
            error = BLOCKING_ERROR
        suspects = [
            Failure(
                reference=reference,
                reason=Reason.LOST,
                error=error,
                retry_after=self.stop_delay,
                is_own_fault=reference.run == self.blocking_run,
            )
            for reference in self._suspects(culprit)
        ]
        attempts.finish(suspects)
        log.warning("%s ended; %d runs are lost, %d are requeued", self.name, len(suspects), self.requeue())

    def _suspects(self, culprit: UUID | None) -> list[RunReference]:
        """Return the run whose code the loop was executing, or else all. No run is the cause of a stuck process."""
        claimed = [] if self.is_stuck else self.references()
        return [reference for reference in claimed if culprit in {None, reference.run}]


BLOCKING_ERROR = {
    "type": "EventLoopBlocked",
    "message": f"It blocked the event loop for {KILL_AFTER:g} s. Use await for everything that waits,"
    " or a normal function.",
    "traceback": None,
}
