"""The interface for other apps: the operations of the REST API as Celery calls on the queue `punctual`.

These are ordinary Celery calls: no run records them, and no task can have them as its target. Their results go to the
caller's `rpc://` backend. They raise only Python's built-in exceptions, because the caller does not have Punctual's
exception classes.
"""

import json
import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, timedelta
from typing import Any
from uuid import UUID

import marshmallow as ma
from celery import Task
from celery.exceptions import Ignore, Reject
from sqlalchemy.orm import Session

from app import db, errors, queries, schemas, shards
from app.access import idempotency
from app.access.actors import Actor
from app.across_shards import routing
from app.broker.celery_app import celery_app
from app.enums import Role, Via
from app.models import Run
from app.schemas.fields import Text, VisibleText
from app.schemas.task_actions import ResumeFromSchema
from app.shards import availability, sessions
from app.tasks import lifecycle, operations
from app.tasks.pauses import pausing
from punctual.errors import error_lines
from workers.apps import shard_calls

Fields = dict[str, Any]
UseCase = Callable[[Session, datetime, Fields], Fields]

TIMEOUT_SECONDS = timedelta(hours=24)
"""How long a call waits for PostgreSQL before its message returns to the broker.

It is long because RabbitMQ 4 drops a message that returns 21 times, and shorter than the broker's consumer timeout.
"""

BUILT_IN_EXCEPTIONS: dict[type[errors.PunctualError], type[Exception]] = {
    errors.Malformed: TypeError,
    errors.Invalid: ValueError,
    errors.NotFound: LookupError,
    errors.Conflict: RuntimeError,
}
"""The built-in exceptions that callers get for Punctual's errors."""

log = logging.getLogger(__name__)


class KeySchema(schemas.Schema):
    """The idempotency key, with which a repeated call does nothing."""

    idempotency_key = VisibleText(255, allow_none=True, load_default=None)


class RunKeySchema(schemas.Schema):
    """Which run."""

    run = ma.fields.UUID(required=True, error_messages={"invalid_uuid": "Must be a run's id, a UUID."})


class TaskKeySchema(schemas.Schema):
    """Which task."""

    task = Text(1, 200, required=True, metadata={"description": "Its id or its name."})


class ChangedTaskKeySchema(schemas.Schema):
    """Which task to change."""

    task = VisibleText(200, required=True)


class Call(Task):  # type: ignore[misc]
    """The base class of all calls from other apps. Their results are always sent to the caller, unlike the results of
    targets."""

    Request = "workers.celery_internals.redaction:MaskedRequest"
    ignore_result = False
    throws = tuple(BUILT_IN_EXCEPTIONS.values())
    """The caller gets the error, so the worker need not log it."""

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return db.retry_while_unavailable(lambda: self.try_once(args, kwargs), TIMEOUT_SECONDS)
        except Ignore:
            raise
        except errors.Unavailable as exc:
            raise Reject(
                exc, requeue=True
            ) from exc  # the call must not be lost, because its caller may not wait for it
        except errors.PunctualError as exc:
            raise BUILT_IN_EXCEPTIONS.get(type(exc), RuntimeError)(error_text(exc)) from None
        except Exception:
            log.exception("%s failed; its caller gets no details", self.name)
            raise RuntimeError(errors.PunctualError().message) from None

    def try_once(self, args: tuple[Any, ...], kwargs: Fields) -> Any:
        """Execute the call. If it needs another shard that is unavailable, leave it to that shard's workers."""
        try:
            return _execute(self.name, {"id": self.request.id, "origin": self.request.origin}, args, kwargs)
        except errors.Unavailable:
            may_forward = not self.request.get(shard_calls.FORWARDED_HEADER)
            unavailable = availability.find_unavailable() if may_forward else []
            if not unavailable or shards.current() in unavailable:
                raise
        shard_calls.forward(unavailable[0], self.name, vars(self.request), kwargs)
        raise Ignore  # the worker that executes it answers the caller


@db.relayed
def _execute(name: str, request: Fields, args: tuple[Any, ...], kwargs: Fields) -> Any:
    task = celery_app.tasks[name]
    task.push_request(**request)
    try:
        return task.run(*args, **kwargs)
    finally:
        task.pop_request()


def write_call(use_case: UseCase) -> Any:
    """Turn a use case into a call that changes data. A call with a repeated idempotency key changes nothing and returns
    the first answer.

    Without a key, the message's id is used, so that a message that is delivered twice changes nothing.
    """

    def run(self: Task, /, *args: Any, **kwargs: Any) -> Fields:
        fields = _json_arguments(args, kwargs)
        key = schemas.load(KeySchema(), {name: fields.pop(name) for name in ("idempotency_key",) if name in fields})
        request = idempotency.Request(route=self.name, key=key["idempotency_key"] or self.request.id, content=fields)
        with sessions.transaction(_shard_of(fields, request), _caller(self)) as session:
            now = db.now(session)
            answer: Fields = idempotency.respond_once(
                session, now, request, lambda: use_case(session, now, dict(fields)), wait=True
            )
        return answer

    return _register(use_case, run)


