"""The thread in a worker's helper process that sends the claims of all its processes to Punctual, in batches.

A process hands over its claim together with a socket, on which it waits for the answer.
"""

import _socket
import contextlib
import json
import logging
import math
import select
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple
from uuid import uuid4

from celery import Celery
from kombu import Connection, Consumer, Producer, Queue

from punctual.celery.execution.spawning import Channels
from punctual.celery.shared import claims, failover, silence
from punctual.types import Json

ANSWER_TIMEOUT = 3.0
"""Seconds after which Punctual counts as silent. Then no process waits for it, until it answers again."""

REPEAT_INTERVAL = 0.5
"""Seconds after which a claim is sent again, because a worker of Punctual may have stalled with it."""

SWEEP_INTERVAL = 2.0
"""Seconds between two requests for overdue runs. Their answers also show that Punctual is available."""

SILENT_INTERVAL = 10.0
"""Seconds between two requests while Punctual is silent."""

POLL_INTERVAL = 0.2
RETRY_INTERVAL = 1.0
BATCH = 500
MAX_SIZE = 16 * 1024

log = logging.getLogger(__name__)


class _Waiting(NamedTuple):
    claim: Json
    process: _socket.socket
    until: float


class Claimant:
    """The part that works in all processes of the worker."""

    def __init__(self, channels: Channels) -> None:
        self.outbox = channels.claims.outbox
        self.unanswered_since: Any = memoryview(channels.claim_numbers).cast("d")
        """When the oldest message since the last answer was sent, on the monotonic clock."""

    def ask(self, claim: Json, timeout: float) -> Json | None:
        """Return Punctual's `answer` to a claim with any `changes` of its message, or None if there is none in time."""
        if self._is_silent():
            return None
        own_end, other_end = socket.socketpair()
        # an OSError is usually a timeout
        with own_end, other_end, own_end.makefile("rb") as answers, contextlib.suppress(OSError):
            socket.send_fds(self.outbox, [json.dumps(claim).encode()], [other_end.fileno()])  # type: ignore[arg-type]
            own_end.settimeout(timeout)
            if (line := answers.readline()).endswith(b"\n"):
                return dict(json.loads(line))
        return None

    def notify(self, notice: Json) -> None:
        """Send the outcome of a claim. If this is lost, a report or the sweep follows."""
        with contextlib.suppress(OSError):
            self.outbox.send(json.dumps(notice).encode())

    def _is_silent(self) -> bool:
        return bool(time.monotonic() - self.unanswered_since[0] > ANSWER_TIMEOUT)


