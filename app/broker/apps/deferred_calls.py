"""The original message of a call that an app has deferred, and the message that is sent in its place when it is due."""

import json
from collections.abc import Collection
from decimal import Decimal
from typing import Annotated, Any, Literal, Self
from uuid import UUID

import amqp.serialization
from pydantic import BaseModel, Field, model_validator
from sqlalchemy import select

from app import db, json_values, messages, redaction
from app.models import Task
from punctual.celery.deferring.deferred_queue import MAX_HEADERS
from punctual.celery.shared.reports import HIDDEN, IS_DEFERRED, REVOKED_HEADER

MAX_NAME = 255
"""Bytes of a name or an id, as AMQP allows."""

HIDDEN_SECRET = "(hidden)"  # noqa: S105
"""Shown for a hidden argument with the name of a secret. A task with the usual mask there would be refused."""

LONG_AGO = "2000-01-01T00:00:00+00:00"


class DeferredCall(BaseModel):
    """A call as `punctual.celery.deferring.deferral` sends it."""

    key: UUID
    """The id of its task. It is the same if the message arrives twice."""
    at: str
    queue: str
    body: str
    """As text, because PostgreSQL's jsonb would reorder keys and change numbers."""
    headers: dict[str, Any]
    reply_to: str
    priority: Annotated[int, Field(ge=0, le=255)]
    hidden: list[Literal["args", "kwargs"]] = []
    """The arguments that the call hides with `argsrepr` or `kwargsrepr`. Only `body` contains their values."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        """Refuse a call that could not be published, because it would hold up the other messages of its batch."""
        args, kwargs, embedded = json.loads(self.body)
        lists = (args, embedded["callbacks"] or [], embedded["errbacks"] or [])
        names = (self.headers["id"], self.headers["task"], self.queue, self.reply_to)
        if not (
            all(isinstance(each, list) for each in lists)
            and isinstance(kwargs, dict)
            and isinstance(self.headers["retries"], int)
            and all(len(name.encode()) <= MAX_NAME and "\0" not in name for name in names)
            and len(amqp.serialization.dumps("F", [self.headers])) <= 4 * MAX_HEADERS
            and messages.HEADER not in self.headers  # it could forge a run
        ):
            raise ValueError("not a call of Celery")
        return self

    @property
    def properties(self) -> dict[str, Any]:
        return {"delivery_mode": 2, "correlation_id": self.headers["id"], "reply_to": self.reply_to}

    def to_stored(self) -> str:
        """Return the text for `tasks.call`."""
        return json.dumps(vars(self), default=str)

    @classmethod
    def from_stored(cls, text: str) -> Self:
        return cls.model_construct(**json.loads(text))

    def as_revoked(self) -> Self:
        """Return the call with headers that make any worker drop it, see `punctual.celery.worker.revocations`."""
        return self.model_copy(
            update={"headers": self.headers | {"eta": None, "expires": LONG_AGO, REVOKED_HEADER: True}}
        )

    def shown_arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments as plain JSON, with times, decimals and UUIDs as text, and hidden ones masked."""
        args, kwargs, _ = json.loads(self.body, object_hook=_untag)
        if "args" in self.hidden:
            args = [redaction.MASK for _ in args]
        if "kwargs" in self.hidden:
            kwargs = {name: HIDDEN_SECRET if redaction.SECRET.search(name) else redaction.MASK for name in kwargs}
        return args, kwargs

    def is_plain(self) -> bool:
        """Return whether a task with the shown arguments makes the same call without this message."""
        args, kwargs, embedded = json.loads(self.body)
        return (args, kwargs) == self.shown_arguments() and not any(embedded.values())

    def envelope(self, message: messages.Message, body: Any, headers: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
        """Merge the call with the usual message of its run. Arguments that nobody has changed keep their types."""
        args, kwargs, embedded = json.loads(self.body)
        shown_args, shown_kwargs = self.shown_arguments()
        by_position = _unchanged(*(dict(enumerate(each)) for each in (args, shown_args, message.args)))
        callbacks = {name: [*(embedded[name] or ()), *body[2][name]] for name in ("callbacks", "errbacks")}
        own = {"eta": None, messages.HEADER: headers[messages.HEADER] | {IS_DEFERRED: True, HIDDEN: self.hidden}}
        if message.timeout != messages.MAX_TIMEOUT:
            own["timelimit"] = headers["timelimit"]
        if message.reference.expires_at:
            own["expires"] = headers["expires"]
        arguments = list(by_position.values()), _unchanged(kwargs, shown_kwargs, message.kwargs)
        return (*arguments, embedded | callbacks), self.headers | own


def load(task_ids: Collection[UUID]) -> dict[UUID, DeferredCall]:
    """Return the calls of those tasks that an app has deferred."""
    if not task_ids:
        return {}
    with db.statement() as session:
        rows = session.execute(select(Task.id, Task.call).where(Task.id.in_(task_ids), Task.call.is_not(None)))
        return {row.id: DeferredCall.from_stored(row.call) for row in rows}


def _unchanged(original: dict[Any, Any], shown: dict[Any, Any], current: dict[Any, Any]) -> dict[Any, Any]:
    """Return the current arguments, with the original value for each one that is still as it was shown."""
    is_same = {key: _is_same(shown[key], current[key]) for key in original if key in current}
    return {key: original[key] if is_same.get(key) else current[key] for key in is_same | current}


def _is_same(shown: Any, stored: Any) -> bool:
    """Compare with all numbers as decimals, because jsonb returns 1e23 as an integer."""
    return bool(
        json.loads(json.dumps(shown), parse_float=Decimal) == json.loads(json.dumps(stored), parse_float=Decimal)
    )


def _untag(value: dict[str, Any]) -> Any:
    if value.keys() != json_values.TAGGED:
        return value
    return str(UUID(**value["__value__"])) if value["__type__"] == "uuid" else value["__value__"]
