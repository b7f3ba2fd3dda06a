"""A worker that executes `upstream.wait`. Its event loop has the test's clock, and keeps running waits."""

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from unittest import mock

from app import clock
from app.broker.celery_app import celery_app
from app.messages import UPSTREAM_WAIT
from app.runs import attempts
from support.system.loop_worker import LoopWorker
from support.system.placement import in_own_shard
from support.system.worker import TARGETS, Worker
from workers.node import sweeper

STEPS = 12
"""Iterations of the loop in which a poll leads to the outcome of a run."""


class _InThisThread(ThreadPoolExecutor):
    def submit(self, function, /, *args, **kwargs):
        future = Future()
        future.set_result(function(*args, **kwargs))
        return future


class WaitingWorker(LoopWorker):
    def __init__(self, *args, **options):
        super().__init__(*args, targets=(*TARGETS, celery_app.tasks[UPSTREAM_WAIT]), **options)
        self.process.loop.time = clock.monotonic
        self.process.loop.set_default_executor(_InThisThread())

    def kill(self):
        super().kill()
        for task in asyncio.all_tasks(self.process.loop):
            task.cancel()
        self.iterate()
        self.writes.clear()

    def close(self):
        self.kill()
        super().close()

    @in_own_shard
    def renew(self):
        super().renew()
        if references := [each.message.reference for each in self.process.running.values()]:
            attempts.renew(self.name, references)

    @in_own_shard
    def sweep(self):
        with mock.patch.object(sweeper, "loops", mock.Mock(size=self.event_loops, offer=self._offer)):
            has_worked = Worker.sweep(self)
        with mock.patch.object(self.process.loop, "call_later"):  # it would repeat itself
            self.process._heartbeat()
        self.iterate()
        while self.writes:
            write, items = self.writes.popleft()
            for ended in (each for each in items if hasattr(each, "finished_at")):
                ended.finished_at = clock.now()  # an event loop measures durations with the real clock
            write(items)
            self.iterate()
        return has_worked

    def iterate(self):
        for _ in range(STEPS):
            self.process.loop.run_until_complete(asyncio.sleep(0))