class Claimer(Claimant):
    """The part in the helper process. `run` is its thread."""

    def __init__(self, app: Celery, worker: str, queues_with_room: Callable[[], list[str]], channels: Channels) -> None:
        super().__init__(channels)
        self.inbox = channels.claims.inbox
        self.app = app
        self.worker = worker
        self.queues_with_room = queues_with_room
        self.sweep_at = 0.0
        self.waiting: dict[str, _Waiting] = {}
        self.notices: list[Json] = []
        """Starts without an answer, and dropped messages, until they are sent."""
        self.granted: dict[str, Json] = {}
        """The references of granted claims, by id, until their processes report a start or send a notice."""
        self.stopping = threading.Event()
        self.replies = Queue(str(uuid4()), exclusive=True, auto_delete=True, durable=False)

    def run(self) -> None:
        is_failing = False
        while not self.stopping.is_set():
            try:
                with contextlib.ExitStack() as stack:
                    connection, producer = self._connect(stack)
                    is_failing = False
                    while not self.stopping.is_set():
                        self._step(connection, producer)
                    self._finish(connection, producer)
            except Exception as exc:  # noqa: BLE001 - each transport raises other errors
                if not is_failing:
                    log.warning("cannot send claims to Punctual, retrying: %r", exc)
                is_failing = True
                self._expect_answer()
                self.stopping.wait(RETRY_INTERVAL)
                self._collect()

    def _connect(self, stack: contextlib.ExitStack) -> tuple[Connection, Producer]:
        """Open a connection without confirms, because claims are repeated. Redis has no exchange `punctual`."""
        self._expect_answer()
        is_amqp = self.app.connection_for_write().transport.driver_type == "amqp"
        options = {"confirm_publish": False, "read_timeout": 10, "write_timeout": 10} if is_amqp else {}
        connection = self.app.connection_for_write(transport_options=options)
        stack.callback(connection.collect)
        failover.connect_app(connection)
        channel = connection.channel()
        if is_amqp:  # the former queue stays locked while its node is dead
            self.replies = Queue(str(uuid4()), exclusive=True, auto_delete=True, durable=False)
        Consumer(channel, [self.replies], callbacks=[self._handle_answer], no_ack=True, accept=["json"]).consume()
        self.sweep_at = 0.0
        return connection, Producer(channel, serializer="json", routing_key=claims.QUEUE)

    def _step(self, connection: Connection, producer: Producer) -> None:
        """Send all open claims, and wait for their answer. Claims that arrive meanwhile form the next batch."""
        if not self.waiting and not self.notices and not self.stopping.is_set():
            select.select([self.inbox], [], [], POLL_INTERVAL)
        self._collect()
        entries = [*self.notices, *(waiting.claim for waiting in self.waiting.values())]
        if entries or self.sweep_at <= time.monotonic():
            self._publish(producer, entries)
        self.notices.clear()
        end = time.monotonic() + REPEAT_INTERVAL
        with contextlib.suppress(TimeoutError):
            while self.waiting and (remaining := end - time.monotonic()) > 0:
                connection.drain_events(timeout=remaining)
            if self.unanswered_since[0] < math.inf:
                connection.drain_events(timeout=0.001)

    def _finish(self, connection: Connection, producer: Producer) -> None:
        """Send the last notices, and wait for the open answers, because Punctual may have granted these claims."""
        self.sweep_at = math.inf
        self._step(connection, producer)
        while self.waiting:
            self._step(connection, producer)

    def _collect(self) -> None:
        """Read the claims and notices of the processes, and forget the claims for which they no longer wait."""
        now = time.monotonic()
        with contextlib.suppress(BlockingIOError):
            for _ in range(BATCH):
                data, descriptors, *_ = socket.recv_fds(self.inbox, MAX_SIZE, 1)  # type: ignore[arg-type]
                entry = json.loads(data)
                if descriptors:
                    process = _socket.socket(fileno=descriptors[0])
                    self.waiting[entry["id"]] = _Waiting(entry, process, now + ANSWER_TIMEOUT)
                else:
                    self._forget(entry["id"])
                    self.granted.pop(entry["id"], None)
                    self.notices.append(entry)
        del self.notices[: -10 * BATCH]  # while the broker is unavailable
        for claim_id in [claim_id for claim_id, waiting in self.waiting.items() if waiting.until < now]:
            self._forget(claim_id)

    def _forget(self, claim_id: str) -> None:
        if waiting := self.waiting.pop(claim_id, None):
            waiting.process.close()

    def _publish(self, producer: Producer, entries: list[Json]) -> None:
        queues = []
        if self._is_silent():
            waited = time.monotonic() - self.unanswered_since[0]
            self.sweep_at = time.monotonic() + silence.stretch(SILENT_INTERVAL, waited, producer.connection)
        elif self.sweep_at <= time.monotonic():
            self.sweep_at = time.monotonic() + SWEEP_INTERVAL
            queues = self.queues_with_room()
        self._expect_answer()
        producer.publish(
            {"worker": self.worker, "entries": entries, "sweep": queues},
            exchange="punctual" if producer.connection.transport.driver_type == "amqp" else "",
            reply_to=self.replies.name,
            delivery_mode=1,
            expiration=None if entries else SILENT_INTERVAL,
        )

    def _expect_answer(self) -> None:
        self.unanswered_since[0] = min(self.unanswered_since[0], time.monotonic())

    def _handle_answer(self, body: Any, _message: Any) -> None:
        self.sweep_at = min(self.sweep_at, time.monotonic() + SWEEP_INTERVAL)
        self.unanswered_since[0] = math.inf
        for claim_id, answer in body["answers"].items():
            if waiting := self.waiting.get(claim_id):
                if answer["answer"] == claims.Answer.GRANTED:
                    self.granted[claim_id] = waiting.claim["run"]
                with contextlib.suppress(OSError):  # the process no longer waits, and sends a notice
                    waiting.process.settimeout(REPEAT_INTERVAL)  # arguments may exceed the socket's buffer
                    waiting.process.sendall(f"{json.dumps(answer)}\n".encode())
                self._forget(claim_id)
