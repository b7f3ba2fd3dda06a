"""A worker without processes: the real sweep, claims, execution and recording, and the real calls of apps.

It has no event loops, so `async def` targets execute as they do in a pool process.
"""

from collections import deque
from contextlib import contextmanager, suppress
from datetime import timedelta
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock
from uuid import uuid4

from celery.exceptions import Ignore

from app import clock, messages
from app.broker.celery_app import celery_app, queue
from app.enums import NodeKind
from app.monitoring import nodes
from app.runs import attempts
from support.system.broker import PUNCTUAL
from support.system.clock import Timer
from workers.apps import app_reports
from workers.node import announcements, sweeper
from workers.pool import execution
from workers.targets import canary, debug, http, notifications

TARGETS = (debug.echo, debug.fail, http.request)

SYSTEM_TARGETS = (canary.canary, notifications.channel, notifications.email, notifications.webhook)

CALLS = {call.name: call for call in (app_reports.report, app_reports.record_success, app_reports.record_failure)}


class _Busy(NamedTuple):
    """A process whose target has been called, but has not returned yet."""

    execution: execution.Execution
    until: float


class Worker:
    """Set `is_silent` to freeze it, and `durations` to let runs take time."""

    def __init__(self, broker, name, queues=(messages.DEFAULT_QUEUE, messages.CALLS_QUEUE), processes=4):
        self.broker = broker
        self.name = name
        self.queues = queues
        self.processes = processes
        self.is_silent = False
        """Whether it does nothing at all. It keeps its runs, and continues with them afterwards."""
        self.durations = {}
        """Seconds for which a message occupies a process, by target. Others take no time."""
        self.busy = []
        consumer = SimpleNamespace(hostname=name, initial_prefetch_count=processes)
        self.sweeper = sweeper.Sweeper(consumer)
        self.swept = deque()
        self.started_at = clock.monotonic()
        self.status_timer = Timer(1)
        self.targets_timer = Timer(announcements.TARGETS_INTERVAL)
        self.sweep_timer = Timer(sweeper.BUSY_INTERVAL)

    def kill(self):
        """Fall silent and forget all runs. Clearing `is_silent` then starts it again."""
        self.is_silent = True
        self.busy.clear()
        self.swept.clear()

    def stop(self):
        """Leave the cluster, as an idle worker does after SIGTERM."""
        assert not self.busy
        self.kill()
        announcements.leave(self.name)

    def close(self):
        self.sweeper.reader.close()
        self.sweeper.writer.close()

    def answers_claims(self):
        return not self.is_silent and messages.CALLS_QUEUE in self.queues and self.broker.is_reachable(PUNCTUAL)

    def step(self):
        """Do all due work. Return whether a message was received."""
        if self.is_silent:
            return False
        self.announce()
        self.finish()
        self.renew()
        has_received = False
        while self.receive():
            has_received = True
        if self.sweep_timer.take_turn():
            self.sweep()
        while self.receive():
            has_received = True
        return has_received

    def announce(self):
        if self.targets_timer.take_turn():
            announcements.announce_targets(TARGETS)
        if self.status_timer.take_turn():
            details = {
                "queues": sorted(self.queues),
                "processes": self.processes,
                "running": len(self.busy),
                "system": sorted(target.name for target in SYSTEM_TARGETS),
            }
            uptime = timedelta(seconds=clock.monotonic() - self.started_at)
            nodes.announce(None, NodeKind.WORKER, self.name, uptime, details)

    def renew(self):
        """Send a heartbeat. It interrupts no target, so an attempt that is lost or cancelled runs to its end."""
        references = [ended.message.reference for busy in self.busy for ended in busy.execution.ended]
        if references:
            attempts.renew(self.name, references)

    def finish(self):
        """Record the runs whose duration is over."""
        for busy in list(self.busy):
            if busy.until <= clock.monotonic():
                self.busy.remove(busy)
                busy.execution.ended = [ended._replace(finished_at=clock.now()) for ended in busy.execution.ended]
                busy.execution.record()

    def sweep(self):
        if self.swept or len(self.busy) >= self.processes:
            return
        with self._own_queues():
            self.sweeper.sweep()
        if self.sweeper.taken:
            self.sweeper.reader.recv(1024)
            self.swept.extend(self.sweeper.taken)
            self.sweeper.taken.clear()

    def receive(self):
        """Start one message, if a process is free. Return whether there was one."""
        if len(self.busy) >= self.processes:
            return False
        message = self._next_message()
        if message is None:
            return False
        if messages.HEADER in message.headers:
            self._start_runs(message)
        else:
            self._answer(message)
        return True

    def _next_message(self):
        if self.swept:
            return self.swept.popleft()
        if self.broker.is_reachable(PUNCTUAL):
            for name in self.queues:
                if message := self.broker.receive(name):
                    return message
        return None

    def _start_runs(self, message):
        args, kwargs, _ = message.decode()
        content = messages.read_content(message.headers | {"delivery_info": message.delivery_info}, args, kwargs)
        if duration := self.durations.get(content["target"]):
            self._occupy_process(content, duration)
            return
        with suppress(Ignore):  # no run could be claimed
            execution.execute(content, self.name, uuid4())

    def _occupy_process(self, content, duration):
        """Call the target now, and leave the recording to `finish`."""
        runs = execution.Execution(messages.Batch.decode(content), self.name, uuid4())
        if positions := runs.claim():
            runs.run(positions)
            runs.page.close()
            self.busy.append(_Busy(runs, clock.monotonic() + duration))

    def _answer(self, message):
        args, kwargs, _ = message.decode()
        result = CALLS[message.headers["task"]](*args, **kwargs)
        if reply_to := message.properties.get("reply_to"):
            self.broker.send(reply_to, {"task_id": message.headers["id"], "result": result})

    @contextmanager
    def _own_queues(self):
        """Select the queues as `--queues` does. All workers of a test share Celery's app."""
        with mock.patch.object(celery_app.amqp.queues, "_consume_from", {name: queue(name) for name in self.queues}):
            yield
