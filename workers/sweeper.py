"""A worker's sweep: takes overdue unclaimed runs from PostgreSQL, and treats them like messages from the broker.

A thread reads PostgreSQL. Celery's main thread starts the messages, because only that thread may use the pool.
"""

import contextlib
import logging
import socket
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import kombu
from kombu.serialization import dumps

from app import messages, settings
from app.broker import envelopes
from app.broker.celery_app import celery_app
from app.dispatch import batching, sweep
from app.dispatch.sweep import Line
from app.messages import BrokerMessage
from workers import announcements, sweep_shares, task_class
from workers.event_loop.pool import loops
from workers.pool import requests
from workers.requests import RunRequest
from workers.sweep_shares import Room

MIN_INTERVAL = 0.05
"""Seconds between two sweeps at least."""

BUSY_INTERVAL = 0.2
"""Seconds between two sweeps while runs wait."""

IDLE_INTERVAL = 1.0
"""Seconds between two sweeps while no run waits."""

BACKLOG_PAUSE = 1.0
"""Seconds without a message from a queue after which a worker with room assumes that the queue is empty."""

_LONG_AGO = datetime.fromtimestamp(0, UTC)

log = logging.getLogger(__name__)


class LastMessage(NamedTuple):
    """When a message from the broker was sent, by PostgreSQL's clock, and received, by the monotonic clock."""

    sent_at: datetime
    received: float


class Sweeper:
    """The sweep of one worker."""

    def __init__(self, consumer: Any) -> None:
        self.consumer = consumer
        self.last_messages: dict[str, LastMessage] = {}
        """By the name of the queue on the broker."""
        self.taken: deque[kombu.Message] = deque()
        """Messages for the main thread. They stay here while it reconnects to the broker, and the sweep pauses."""
        self.reader, self.writer = socket.socketpair()
        self.reader.setblocking(False)  # noqa: FBT003 - has no keywords
        self.woken = loops.wakes_sweep

    # On the main thread

    def register_with_event_loop(self, hub: Any) -> None:
        hub.add_reader(self.reader, self._start_taken)

    def note(self, request: RunRequest) -> None:
        """Remember how far the broker has delivered a queue."""
        if sent_at := request.sent_at:
            self.last_messages[request.route] = LastMessage(sent_at, time.monotonic())

    def _start_taken(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self.reader.recv(1024)
        taken = tuple(self.taken)
        try:
            for message in taken:
                if not loops.is_stopping:
                    request = self.consumer.make_request(message, self._wake, self._wake)
                    request.is_swept = True
                    self.consumer.start_request(request)
        finally:
            for _ in taken:  # last, so that the next sweep sees these messages as reserved
                self.taken.popleft()

    def _wake(self, *_: Any) -> None:
        """Replace the acknowledgement of a message. Its place is free now."""
        self.woken.set()

    # On the thread of the sweep

    def step(self) -> None:
        """Sweep once, and wait for the next turn."""
        self.woken.clear()  # first, because runs may overflow during the search
        is_busy = not loops.is_stopping and self.sweep()
        self.woken.wait((BUSY_INTERVAL if is_busy else IDLE_INTERVAL) - MIN_INTERVAL)

    def sweep(self) -> bool:
        """Take the overdue runs for which this worker has room. Return whether runs are waiting."""
        queues = set(announcements.queues()) - settings.load().external_queues
        lines = [line for line in sweep.find_lines(queues) if line.target in celery_app.tasks]
        overflow, for_loops, for_pool = [], [], []
        for line in lines:
            if not _needs_loop(line):
                for_pool.append(line)
            elif line.resource:
                overflow.append(line)
            else:
                for_loops.append(line)
        loops.offer(overflow)
        if not self.taken:
            self._hand_over([*self._take_for_loops(for_loops), *self._take_for_pool(for_pool)])
        return bool(overflow) or any(line.now - line.first_sent_at > sweep_shares.OVERDUE_AFTER for line in lines)

    def _take_for_loops(self, lines: Sequence[Line]) -> list[BrokerMessage]:
        if not lines or not (free := loops.room()):
            return []
        routes = {line.queue: messages.async_queue(line.queue) for line in lines}
        shares = sweep_shares.choose(lines, self._room(free, routes), lambda _: messages.ASYNC_BATCH_SIZE)
        return batching.for_loops(sweep.take(shares, sweep.HOLD_TIME)) if shares else []

    def _take_for_pool(self, lines: Sequence[Line]) -> list[BrokerMessage]:
        waiting = requests.waiting()
        if not lines or any(getattr(request, "is_swept", False) for request in waiting):
            return []
        routes = {line.queue: line.queue for line in lines}
        free = self.consumer.initial_prefetch_count - len(requests.in_processes()) - len(waiting)
        if free > 0:
            room, hold_time = self._room(free, routes, waiting), sweep.HOLD_TIME
        else:
            # One message for a run that the broker has passed over, which would otherwise wait as long as the backlog
            # lasts. The run is not held, because another worker may be free sooner.
            last_sent = {queue: self.last_messages.get(queue, (_LONG_AGO,))[0] for queue in routes}
            room, hold_time = Room(1, last_sent), timedelta(0)
        shares = sweep_shares.choose(lines, room, lambda target: batching.throughput().runs_per_batch(target))
        if not shares:
            return []
        pace = replace(batching.throughput(), asynchronous=frozenset(), supervised=frozenset())
        return batching.combine(sweep.take(shares, hold_time), pace)

    def _room(self, free: int, routes: dict[str, str], waiting: Sequence[Any] = ()) -> Room:
        delivered_until = {}
        for queue, route in routes.items():
            # the runs of waiting messages are unclaimed too, and need no second message
            times = [each.sent_at for each in waiting if isinstance(each, RunRequest) and each.route == route]
            last = self.last_messages.get(route)
            if last and time.monotonic() - last.received < BACKLOG_PAUSE:
                times.append(last.sent_at)
            if known := [sent_at for sent_at in times if sent_at]:
                delivered_until[queue] = min(known)
        return Room(free, delivered_until)

    def _hand_over(self, taken: Sequence[BrokerMessage]) -> None:
        if taken:
            log.info("the sweep took %d overdue runs", sum(len(each.messages) for each in taken))
            self.taken.extend([_as_received(each, self.consumer.hostname) for each in taken])
            self.writer.send(b".")


def _needs_loop(line: Line) -> bool:
    task = celery_app.tasks[line.target]
    has_loops = bool(loops.processes) and line.queue != messages.CALLS_QUEUE
    return has_loops and (task_class.is_async(task) or task_class.is_supervised(task))


def _as_received(outgoing: BrokerMessage, origin: str) -> kombu.Message:
    body, headers = envelopes.envelope(outgoing, origin)
    content_type, encoding, payload = dumps(body, serializer="json")
    return kombu.Message(
        payload,
        content_type=content_type,
        content_encoding=encoding,
        headers=headers,
        delivery_info={"exchange": "", "routing_key": outgoing.route},
    )
