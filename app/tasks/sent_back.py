"""Checks a task that a client has read and sent back: its state must be unchanged, and no mask may be stored."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors, redaction, shards
from app.broker.apps import deferred_calls
from app.enums import TaskState
from app.models import Task
from app.schemas import read_only
from app.tasks.history import differences

Fields = Mapping[str, Any]

CHANGED_STATE_ERROR = "The task is {}. Leave out this field. To change the state, pause or resume the task."
NEW_STATE_ERROR = "A new task is active, unless it is a copy of a paused task. Leave out this field."


def has_state(fields: Fields) -> bool:
    return "state" in fields.get(read_only.KEY, {})


def is_paused(fields: Fields) -> bool:
    return bool(_state(fields, TaskState.ACTIVE) == TaskState.PAUSED)


def check_change(fields: Fields, task: Task) -> Fields:
    """Return the fields with the task's webhook in place of its mask. Raise Invalid for another state or mask."""
    if _state(fields, task.state) != task.state:
        raise errors.Invalid(errors={"state": [CHANGED_STATE_ERROR.format(task.state)]})
    if task.notify and _has_masked_webhook(fields):
        shown = differences.masked({"notify": task.notify})["notify"]
        if fields["notify"]["webhook"] == shown.get("webhook"):
            return {**fields, "notify": {**fields["notify"], "webhook": task.notify["webhook"]}}
    _check_webhook(fields)
    return fields


def check_new(session: Session, fields: Fields) -> None:
    """Raise Invalid if a new task has a mask, or is neither active nor in the state of its original."""
    _check_webhook(fields)
    if read_only.KEY not in fields:
        return
    state = _state(fields, TaskState.ACTIVE)
    hidden = _hidden_arguments(fields)
    masked = [name for name in redaction.FIELDS if redaction.contains_inner_mask(fields.get(name))]
    if state == TaskState.ACTIVE and not hidden and not masked:
        return
    original = _find_original(session, fields[read_only.KEY].get("id"))
    if hidden and original and original.is_deferred:
        raise errors.Invalid(errors={name: [redaction.MASKED_MESSAGE] for name in hidden})
    if lost := [name for name in masked if not redaction.contains_inner_mask(getattr(original, name, None))]:
        raise errors.Invalid(errors={name: [redaction.MASKED_MESSAGE] for name in lost})
    if state != TaskState.ACTIVE and (original is None or original.state != state):
        raise errors.Invalid(errors={"state": [NEW_STATE_ERROR]})


def warnings(sent: Fields, fields: Fields) -> list[str]:
    """Name the ignored values of a change, unless it is a whole task. `fields` were loaded from the request `sent`."""
    ignored = sorted(name for name in sent.keys() - fields.keys() - {"id", "state"} if sent[name] is not None)
    if not ignored or {"target", "schedule"} <= sent.keys():
        return []
    return [f"These fields are read-only, and were ignored: {', '.join(ignored)}."]


def _state(fields: Fields, default: str) -> Any:
    return fields.get(read_only.KEY, {}).get("state", default)


def _hidden_arguments(fields: Fields) -> list[str]:
    """Return the fields with values that look like the hidden arguments of a deferred call."""
    values = {"args": fields["args"], "kwargs": fields["kwargs"].values()}
    return [name for name, each in values.items() if redaction.MASK in each or deferred_calls.HIDDEN_SECRET in each]


@shards.reads_everywhere
def _find_original(session: Session, sent_id: Any) -> Any:
    try:
        task_id = UUID(str(sent_id))
    except ValueError:
        return None
    query = select(Task.state, Task.call.is_not(None).label("is_deferred")).where(Task.id == task_id)
    return session.execute(query.add_columns(Task.args, Task.kwargs, Task.message_headers)).first()


def _has_masked_webhook(fields: Fields) -> bool:
    notify = fields.get("notify") or {}
    return str(notify.get("webhook")).endswith(f"/{redaction.MASK}")


def _check_webhook(fields: Fields) -> None:
    if _has_masked_webhook(fields):
        raise errors.Invalid(errors={"notify": {"webhook": [redaction.MASKED_MESSAGE]}})