def read_call(use_case: Callable[[Session, Fields], Fields]) -> Any:
    """Turn a use case into a call that only reads."""

    def run(_self: Task, /, *args: Any, **kwargs: Any) -> Fields:
        fields = _json_arguments(args, kwargs)
        with sessions.transaction(_shard_of(fields)) as session:
            return use_case(session, fields)

    return _register(use_case, run)


def _shard_of(fields: Fields, request: idempotency.Request | None = None) -> int:
    """Return the shard of the task or run that a call names, or the one for its new task."""
    with suppress(errors.Invalid):  # the call itself reports this
        if "task" in fields:
            return routing.of_id_or_name(schemas.load(TaskKeySchema(), {"task": fields["task"]})["task"], request)
        if "run" in fields:
            return routing.of_row(Run, schemas.load(RunKeySchema(), {"run": fields["run"]})["run"])
    return routing.of_new_tasks(request.key if request else None)


def _register(use_case: Callable[..., Any], run: Callable[..., Any]) -> Any:
    """Register `run` as a call with the use case's name and documentation."""
    run.__name__, run.__doc__ = use_case.__name__, use_case.__doc__
    return celery_app.task(name=f"punctual.{use_case.__name__}", base=Call, bind=True)(run)


@write_call
def create_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Create a task."""
    return _dump_saved(operations.create(session, now, schemas.load(schemas.TaskSchema(), fields)))


@write_call
def change_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Change the given fields of a task."""
    task_id = _pop_task_id(session, fields)
    return _dump_saved(operations.change(session, now, task_id, schemas.load(schemas.TaskChangeSchema(), fields)))


@write_call
def pause_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Stop firing a task until it is resumed. `note` can hold the reason, and `until` the end."""
    task_id = _pop_task_id(session, fields)
    given = schemas.load(schemas.PauseSchema(), fields)
    note, until = given.get("note"), given.get("until")
    return _dump_task(pausing.pause(session, now, task_id, note, keep_note="note" not in given, until=until))


@write_call
def resume_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Resume a paused task, from `now` or from the `last` slot that was fired."""
    task_id = _pop_task_id(session, fields)
    return _dump_saved(operations.resume(session, now, task_id, schemas.load(ResumeFromSchema(), fields)["since"]))


@write_call
def delete_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Delete a task. Its runs are kept."""
    task_id = _pop_task_id(session, fields)
    schemas.load(schemas.Schema(), fields)  # reject other fields
    return _dump_task(lifecycle.delete(session, now, task_id))


@write_call
def run_task(session: Session, now: datetime, fields: Fields) -> Fields:
    """Run a task now, with its own arguments or with these `args` and `kwargs`."""
    task_id = _pop_task_id(session, fields)
    started = operations.run(session, now, task_id, schemas.load(schemas.RunNowSchema(), fields))
    return _with_warnings(dict(schemas.RunSchema().dump(started.run)), started.warnings)


@read_call
def get_task(session: Session, fields: Fields) -> Fields:
    """Return a task, and whether its target is available."""
    task_id = _pop_task_id(session, fields, TaskKeySchema)
    schemas.load(schemas.Schema(), fields)
    return dict(schemas.TaskDetailSchema().dump(queries.task_detail(session, task_id)))


@read_call
def get_run(session: Session, fields: Fields) -> Fields:
    """Return a run with its attempts."""
    run_id = schemas.load(RunKeySchema(), fields)["run"]
    return dict(schemas.RunDetailSchema().dump(queries.run(session, run_id)))


def error_text(exc: errors.PunctualError) -> str:
    """Return an error as one line: the message, then the problem of each field."""
    problems = "; ".join(error_lines(exc.errors))
    return f"{exc.message} {problems}".strip()


def _json_arguments(args: Any, kwargs: Fields) -> Fields:
    """Return the arguments as REST would receive them. Raise Malformed for positional ones or invalid JSON."""
    if args:
        raise errors.Malformed("Positional arguments are not accepted: send kwargs only.")
    try:
        # Celery's JSON restores times and UUIDs as objects
        return dict(json.loads(json.dumps(kwargs, default=_as_text)))
    except (TypeError, ValueError, RecursionError) as exc:
        raise errors.Malformed("The arguments must be JSON.") from exc


def _as_text(value: Any) -> str:
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    raise TypeError(type(value).__name__)


def _pop_task_id(session: Session, fields: Fields, schema: type[ma.Schema] = ChangedTaskKeySchema) -> UUID:
    """Replace the field `task` by the id of the task that it names."""
    key = schemas.load(schema(), {name: fields.pop(name) for name in ("task",) if name in fields})
    return queries.id_by_key(session, key["task"])


def _dump_task(task: Any) -> Fields:
    return dict(schemas.TaskSchema().dump(task))


def _dump_saved(saved: operations.Saved) -> Fields:
    return _with_warnings(_dump_task(saved.task), saved.warnings)


def _with_warnings(answer: Fields, warnings: list[str]) -> Fields:
    return {**answer, "warnings": warnings} if warnings else answer


def _caller(call: Task) -> Actor:
    """Return the caller that the message names. The broker's permissions decide who may send messages here."""
    return Actor(id=str(Via.CELERY), name=str(call.request.origin or ""), role=Role.EDITOR, via=Via.CELERY)
