"""Messages on the broker: task and queue names, and the header that identifies the run of a message."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID, uuid4

HEADER = "punctual"
"""The header of messages with runs. It contains the run reference, or the number of runs if the message has several.

A message without it is an ordinary Celery call, which is not recorded.
"""

SYSTEM_PREFIX = "punctual."
"""Prefix of the names of Punctual's own targets and tasks.

A task with such a target is a system task. Clients cannot create, change or delete it, and lists omit it unless they
are filtered by its target.
"""

CANARY = "punctual.canary"
"""The synchronous target of canaries, see `app.tasks.canary`."""

ASYNC_CANARY = "punctual.async_canary"
"""The asynchronous target of canaries."""

CLOCK = "punctual.clock"
"""The target of the system task to which clock incidents belong, see `app.notifications.clock_incident`.

This task has no runs.
"""

WEBHOOK = "punctual.webhook"
"""The target that sends notifications to webhooks, see `app.notifications.sender`."""

CHANNEL = "punctual.channel"
"""The target that sends notifications to chat and paging services."""

EMAIL = "punctual.email"
"""The target that sends notifications by email."""

CLEANUP = "celery.backend_cleanup"
"""The task with which `celery beat` deletes old results. Every app has it, and none announces it."""

COMMAND = "shell.run"

BUILT_IN_TARGETS = frozenset({CANARY, ASYNC_CANARY, WEBHOOK, EMAIL, CHANNEL, COMMAND, "http.request", "debug.sleep"})
"""Punctual's own targets with `batchable=False`. Unlike those of users, they are repeated after a crash."""

DEFAULT_QUEUE = "default"

CALLS_QUEUE = "punctual"
"""The queue to which other apps send Celery calls for Punctual."""

DEAD_LETTERS = "punctual.dead"

RECORD_SUCCESS = "punctual.record_success"
"""The Celery task that another app's worker calls when a run has succeeded."""

RECORD_FAILURE = "punctual.record_failure"
"""The Celery task that another app's worker calls when a run has failed."""

MAX_TIMEOUT = timedelta(days=1)
"""The longest timeout of a task. For tasks of other apps it means that only their own time limits apply."""

HARD_LIMIT_GRACE = timedelta(seconds=5)
"""Time between the soft limit, which a target may catch to clean up, and the hard limit, which kills its process."""


EXTERNAL_GRACE = timedelta(seconds=30)
"""Time after which RabbitMQ drops a message from the queue of an app that is not connected.

Otherwise that app could start a run after Punctual has recorded the attempt as failed.
"""

MAX_APP_ABSENCE = timedelta(days=1)
"""Time without any sign of a connected app after which it counts as no longer connected."""

START_TIMEOUT = timedelta(seconds=2)
"""Time for which the runs of a batch may wait behind others before they are requeued."""

PRELOAD_WINDOW = timedelta(seconds=3)
"""Time after a preloaded slot during which the beats leave its tasks to the workers."""


