"""A worker without processes: the real sweep, claims, execution and recording, and the real calls of apps.

It has no event loops, so `async def` targets execute as they do in a pool process. `LoopWorker` has one.
"""

from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from unittest import mock

from app import clock, messages
from app.broker import notices, queue_names
from app.broker.celery_app import celery_app, queue
from app.enums import NodeKind
from app.monitoring import nodes
from app.runs import attempts
from support import executor
from support.system.broker import PUNCTUAL
from support.system.clock import Timer
from support.system.placement import in_own_shard
from workers.apps import app_reports
from workers.node import announcements, sweeper
from workers.pool import execution
from workers.pool.intake import Intake
from workers.targets import canary, debug, http, notifications

TARGETS = (debug.echo, debug.fail, http.request)

SYSTEM_TARGETS = (canary.canary, canary.async_canary, notifications.channel, notifications.email, notifications.webhook)
"""Imported so that Celery registers them."""

CALLS = {call.name: call for call in (app_reports.report, app_reports.record_success, app_reports.record_failure)}


@dataclass(eq=False)
class _Busy:
    """A process whose target has been called, but has not returned yet."""

    name: str
    keys: list
    ended: list
    until: float


class _Received:
    """A message with runs, in place of Celery's request."""

    def __init__(self, message):
        args, kwargs, _ = message.decode()
        self.name = message.headers["task"]
        self.keys = notices.read(message.headers, queue_names.plain(message.delivery_info["routing_key"]), args, kwargs)


class Worker:
    """Set `is_silent` to freeze it, and `durations` to let runs take time."""

    event_loops = 0

    def __init__(
        self, broker, name, queues=(messages.DEFAULT_QUEUE, messages.CALLS_QUEUE), processes=4, shard=0, targets=None
    ):
        self.targets = TARGETS if targets is None else targets
        self.host = None
        self.broken_modules = {}
        self.offer = None
        self.shard = shard
        self.broker = broker
        self.name = name
        self.queues = queues
        self.processes = processes
        self.is_silent = False
        """Whether it does nothing at all. It keeps its runs, and continues with them afterwards."""
        self.lacks_broker = False
        """Whether only this worker cannot reach the broker."""
        self.durations = {}
        """Seconds for which a message occupies a process, by target. Others take no time."""
        self.busy = []
        self.jobs = []
        """All jobs that it has started."""
        self.intake = Intake()
        self.intake.count_processes = lambda: self.processes
        self.intake.busy = lambda: self.busy
        self.sweeper = sweeper.Sweeper(name, self.intake, self)
        self.started_at = clock.monotonic()
        self.status_timer = Timer(1)
        self.targets_timer = Timer(announcements.TARGETS_INTERVAL)

    def kill(self):
        """Fall silent and forget all runs. Clearing `is_silent` then starts it again."""
        self.is_silent = True
        self.busy.clear()
        self.intake.messages.clear()

    @in_own_shard
    def stop(self):
        """Leave the cluster, as an idle worker does after SIGTERM."""
        assert not self.busy
        self.kill()
        announcements.leave(self.name)

    def drain(self):
        """Take no further runs. Its queues stay selected, as in the first moment after SIGUSR2."""
        self.intake.drain()

    def close(self):
        pass

    def answers_claims(self):
        return not self.is_silent and messages.CALLS_QUEUE in self.queues and self.has_broker()

    def has_broker(self):
        return self.broker.is_reachable(PUNCTUAL) and not self.lacks_broker

    @in_own_shard
    def step(self):
        """Do all due work. Return whether a message was received, or a job started."""
        if self.is_silent:
            return False
        self.announce()
        self.finish()
        self.renew()
        has_worked = False
        while self.receive() | self.sweep():
            has_worked = True
        return has_worked

    @in_own_shard
    def announce(self):
        if self.targets_timer.take_turn():
            with mock.patch.dict(announcements.broken_modules, self.broken_modules):
                self.offer = announcements.announce_targets(self.targets)
        if self.status_timer.take_turn():
            details = {
                **({"broken_modules": self.broken_modules} if self.broken_modules else {}),
                **({"host": self.host} if self.host else {}),
                "offer": self.offer,
                "queues": sorted(self.queues),
                "processes": self.processes,
                "running": len(self.busy),
                "event_loops": self.event_loops,
                "lacks_broker": not self.has_broker(),
            }
            uptime = timedelta(seconds=clock.monotonic() - self.started_at)
            nodes.announce(None, NodeKind.WORKER, self.name, uptime, details)

    @in_own_shard
    def renew(self):
        """Send a heartbeat. It interrupts no target, so an attempt that is lost or cancelled runs to its end."""
        references = [ended.message.reference for busy in self.busy for ended in busy.ended]
        if references:
            attempts.renew(self.name, references)

    @in_own_shard
    def finish(self):
        """Record the runs whose duration is over."""
        for busy in list(self.busy):
            if busy.until <= clock.monotonic():
                self.busy.remove(busy)
                ended = [each._replace(finished_at=clock.now()) for each in busy.ended]
                executor.record_for(self.name)(ended)

    @in_own_shard
    def sweep(self):
        """Claim runs for the free processes. Return whether a job was started or a message dropped."""
        before = len(self.jobs), len(self.intake.messages)
        with self._own_queues():
            self.sweeper.turn()
        return (len(self.jobs), len(self.intake.messages)) != before

    @in_own_shard
    def receive(self):
        """Receive one message, if a process is free for it. Return whether there was one."""
        if len(self.intake.messages) >= self.intake.free() or not self.has_broker():
            return False
        for name in self.queues:
            if message := self.broker.receive(queue_names.own(name)):
                if messages.HEADER in message.headers:
                    if celery_app.tasks.get(message.headers["task"]):  # a worker without the target drops the message
                        self.intake.messages.append(_Received(message))
                else:
                    self._answer(message)
                return True
        return False

    # The sweep uses these in place of those of `Handover`.

    is_open = True

    def drop(self, _requests):
        pass

    def start_in_pool(self, jobs, places):
        self.intake.place([], places)
        for job, _ in jobs:
            if job.batch.messages:
                self._execute(job)

    def _execute(self, job):
        """Call the target now. If it has a duration, leave the recording to `finish`."""
        self.jobs.append(job)
        if duration := self.durations.get(job.batch.target):
            first = job.batch.messages[0]
            line = messages.LineKey(first.queue, first.target, "", first.priority)
            busy = _Busy(first.target, [first.key._replace(line=line)], [], clock.monotonic() + duration)
            self.intake.place([busy], [])
            self.busy.append(busy)
            execution.execute(job, self.name, lambda ended, **_: busy.ended.extend(ended))
        else:
            execution.execute(job, self.name, executor.record_for(self.name))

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
