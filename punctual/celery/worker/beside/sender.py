"""The thread in a worker's helper process that sends its reports to Punctual, over its own connection to the broker."""

import contextlib
import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from celery import Celery
from kombu import Connection, Consumer, Producer, Queue

from punctual import release
from punctual.celery.shared import failover, silence
from punctual.celery.shared.reports import REPORT
from punctual.celery.worker.beside.unanswered import Unanswered
from punctual.celery.worker.beside.worker_state import WorkerState
from punctual.converters import routes
from punctual.execution.output import Parts, ProcessMemory, clean
from punctual.execution.signatures import describe_task, time_limit
from punctual.types import Json

HEARTBEAT_INTERVAL = 2.0
ANNOUNCE_INTERVAL = 15.0
POLL_INTERVAL = 0.2
RETRY_INTERVAL = 1.0

BUSY_POLL_INTERVAL = 0.001
"""Seconds to wait for an answer while more reports are waiting to be sent."""

MIN_INTERVAL = 0.1
"""Seconds between two messages that are not full. Punctual records the successes of a message together."""

HEARTBEAT_EXPIRATION = 60.0
"""Seconds after which RabbitMQ drops a message without new reports, so that these do not pile up."""

FIRST_ANSWER_TIMEOUT = 30.0
"""Seconds after which a worker warns that Punctual has never answered."""

BATCH = 50
"""Maximum number of reports in a message."""

log = logging.getLogger(__name__)


