"""One-time tasks for the calls that connected apps defer."""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import ARRAY, Text, Uuid, any_, literal, select, update
from sqlalchemy.orm import Session

from app import db, errors, messages, schemas, settings
from app.broker.apps.deferred_calls import DeferredCall
from app.enums import IN_USE, Reason
from app.models import Run, Task
from app.runs import cancelling
from app.tasks import lifecycle
from punctual.errors import error_lines

LABELS = {"source": "apply_async"}

_SCHEMA = schemas.TaskSchema()


def create(session: Session, now: datetime, calls: Sequence[DeferredCall]) -> list[tuple[DeferredCall, str]]:
    """Create a task for each call that has none yet. Return the calls that are refused, with the reasons."""
    known = set(session.scalars(select(Task.id).where(Task.id.in_([call.key for call in calls]))))
    accepted, refused = [], []
    for call in {call.key: call for call in calls if call.key not in known}.values():
        try:
            accepted.append((call, _fields(call)))
        except errors.Invalid as exc:
            refused.append((call, _reason(exc.errors)))
    while accepted:
        try:
            lifecycle.create_many(session, now, [fields for _, fields in accepted])
            break
        except (errors.Invalid, errors.Conflict) as exc:
            problems = exc.errors["items"]
            refused += [(accepted[index][0], _reason(problem)) for index, problem in problems.items()]
            accepted = [each for index, each in enumerate(accepted) if index not in problems]
    return refused


def revoke(session: Session, now: datetime, call_ids: Collection[str]) -> list[DeferredCall]:
    """Delete the tasks of calls that are not due yet, and cancel the runs of the others if they still wait.

    Return the calls of which no worker has a message. A repetition returns them again, until `forget` is called.
    """
    is_revoked = Task.call_id == any_(literal(list(call_ids), ARRAY(Text)))  # more than a statement has parameters
    tasks = session.scalars(select(Task).where(is_revoked).order_by(Task.id).with_for_update()).all()
    cancelling.cancel_waiting(session, now, [task.id for task in tasks], Reason.BY_USER)
    if upcoming := [task for task in tasks if task.state in IN_USE]:
        lifecycle.delete_all(session, now, upcoming)
    was_sent = select(Run.id).where(Run.task_id == Task.id, Run.published_at.is_not(None) | Run.started_at.is_not(None))
    unsent = session.scalars(select(Task.call).where(is_revoked, ~was_sent.exists()))
    return [DeferredCall.from_stored(text) for text in unsent if text]


def forget(session: Session, calls: Collection[DeferredCall]) -> None:
    """Let later revocations ignore these calls, because a chord would count their end twice."""
    is_ended = Task.id == any_(literal([UUID(str(call.key)) for call in calls], ARRAY(Uuid)))
    db.lock_rows(session, Task, is_ended)
    session.execute(update(Task).where(is_ended).values(call_id=None).execution_options(synchronize_session=False))


def allow_repeats(session: Session, task_ids: Collection[UUID]) -> None:
    """Give calls the default `max_lost`, because their worker has found that their task has `acks_late`.

    The caller cannot tell, because it may know the task only by its name.
    """
    is_at_most_once = Task.id.in_(task_ids), Task.call_id.is_not(None), Task.max_lost == 0
    locked = select(Task.id).where(*is_at_most_once).order_by(Task.id).with_for_update(key_share=True)
    statement = update(Task).where(Task.id.in_(locked)).values(max_lost=None)
    session.execute(statement.execution_options(synchronize_session=False))


def _fields(call: DeferredCall) -> dict[str, Any]:
    target, call_id, queue = call.headers["task"], call.headers["id"], settings.app_queue(call.queue)
    if queue not in settings.load().allowed_queues(target):
        raise errors.Invalid(errors={"queue": [f"Add {target}@{call.queue} to PUNCTUAL_EXTERNAL_TARGETS."]})
    args, kwargs = call.shown_arguments()
    suffix = "" if call_id == str(call.key) else f" {call.key.hex[:8]}"
    fields = {
        "name": f"{target[:90]} {call_id[:100]}{suffix}",
        "labels": LABELS,
        "target": target,
        "args": args,
        "kwargs": kwargs,
        "queue": queue,
        "schedule": {"type": "once", "at": call.at},
        "timeout": messages.MAX_TIMEOUT.total_seconds(),  # so that the limits of the call and the app apply
        "retry": {"max_lost": 0},  # as Celery by default, see `allow_repeats`
    }
    return schemas.load(_SCHEMA, fields) | {"id": call.key, "call_id": call_id, "call": call.to_stored()}


def _reason(problems: Any) -> str:
    return "; ".join(error_lines(problems))
