"""The event loop process: claim runs, execute their coroutines concurrently, record the outcomes.

The loop's thread executes targets. Other threads write claims, outcomes and the overflow to PostgreSQL.
Each statement handles all runs that have gathered since the previous one.
"""

import asyncio
import contextlib
import faulthandler
import gc
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import groupby
from typing import Any
from uuid import uuid4

from app import db, machine
from app.broker.celery_app import celery_app
from app.db import relay
from app.dispatch import sweep
from app.enums import Reason
from app.messages import PRELOAD_WINDOW, Batch
from app.runs import attempts
from app.runs.attempts import preloads
from app.telemetry import metrics, tracing
from workers.attempt import child_processes, outcomes, output
from workers.attempt.outcomes import EndedAttempt
from workers.attempt.writer import Writer
from workers.celery_internals import task_stack
from workers.event_loop import own_logs, resources, threads, wire
from workers.event_loop.places import Places
from workers.event_loop.runs import QUICK_RUN, Execution, task_factory

HEARTBEAT_INTERVAL = 0.25
"""Seconds between two signs of life of the loop."""

RECORD_INTERVAL = 0.05
"""Seconds between two statements that record outcomes. If the process is killed, the runs that ended meanwhile are
executed again, which is a recorded attempt."""

PRELOAD_EXPIRY = 2 * PRELOAD_WINDOW.total_seconds()
"""Seconds for which a due preloaded slot waits for a place. The beats need some time to fire the rest of a burst."""

HOLD_INTERVAL = 0.2
"""Seconds between two readings of PostgreSQL's clock while preloaded slots arrive."""

GC_THRESHOLD = 50_000
"""Python's garbage collector runs after this many new objects. With the default of 700, it would scan the objects of
waiting runs again and again."""

SWITCH_INTERVAL = 0.0005
"""Seconds after which a thread that executes Python code lets another one continue. libcurl releases Python's lock in
each call, and with the default of 5 ms, the loop would often wait for the threads that write."""


