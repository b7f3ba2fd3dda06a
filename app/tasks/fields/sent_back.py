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
from app.tasks.checks import arguments
from app.tasks.fields import run_masks

Fields = Mapping[str, Any]

CHANGED_STATE_ERROR = "The task is {}. Leave out this field. To change the state, pause or resume the task."
NEW_STATE_ERROR = "A new task is active, unless it is a copy of a paused task. Leave out this field."
STALE_WARNING = (
    "The task was at version {}, not at the sent `version`, so a newer change may be lost."
    " To reject such a request, send the version in the If-Match header."
)
IMPORT_ERROR = f"{redaction.MASKED_MESSAGE} To copy tasks with their secrets, use `punctual export --complete`."
OTHER_HOST_WARNING = f"The secret that {redaction.MASK} stands for is now sent to another host."


def has_state(fields: Fields) -> bool:
    return "state" in fields.get(read_only.KEY, {})


def is_paused(fields: Fields) -> bool:
    return bool(_state(fields, TaskState.ACTIVE) == TaskState.PAUSED)


def check_change(fields: Fields, task: Task) -> Fields:
    """Return the fields with the task's webhook in place of its mask. Raise Invalid for another state or mask."""
    if _state(fields, task.state) != task.state:
        raise errors.Invalid(errors={"state": [CHANGED_STATE_ERROR.format(task.state)]})
    fields = _with_stored_webhook(fields, task)
    _check_webhook(fields)
    return fields


def import_errors(item: Fields, task: Task | None) -> dict[str, Any]:
    """Return the errors of an imported definition whose masks the task of its name cannot fill."""
    if "origin" in item:  # a complete export has the real values
        return {}
    stored = {name: getattr(task, name, None) or type(item[name])() for name in redaction.FIELDS if name in item}
    filled = arguments.fill_masks(item, stored)
    found: dict[str, Any] = {}
    if _has_new_mask(filled.get("args"), stored.get("args")):
        found["args"] = [IMPORT_ERROR]
    for name in stored.keys() - {"args"}:
        for key, value in filled[name].items():
            if _has_new_mask({key: value}, stored[name]):
                found.setdefault(name, {})[key] = [IMPORT_ERROR]
    if _has_masked_webhook(_with_stored_webhook(item, task)):
        found["notify"] = {"webhook": [IMPORT_ERROR]}
    return found


def check_new(session: Session, fields: Fields) -> None:
    """Raise Invalid if a new task has a mask, or is neither active nor in the state of its original."""
    _check_webhook(fields)
    if not fields.get(read_only.KEY, {}).keys() & {"id", "state"}:
        if not fields.keys() & {"call", "origin"}:  # deferred calls and complete exports have the real values
            run_masks.check_task(session, fields)
        return
    state = _state(fields, TaskState.ACTIVE)
    hidden = _hidden_arguments(fields)
    masks = {name: redaction.inner_masks(fields.get(name)) for name in redaction.FIELDS}
    if state == TaskState.ACTIVE and not hidden and not any(masks.values()):
        return
    original = _find_original(session, fields[read_only.KEY].get("id"))
    if hidden and original and original.is_deferred:
        raise errors.Invalid(errors={name: [redaction.MASKED_MESSAGE] for name in hidden})
    if lost := [name for name in masks if masks[name] - redaction.inner_masks(getattr(original, name, None))]:
        raise errors.Invalid(errors={name: [redaction.MASKED_MESSAGE] for name in lost})
    if state != TaskState.ACTIVE and (original is None or original.state != state):
        raise errors.Invalid(errors={"state": [NEW_STATE_ERROR]})


def warnings(fields: Fields, locked: Task) -> list[str]:
    """Warn of a stale `version`, moved secrets and ignored fields. Call this before the task is changed."""
    found = []
    sent = fields.get(read_only.KEY, {})
    is_same_task = sent.get("id") in (None, str(locked.id))
    if is_same_task and sent.get("version") not in (None, locked.version, str(locked.version)):
        found.append(STALE_WARNING.format(locked.version))
    stored = {"args": locked.args, "kwargs": locked.kwargs}
    if run_masks.moved_secrets(fields, stored, fields.get("target", locked.target)):
        found.append(OTHER_HOST_WARNING)
    ignored = sorted(name for name in sent.keys() - {"id", "state", "version"} if sent[name] is not None)
    if ignored and not {"target", "schedule"} <= fields.keys():  # a whole task always has such fields
        found.append(f"These fields are read-only, and were ignored: {', '.join(ignored)}.")
    return found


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


def _has_new_mask(sent: Any, stored: Any) -> bool:
    if redaction.MASK not in str(sent):
        return False
    return redaction.contains_mask(sent) or bool(redaction.inner_masks(sent) - redaction.inner_masks(stored))


def _with_stored_webhook(fields: Fields, task: Task | None) -> Fields:
    if task is None or not task.notify or not _has_masked_webhook(fields):
        return fields
    if fields["notify"]["webhook"] != redaction.mask_fields({"notify": task.notify})["notify"].get("webhook"):
        return fields
    return {**fields, "notify": {**fields["notify"], "webhook": task.notify["webhook"]}}


def _has_masked_webhook(fields: Fields) -> bool:
    notify = fields.get("notify") or {}
    return str(notify.get("webhook")).endswith(f"/{redaction.MASK}")


def _check_webhook(fields: Fields) -> None:
    if _has_masked_webhook(fields):
        raise errors.Invalid(errors={"notify": {"webhook": [redaction.MASKED_MESSAGE]}})
