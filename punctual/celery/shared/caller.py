"""The thread in a worker's helper process that sends calls on Punctual's request.

See `punctual.celery.shared.sending`.
"""

import contextlib
import json
import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any
from uuid import uuid4

from celery import Celery
from kombu import Connection, Consumer, Producer, Queue

from punctual.celery.shared import beat_calls, claims, failover, sending, silence
from punctual.celery.shared.claims import Answer
from punctual.celery.shared.sending import Step
from punctual.types import Json

POLL_INTERVAL = 0.5

MAX_RETRY_INTERVAL = 10.0
"""Seconds between two attempts to connect. The broker may always refuse the queues."""

QUEUE_LIFETIME = 86_400
"""Seconds after which RabbitMQ deletes a queue of requests that no worker reads."""

MAX_REPEAT_INTERVAL = 10.0
"""Seconds between two repetitions of an entry while Punctual is silent."""

MAX_ANSWER_AGE = 0.5
"""Seconds for which an answer shows that Punctual would answer a claim too."""

log = logging.getLogger(__name__)


class Caller(threading.Thread):
    """Has its own queues and connection, so that calls are sent on time while the pool is busy."""

    def __init__(self, app: Celery, worker: str, app_queues: Callable[[], list[str]] = list) -> None:
        super().__init__(name="punctual-caller", daemon=True)
        self.app = app
        self.worker = worker
        self.app_queues = app_queues
        self.stopping = threading.Event()
        self.requests: deque[Any] = deque()
        self.entry: Json | None = None
        """The claim or outcome that Punctual has not answered yet. It survives a lost connection."""
        self.answer: Json | None = None
        self.answered_at = -math.inf
        self.apply: Callable[[Celery, Json], BaseException | None] | None = None

    def run(self) -> None:
        self.app.set_current()
        failures = 0
        while self._is_needed():
            try:
                queues = self._queues()  # only once, because another thread may change them during `_connect`
                with self._connect(queues) as (connection, producer):
                    failures = 0
                    while self._is_needed() and queues == self._queues():
                        self._step(connection, producer)
            except Exception as exc:  # noqa: BLE001 - each transport raises other errors
                if not failures:
                    log.warning('cannot send the calls of tasks with "sent_by": "app", retrying: %r', exc)
                failures += 1
                if self.stopping.wait(min(failures, MAX_RETRY_INTERVAL)):
                    return

    def _is_needed(self) -> bool:
        return self.entry is not None or not self.stopping.is_set()

    def _queues(self) -> list[str]:
        """Return the queues of requests. Remote control can change the queues of a worker."""
        return sorted(name + sending.SUFFIX for name in self.app_queues())

    @contextlib.contextmanager
    def _connect(self, names: list[str]) -> Iterator[tuple[Connection, Producer]]:
        """Open a connection without confirms, because entries are repeated. Redis has no exchange `punctual`."""
        is_amqp = self.app.connection_for_write().transport.driver_type == "amqp"
        options = {"confirm_publish": False, "read_timeout": 10, "write_timeout": 10} if is_amqp else {}
        if is_amqp:
            options |= failover.keepalive_options(self.app)
        connection = self.app.connection_for_write(transport_options=options)
        self.requests.clear()  # RabbitMQ delivers them again, and on Redis the sweep does
        try:
            failover.connect_app(connection)
            channel = connection.channel()
            self.replies = Queue(str(uuid4()), exclusive=True, auto_delete=True, durable=False)
            Consumer(channel, [self.replies], callbacks=[self._handle_answer], no_ack=True, accept=["json"]).consume()
            queues = [Queue(name, expires=QUEUE_LIFETIME if is_amqp else None) for name in names]
            # Redis would keep unacknowledged requests among the app's own messages
            options = {"prefetch_count": 1} if is_amqp else {"no_ack": True}
            Consumer(channel, queues, on_message=self.requests.append, **options).consume()
            yield connection, Producer(channel, serializer="json", routing_key=claims.QUEUE)
        finally:
            connection.collect()

    def _step(self, connection: Connection, producer: Producer) -> None:
        """Take the next request, or take the present one a step further."""
        if self.entry is not None:
            answer = None
            if self.entry["kind"] != Step.CLAIM or self._wait_for_punctual(connection, producer):
                self._ask(connection, producer, [self.entry], lambda: self.answer is not None)
                answer = self.answer
            self._follow(self.entry, answer)
        elif self.requests:
            request = self.requests.popleft()
            if connection.transport.driver_type == "amqp":
                request.ack()  # if this worker dies now, Punctual repeats the request
            self.entry = _make_claim(request)
        else:
            with contextlib.suppress(TimeoutError):
                connection.drain_events(timeout=POLL_INTERVAL)

    def _follow(self, entry: Json, answer: Json | None) -> None:
        self.entry = None
        if answer and entry["kind"] == Step.CLAIM and answer["answer"] == Answer.GRANTED:
            self.entry = entry | beat_calls.send(self.app, answer["call"], self.apply)

    def _wait_for_punctual(self, connection: Connection, producer: Producer) -> bool:
        """Wait until Punctual answers. Return False if the worker stops first.

        A claim must not wait in the broker during an outage. If this process ended meanwhile, Punctual would grant the
        claim on its return, and no process could send the call. Without a claim, Punctual repeats its request.
        """
        since = time.monotonic() - MAX_ANSWER_AGE
        if self.answered_at < since:
            self._ask(connection, producer, [], lambda: self.answered_at >= since)
        return self.answered_at >= since

    def _ask(
        self, connection: Connection, producer: Producer, entries: list[Json], is_answered: Callable[[], bool]
    ) -> None:
        """Repeat a message until Punctual answers, or the worker stops."""
        exchange = "punctual" if connection.transport.driver_type == "amqp" else ""
        content = {"entries": entries, "worker": self.worker, "sweep": []}
        self.answer, interval = None, POLL_INTERVAL
        began = time.monotonic()
        while True:
            producer.publish(content, exchange=exchange, reply_to=self.replies.name, delivery_mode=1)
            repeat_at = time.monotonic() + silence.stretch(interval, time.monotonic() - began, connection)
            stop_at = time.monotonic() + interval
            while not is_answered() and time.monotonic() < (stop_at if self.stopping.is_set() else repeat_at):
                with contextlib.suppress(TimeoutError):
                    connection.drain_events(timeout=POLL_INTERVAL)
            if is_answered() or self.stopping.is_set():
                return
            interval = min(2 * interval, MAX_REPEAT_INTERVAL)

    def _handle_answer(self, body: Any, _message: Any) -> None:
        """Keep the answer to the present entry. A repeated claim may still be answered after its call was sent."""
        self.answered_at = time.monotonic()
        answer = body["answers"].get(self.entry["id"]) if self.entry else None
        if self.entry and answer and answer.get("kind") == self.entry["kind"]:
            self.answer = answer


def _make_claim(request: Any) -> Json | None:
    try:
        return {"kind": Step.CLAIM, "id": str(uuid4()), "run": json.loads(request.body)["run"]}
    except (ValueError, TypeError, KeyError):
        log.warning("dropping a message that is no request of Punctual from a queue *%s", sending.SUFFIX)
        return None