class EventLoop:
    """Everything that happens on the loop's own thread."""

    def __init__(
        self, connection: socket.socket, page: wire.Page, worker: str, kind: wire.Kind = wire.Kind.ASYNC
    ) -> None:
        limit = resources.places(kind)
        self.connection = connection
        self.page = page
        self.worker = worker
        self.parent = os.getppid()
        self.loop = asyncio.new_event_loop()
        self.loop.set_task_factory(task_factory(page))
        # asyncio's own executor has few threads, so runs that use `asyncio.to_thread` would wait for each other
        self.loop.set_default_executor(threads.Executor(limit))
        self.max_commands: int | None = None
        self.places = Places[Execution](
            limit,
            room=lambda name, starts: resources.room(name, starts, self.max_commands),
            priority=lambda each: each.message.priority,
        )
        self.running: dict[tuple[int, int], Execution] = {}
        self.is_stopping = False
        self.is_damaged = False
        self.is_claiming = False
        """Whether a claim is in flight. Further runs are claimed together after it."""
        self.reporting = threading.Lock()
        self.overflow = Writer("overflow", self._overflow, self._discard)
        self.arrivals = Writer("arrivals", self._hold, self._discard, HOLD_INTERVAL)
        self.claims = Writer("claims", self._claim, self._drop)
        self.records = Writer("records", self._record, self._forget, RECORD_INTERVAL)

    def run(self) -> None:
        """Execute runs until this process is killed, or its worker ends."""
        for thread in (
            self.claims,
            self.records,
            self.overflow,
            self.arrivals,
            threading.Thread(target=self._read, name="commands", daemon=True),
        ):
            thread.start()
        self._heartbeat()
        while True:
            with contextlib.suppress(SystemExit, KeyboardInterrupt):  # raised by a callback that a target scheduled
                self.loop.run_forever()

    def _read(self) -> None:
        """Hand the main process's commands to the loop. End this process when the commands end."""
        for command in wire.frames(self.connection):
            self.loop.call_soon_threadsafe(self._handle_command, command)
        try:
            tracing.stop()
        finally:
            os._exit(0)

    def _report(self, **content: Any) -> None:
        # all writers report, and their frames must not mix
        with self.reporting, contextlib.suppress(OSError):  # the main process is gone, and `_read` ends this one
            self.connection.sendall(wire.encode(content))

    def _heartbeat(self) -> None:
        if os.getppid() != self.parent:  # another fork may keep the socket open
            os._exit(0)
        self.page.beat()
        now = time.monotonic()
        if expired := self.places.expire(now):
            self._report(dropped=[each.key for each in expired])
        self.places.forget_unused(now)
        self._schedule_claim()  # a host may have become slow, or memory free
        self.loop.call_later(HEARTBEAT_INTERVAL, self._heartbeat)

    def _handle_command(self, command: dict[str, Any]) -> None:
        self.max_commands = command.get("max_commands", self.max_commands)
        self.is_stopping |= "stop" in command
        now = time.monotonic()
        if "runs" in command:
            for position, message in enumerate(Batch.decode(command["runs"]).messages):
                key = command["delivery"], position
                execution = Execution(key, message, resources.name(message), self._finish, self._report_damage)
                if message.reference.preload:
                    execution.prepare()
                    self.arrivals.put([execution])
                else:
                    self.places.add(execution, execution.resource, now)
            self._schedule_claim()
        for number, position, reason in command.get("interrupt", ()):
            if each := self.running.get((number, position)):
                each.interrupt(Reason(reason))
        if wanted := self.places.wanted(command.get("offer", {}), now):
            self._report(wanted=wanted)

    def _hold(self, items: Sequence[Execution]) -> None:
        """Keep preloaded slots until they are due by PostgreSQL's clock. Called on the thread of `arrivals`."""
        # this machine's clock is read second, so that the claim is never too early
        now, monotonic = db.retry_while_unavailable(preloads.warm_up), time.monotonic()
        for slot, group in groupby(items, lambda each: each.message.reference.slot):
            due = monotonic + (slot - now).total_seconds()
            self.loop.call_soon_threadsafe(self.loop.call_at, due, self._admit, list(group), due)

    def _admit(self, items: Sequence[Execution], due: float) -> None:
        for each in items:
            self.places.add_preloaded(each, each.resource, due + PRELOAD_EXPIRY)
        self._schedule_claim()

    def _report_damage(self) -> None:
        """Ask the worker to replace this process. It then gets no new runs, and is ended after its last one."""
        if not self.is_damaged:
            self.is_damaged = True
            self._report(is_damaged=True)

    def _schedule_claim(self) -> None:
        if self.places.awaited and not self.is_claiming and not self.is_stopping:
            self.is_claiming = True
            # so that runs which end in the same step of the loop free their places
            self.loop.call_soon(self._claim_next)

    def _claim_next(self) -> None:
        """Claim the waiting runs that get a place. The overflow of slow hosts waits in PostgreSQL instead."""
        chosen, others = self.places.assign(time.monotonic())
        self.is_claiming = bool(chosen)
        if chosen:
            self.claims.put(chosen)
        if others:
            self.overflow.put(others)

    def _overflow(self, items: Sequence[Execution]) -> None:
        """Called on the thread of `overflow`."""
        resources_by_run = {each.message.reference: each.resource for each in items}
        db.retry_while_unavailable(partial(sweep.add_overflow, resources_by_run))
        self._report(dropped=[each.key for each in items], has_overflow=True)

    def _claim(self, items: Sequence[Execution]) -> None:
        """Claim runs, then start the claimed ones. Called on the thread of `claims`."""
        # a run can be here twice, also with an earlier attempt or version, or as a preloaded slot
        newest = {each.message.id: each for each in sorted(items, key=_precedence)}
        references = [each.message.reference for each in newest.values()]
        claim = db.retry_while_unavailable(partial(attempts.claim, references, self.worker, uuid4()))
        claimed = [each for run, each in newest.items() if run in claim.runs]
        dropped = set(items).difference(claimed)
        self._report(claimed=[each.key for each in claimed], dropped=[each.key for each in dropped])
        self.loop.call_soon_threadsafe(self._start, claimed, claim)
        self.loop.call_soon_threadsafe(self._end_claim, dropped)

    def _discard(self, each: Execution) -> None:
        """Forget a run that has no place. The sweep takes it later."""
        self._report(dropped=[each.key])

    def _drop(self, each: Execution) -> None:
        """Forget a run that cannot be claimed, and free its place."""
        self._discard(each)
        self.loop.call_soon_threadsafe(self._end_claim, [each])

    def _forget(self, each: Execution) -> None:
        """Forget a run whose outcome cannot be recorded, so that it counts as lost."""
        self._report(ended=[each.key])

    def _start(self, items: Sequence[Execution], claim: attempts.Claim) -> None:
        started, started_at = time.monotonic(), claim.now()
        for each in items:
            each.started, each.started_at = started, started_at
            self.running[each.key] = each
            each.start(self.worker, self.page)
        self.loop.call_later(QUICK_RUN, self._watch_timeouts, [each.key for each in items])

    def _watch_timeouts(self, keys: Iterable[tuple[int, int]]) -> None:
        for key in keys:
            if each := self.running.get(key):
                each.watch_timeout()

    def _end_claim(self, dropped: Iterable[Execution]) -> None:
        for each in dropped:
            self.places.withdraw(each, each.resource)
        self.is_claiming = False
        self._schedule_claim()

    def _finish(self, each: Execution) -> None:
        self.page.beat()
        del self.running[each.key]
        self.places.release(each, each.resource, time.monotonic())
        if each.outcome.had_no_room:
            resources.note_shortage(each.resource, len(self.places.resources[each.resource].running))
        self.records.put([each])
        self._schedule_claim()

    def _record(self, items: Sequence[Execution]) -> None:
        """Record outcomes. Called on the thread of `records`."""
        ended = [EndedAttempt(each.message, each.started_at, each.finished_at, each.outcome) for each in items]
        with self.page.recording():
            db.retry_while_unavailable(partial(outcomes.record, ended, self.worker))
        self._report(
            ended=[each.key for each in items],
            failed=[[each.key[0], each.outcome.error["type"]] for each in items if each.outcome.error],
        )