class Sender:
    """Sends reports in batches, and repeats a batch until the broker has confirmed it. `run` is its thread."""

    def __init__(
        self, app: Celery, worker: str, cancel: Callable[[Mapping[str, Any]], None], state: WorkerState
    ) -> None:
        self.state = state
        self.app = app
        self.worker = worker
        self.cancel = cancel
        """Interrupts the runs that Punctual names in its answer."""
        self.waiting: deque[Json] = deque()
        self.unanswered = Unanswered()
        self.stopping = threading.Event()
        self.outputs: dict[str, tuple[Json, Parts]] = {}
        """The output of each run that is executing, with its reference."""
        self.connection: Connection | None = None
        self.producer: Any = None
        self.exchange = ""
        self.replies = Queue(str(uuid4()), exclusive=True, auto_delete=True, durable=False)
        self.heartbeat_at = 0.0
        self.announce_at = 0.0
        self.unanswered_since = math.inf
        self.is_announcement_open = False
        """Whether Punctual has answered nothing since the last announcement. Further ones would pile up in Redis."""
        self.is_failing = False
        self.held_references: dict[str, Json] = {}
        """The references of the last heartbeat, by message id."""
        self.answer: tuple[datetime, float] | None = None
        """The time of Punctual's last answer by its own clock and by the monotonic clock of this machine."""
        self.warning: str | None = None
        self.warn_at = time.monotonic() + FIRST_ANSWER_TIMEOUT
        self.markers: dict[str, float] = {}
        """The markers that this worker has received since its last heartbeat."""

    def add(self, report: Json) -> None:
        """Send a report with the next batch. Output is collected until the next heartbeat or the end of the run."""
        run = report["run"]["run"]
        if report["kind"] == "printed":
            _, parts = self.outputs.setdefault(run, (report["run"], Parts(ProcessMemory())))
            parts.add(report["seconds"], report["stream"], clean(report["text"]))
            return
        if report["kind"] != "started" and (output := self.outputs.pop(run, None)):
            self.waiting.extend(_output_reports([output]))  # before the run ends
        self.waiting.append(report)

    def run(self) -> None:
        while self.waiting or not self.stopping.is_set():
            try:
                self._step()
                self.is_failing = False
            except Exception as exc:  # noqa: BLE001 - each transport raises other errors
                if not self.is_failing:
                    log.warning("cannot send reports to Punctual, retrying: %r", exc)
                self.is_failing = True
                self._disconnect()
                time.sleep(RETRY_INTERVAL)
        self._disconnect()

    def _step(self) -> None:
        """Send a batch of reports, and read the answers."""
        connection = self.connection or self._connect()
        now = time.monotonic()
        self.waiting.extendleft(reversed(self.unanswered.take_overdue(now)))
        # a frozen worker must lose its runs, because it may never finish them
        is_due = self.heartbeat_at <= now and not self.state.is_frozen()
        references = self.held_references
        if is_due:
            references = self.state.held_references()  # first, because the end of a run must precede its absence here
            self.waiting.extend(_output_reports([*self.outputs.values()]))
        reports = [self.waiting[index] for index in range(min(len(self.waiting), BATCH))]
        messages = [report | {"age": now - report["at"]} for report in reports]
        if is_due := is_due and len(reports) == len(self.waiting):
            messages.append(self._heartbeat(references))
            self.heartbeat_at = now + silence.stretch(HEARTBEAT_INTERVAL, now - self.unanswered_since, connection)
        if must_announce := self.announce_at <= now and not self.is_announcement_open:
            targets = list(_targets(self.app))
            messages.append({"kind": "targets", "targets": targets, "consumes": self.state.latest["lasting_queues"]})
        if messages:
            message_id = self._publish(messages, expiration=None if reports else HEARTBEAT_EXPIRATION)
            self.unanswered.add(message_id, reports, now)
            self.unanswered_since = min(self.unanswered_since, now)
        if must_announce:  # only now, so that a failed announcement is repeated at once
            self.announce_at = now + ANNOUNCE_INTERVAL
            self.is_announcement_open = True
        if is_due:
            self.held_references = references
        for _ in reports:
            self.waiting.popleft()
        self._read_answers(connection, until=now + MIN_INTERVAL)
        if self.answer is None and self.warn_at < now:
            self.warn_at = float("inf")
            log.warning("Punctual does not answer. %s", _connection_advice(connection))

    def _read_answers(self, connection: Connection, until: float) -> None:
        """Read answers until the next message is due. After an outage of Punctual, many of them are waiting."""
        with contextlib.suppress(TimeoutError):
            connection.drain_events(timeout=BUSY_POLL_INTERVAL if self.waiting else POLL_INTERVAL)
        with contextlib.suppress(TimeoutError):
            while len(self.waiting) < BATCH and not self.stopping.is_set() and time.monotonic() < until:
                connection.drain_events(timeout=max(BUSY_POLL_INTERVAL, until - time.monotonic()))

    def _heartbeat(self, references: dict[str, Json]) -> Json:
        """Return a report of all runs that this worker holds, and of those that it dropped after a lost connection."""
        markers, self.markers = self.markers, {}
        return {
            "kind": "held",
            "claims": True,
            "sends": True,  # a server of 0.9.0 needs it
            "release": release.CURRENT,
            "markers": markers,
            "since": self.answer and self.answer[0].isoformat(),
            "consumes": self.state.latest["queues"],
            "runs": list(references.values()),
            "dropped": [reference for task_id, reference in self.held_references.items() if task_id not in references],
            "queues": self.state.latest["queues"] if self.state.is_receiving() else [],
        }

    def _publish(self, reports: list[Json], expiration: float | None) -> str:
        """Send a message, and return its id."""
        sent_at = None
        if self.answer:  # this machine's clock may be wrong
            answered_at, received = self.answer
            sent_at = (answered_at + timedelta(seconds=time.monotonic() - received)).isoformat()
        content = {"reports": reports, "worker": self.worker, "sent_at": sent_at}
        task = self.app.amqp.as_task_v2(str(uuid4()), REPORT, [], content, ignore_result=False)
        self.producer.publish(
            task.body,
            headers=task.headers,
            serializer="json",
            exchange=self.exchange,
            routing_key="punctual",
            correlation_id=task.headers["id"],
            reply_to=self.replies.name,
            mandatory=True,
            expiration=expiration,
        )
        return str(task.headers["id"])

    def _connect(self) -> Connection:
        """Open a connection for this thread. Only RabbitMQ has an exchange `punctual`; Redis needs the queue's name."""
        options = {"confirm_publish": True, "read_timeout": 10, "write_timeout": 10}
        is_amqp = self.app.connection_for_write().transport.driver_type == "amqp"
        self.connection = self.app.connection_for_write(transport_options=options if is_amqp else {})
        failover.connect_app(self.connection)
        channel = self.connection.channel()
        if is_amqp:  # the former queue stays locked while its node is dead
            self.replies = Queue(str(uuid4()), exclusive=True, auto_delete=True, durable=False)
        self.exchange = "punctual" if is_amqp else ""
        self.producer = Producer(channel, on_return=_raise_unroutable if is_amqp else None)
        Consumer(channel, [self.replies], callbacks=[self._handle_answer], no_ack=True, accept=["json"]).consume()
        self.heartbeat_at = 0.0
        return self.connection

    def _disconnect(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            with contextlib.suppress(Exception):
                connection.close()

    def _handle_answer(self, body: Any, _message: Any) -> None:
        """Note the time of an answer, cancel the runs that it names, and log its warning."""
        self.unanswered_since, self.is_announcement_open = math.inf, False
        self.heartbeat_at = min(self.heartbeat_at, time.monotonic() + HEARTBEAT_INTERVAL)
        self.unanswered.note_answer(body.get("task_id"), time.monotonic())
        if isinstance(answer := body.get("result"), Mapping) and "at" in answer:
            self.answer = datetime.fromisoformat(answer["at"]), time.monotonic()
            self.cancel(answer)
            if answer["warning"] and answer["warning"] != self.warning:
                self.warning = answer["warning"]
                log.warning("%s", self.warning)


def _connection_advice(connection: Connection) -> str:
    advice = "If it is running, give it this app's broker as BROKER_URL"
    if prefix := connection.transport_options.get("global_keyprefix"):
        return f"{advice}, and set PUNCTUAL_BROKER_KEY_PREFIX={prefix}"
    return advice


def _output_reports(outputs: Iterable[tuple[Json, Parts]]) -> Iterator[Json]:
    """Yield reports with new output."""
    for reference, parts in outputs:
        if changed_parts := parts.take():
            yield {"kind": "output", "run": reference, "parts": changed_parts, "at": time.monotonic()}


def _raise_unroutable(_exc: Exception, _exchange: str, _key: str, _message: Any) -> None:
    raise ConnectionError("the broker has no queue `punctual`")


def _targets(app: Celery) -> Iterator[Json]:
    for name, task in app.tasks.items():
        if not name.startswith("celery."):
            signature, parameters = describe_task(task)
            documentation = (task.run.__doc__ or "").strip().partition("\n\n")[0]
            yield {
                "name": name,
                "signature": signature,
                "parameters": parameters,
                "documentation": documentation,
                "queue": routes.queue_of(app, name),
                "batchable": bool(getattr(task, "batchable", True)),
                "time_limit": time_limit(task),
            }