@lru_cache(maxsize=64)  # runs in a batch often share their slot and time of sending
def _format(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat()


@lru_cache(maxsize=64)
def _parse(text: str) -> datetime:
    return datetime.fromisoformat(text)


ASYNC_BATCH_SIZE = 50
"""Maximum number of runs of an asynchronous target in one message."""


ASYNC_SUFFIX = ".async"


def async_queue(name: str) -> str:
    """Return the name of the queue for a queue's asynchronous runs, because they need a different prefetch count."""
    return f"{name}{ASYNC_SUFFIX}"


class InvalidReference(ValueError):
    """The header exists but is invalid. `raw` is its content."""

    def __init__(self, raw: object) -> None:
        super().__init__(f"not a run reference: {raw!r:.200}")
        self.raw = raw


class Preload(NamedTuple):
    """The values with which a worker can fire a slot itself, see `app.dispatch.preloading`."""

    version: int
    """The version of the task that the message describes."""
    next_slot: datetime | None

    def encode(self) -> dict[str, Any]:
        # A worker of an earlier release must not claim the run with these arguments, which may be outdated by then. No
        # run has attempt 0.
        return {"attempt": 0, "preload": [self.version, self.next_slot and _format(self.next_slot)]}

    @classmethod
    def decode(cls, version: int, next_slot: str | None) -> "Preload":
        return cls(int(version), _parse(next_slot) if next_slot else None)


@dataclass(frozen=True, kw_only=True)
class RunReference:
    """Identifies an attempt of a run in a message."""

    task: UUID
    run: UUID
    slot: datetime
    attempt: int
    sent_at: datetime | None = field(default=None, compare=False)
    """When the message was published, by PostgreSQL's clock, if the row of the run does not contain it yet."""
    may_be_late: bool = field(default=False, compare=False)
    """Whether the run waited for a limit, or its slot was in the past when it was requested."""
    task_name: str = field(default="", compare=False)
    timezone: str = field(default="UTC", compare=False)
    """The time zone of the task's schedule."""
    expires_at: datetime | None = field(default=None, compare=False)
    """The time after which the attempt must not start."""
    signature: str = field(default="", compare=False)
    """Proves that a report of another app belongs to a message that it received, see `app.broker.run_signatures`."""
    version: int | None = field(default=None, compare=False)
    """The version of the task that the message describes. Beats of 0.3.0 send none."""
    is_copy: bool = field(default=False, compare=False)
    """Whether another app may have received an earlier message for this attempt, see `app.runs.resends`."""
    is_sent_by_app: bool = field(default=False, compare=False)
    """Whether the app has built the message, so that a later change of the task cannot apply to it."""
    headers_digest: str = field(default="", compare=False)
    """Identifies the `message_headers` of the message, see `workers.apps.app_changes`."""
    caused_by: str = field(default="", compare=False)
    """For a follower, the fields of its `punctual.Cause`. They are JSON, because headers cannot hold every value."""
    due_at: datetime | None = field(default=None, compare=False)
    """When the run of its predecessor ended."""
    preload: Preload | None = field(default=None, compare=False)
    """Set if the message was sent before the slot, so that the claim must first record the run."""

    def __hash__(self) -> int:
        return hash(self.run.int)  # the generated method takes several times as long

    @property
    def counts_for_lateness(self) -> bool:
        """Whether the start of this attempt counts for lateness."""
        return self.attempt == 1 and not self.may_be_late

    def log_fields(self) -> dict[str, Any]:
        """Return the ids for logs and traces."""
        return {"task": str(self.task), "run": str(self.run), "attempt": self.attempt}

    def encode(self) -> dict[str, Any]:
        encoded: dict[str, Any] = {
            "task": str(self.task),
            "run": str(self.run),
            "slot": _format(self.slot),
            "attempt": self.attempt,
            "sent_at": _format(self.sent_at) if self.sent_at else None,
            "task_name": self.task_name,
            "timezone": self.timezone,
        }
        if self.expires_at:
            encoded["expires_at"] = _format(self.expires_at)
        if self.caused_by:
            encoded |= {"caused_by": self.caused_by, "due_at": self.due_at and _format(self.due_at)}
        if self.preload:
            encoded |= self.preload.encode()
        for name in ("may_be_late", "signature", "version", "is_copy", "is_sent_by_app", "headers_digest"):
            if value := getattr(self, name):
                encoded[name] = value
        return encoded

    @classmethod
    def decode(cls, raw: object) -> "RunReference":
        """Raise InvalidReference if `raw` is not a result of `encode`."""
        if not isinstance(raw, Mapping):
            raise InvalidReference(raw)
        try:
            sent_at, preload, version = raw.get("sent_at"), raw.get("preload"), raw.get("version")
            return cls(
                task=UUID(raw["task"]),
                run=UUID(raw["run"]),
                slot=_parse(raw["slot"]),
                attempt=1 if preload else int(raw["attempt"]),
                sent_at=_parse(sent_at) if sent_at else None,
                may_be_late=bool(raw.get("may_be_late")),
                task_name=raw.get("task_name", ""),
                timezone=raw.get("timezone", "UTC"),
                expires_at=_parse(raw["expires_at"]) if raw.get("expires_at") else None,
                signature=str(raw.get("signature", "")),
                version=int(version) if version else None,
                is_copy=bool(raw.get("is_copy")),
                is_sent_by_app=bool(raw.get("is_sent_by_app")),
                headers_digest=str(raw.get("headers_digest", "")),
                caused_by=str(raw.get("caused_by", "")),
                due_at=_parse(raw["due_at"]) if raw.get("due_at") else None,
                preload=Preload.decode(*preload) if preload else None,
            )
        except (KeyError, TypeError, ValueError, AttributeError) as exc:
            raise InvalidReference(raw) from exc

    @classmethod
    def read(cls, raw: object) -> "RunReference | None":
        """Return the reference, or None if it is missing or invalid."""
        try:
            return cls.decode(raw)
        except InvalidReference:
            return None


class Message(NamedTuple):
    """An attempt of a run to send to a worker."""

    reference: RunReference
    target: str
    queue: str
    priority: int
    args: list[Any]
    kwargs: dict[str, Any]
    timeout: timedelta
    is_batchable: bool = True
    """Whether the run may wait behind others in a pool process. After a crash, nobody knows whether it had started."""
    headers: Mapping[str, Any] = {}
    """The `message_headers` of its task. A batch has no place for them."""
    message_priority: int | None = None
    is_sent_by_app: bool = False
    """Whether Punctual only requests the call, see `punctual.celery.sending`."""

    @property
    def id(self) -> UUID:
        return self.reference.run

    @property
    def route(self) -> str:
        """The queue on the broker, see `Batch.route`."""
        return self.queue

    @property
    def messages(self) -> tuple["Message", ...]:
        """Only this message, so that callers can treat it like a `Batch`."""
        return (self,)


@dataclass(frozen=True, kw_only=True)
class Batch:
    """Several runs with the same target, queue and priority in one message."""

    id: UUID
    messages: tuple[Message, ...]
    is_async: bool = False
    """Whether an event loop executes the runs concurrently."""

    @property
    def target(self) -> str:
        return self.messages[0].target

    @property
    def queue(self) -> str:
        return self.messages[0].queue

    @property
    def route(self) -> str:
        """The queue on the broker."""
        return async_queue(self.queue) if self.is_async else self.queue

    @property
    def priority(self) -> int:
        return self.messages[0].priority

    @property
    def timeout(self) -> timedelta:
        """The longest timeout of its runs."""
        return max(message.timeout for message in self.messages)

    @classmethod
    def of(cls, messages: Sequence[Message], *, is_async: bool = False) -> "Batch":
        # a single run keeps its id, so that Celery's tools can find it
        return cls(id=uuid4() if len(messages) > 1 else messages[0].id, messages=tuple(messages), is_async=is_async)

    def encode(self) -> dict[str, Any]:
        return {
            "id": str(self.id),
            "target": self.target,
            "queue": self.queue,
            "priority": self.priority,
            "runs": [
                [message.reference.encode(), message.args, message.kwargs, message.timeout.total_seconds()]
                for message in self.messages
            ],
        }

    @classmethod
    def decode(cls, raw: object) -> "Batch":
        """Raise InvalidReference if `raw` is not a result of `encode`."""
        if not isinstance(raw, Mapping):
            raise InvalidReference(raw)
        try:
            common = {name: raw[name] for name in ("target", "queue", "priority")}
            messages = [
                Message(
                    reference=RunReference.decode(reference),
                    args=args,
                    kwargs=kwargs,
                    timeout=timedelta(seconds=timeout),
                    **common,
                )
                for reference, args, kwargs, timeout in raw["runs"]
            ]
            return cls(id=UUID(raw["id"]), messages=tuple(messages))
        except (KeyError, TypeError, ValueError, AttributeError) as exc:
            raise InvalidReference(raw) from exc


def read_content(headers: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the runs of a message that a worker received, in the form of `Batch.encode`."""
    reference = headers[HEADER]
    if isinstance(reference, int):
        encoded: dict[str, Any] = args[0]
        return encoded
    _, timeout = headers["timelimit"]
    common = {"id": headers["id"], "target": headers["task"], "queue": headers["delivery_info"]["routing_key"]}
    return common | {"priority": 5, "runs": [[reference, args, kwargs, timeout]]}


def references(message: Any) -> list[RunReference]:
    """Return the references of a received message, even if its target is unknown. Raise an exception if there are
    none, or if they cannot be read."""
    reference = message.headers[HEADER]
    if isinstance(reference, int):
        return [each.reference for each in Batch.decode(message.payload[0][0]).messages]
    return [RunReference.decode(reference)]


def first_reference(message: Any) -> RunReference:
    """Return the first reference of a received message, and decode no other."""
    reference = message.headers[HEADER]
    return RunReference.decode(message.payload[0][0]["runs"][0][0] if isinstance(reference, int) else reference)


BrokerMessage = Message | Batch
"""The content of one message on the broker."""


def result_callback(name: str, reference: RunReference, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON of a Celery callback, with which another app's worker reports the end of a run.

    Celery calls it with one positional argument: the result after a success, but only the message's id after a failure.
    """
    return {
        "task": name,
        "args": [],
        "kwargs": {"reference": reference.encode()},
        "options": dict(options),
        "subtask_type": None,
        "immutable": False,
    }