def _precedence(each: Execution) -> tuple[int, int]:
    reference = each.message.reference
    return (0, 0) if reference.preload else (reference.attempt, reference.version or 0)


def main(
    connection: socket.socket, other_end: socket.socket, page: wire.Page, worker: str, kind: wire.Kind, name: str
) -> None:
    """Run an event loop process. Called in the new process after the fork."""
    other_end.close()
    for number in (signal.SIGTERM, signal.SIGINT):
        # The main process decides when this one ends. With SIG_IGN, programs that targets start would ignore the
        # signals too.
        signal.signal(number, lambda *_: None)
    machine.allow_many_files()
    faulthandler.register(signal.SIGUSR1, file=sys.stderr, all_threads=False)
    gc.set_threshold(GC_THRESHOLD)
    sys.setswitchinterval(SWITCH_INTERVAL)
    db.limit_connections(lookups=2 if kind == wire.Kind.ASYNC else 1)
    if kind == wire.Kind.THREADS:  # spent ones can be many
        relay.use_parent()
    metrics.reuse_name(name)
    tracing.start("worker")
    output.install(is_pool_process=False)
    task_stack.use_contexts(celery_app.tasks.values())
    own_logs.install()
    child_processes.allow()
    os.register_at_fork(after_in_child=partial(_close, connection))
    EventLoop(connection, page, worker, kind).run()


def _close(connection: socket.socket) -> None:
    """Close the socket in a fork of a target, because the worker would not notice the end of this process."""
    if connection.fileno() >= 0:
        os.close(connection.detach())  # `close` would wait for the reading thread, which does not exist in a fork
