"""A worker with a real event loop in the test's thread. Its targets must return without waiting."""

import asyncio
import json
from collections import deque
from types import SimpleNamespace
from unittest import mock

from app import messages
from app.broker import queue_names
from support.system.placement import in_own_shard
from support.system.worker import Worker
from workers.event_loop import process, wire
from workers.node import sweeper


class LoopWorker(Worker):
    event_loops = 1

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.process = process.EventLoop(SimpleNamespace(sendall=len), wire.Page(), self.name)
        self.writes = deque()
        """The work of the threads that claim and record."""
        self.process.claims = SimpleNamespace(put=lambda turns: self.writes.append((self.process._claim, turns)))
        self.process.records = SimpleNamespace(put=lambda ended: self.writes.append((self.process._record, ended)))

    def close(self):
        self.process.loop.close()

    @in_own_shard
    def receive(self):
        """Pass all waiting messages to the event loop, as the main process does."""
        has_received = super().receive()
        for name in self.queues:
            while message := self.broker.receive(queue_names.own(messages.async_queue(name))):
                self.process._handle_command({"message": [message.headers, name, json.dumps(message.decode())]})
                has_received = True
        return has_received

    @in_own_shard
    def sweep(self):
        with mock.patch.object(sweeper, "loops", SimpleNamespace(size=self.event_loops, offer=self._offer)):
            has_worked = super().sweep()
        with mock.patch.object(self.process.loop, "call_later"):  # it would repeat itself by the real clock
            self.process._heartbeat()
        while self.process.is_claiming or self.process.running or self.writes:
            self.process.loop.run_until_complete(asyncio.sleep(0))
            if self.writes:
                write, items = self.writes.popleft()
                write(items)
        return has_worked

    def drain(self):
        super().drain()
        self.process._handle_command({"stop": True})

    def _offer(self, lines):
        self.process._handle_command({"lines": [[*line.key, line.runs, True] for line in lines]})
