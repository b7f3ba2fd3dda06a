"""Finds the fields and parts of a stored task that the user has edited in its form."""

import re
from collections.abc import Mapping
from typing import Any

from app import errors
from app.json_values import is_equal
from app.models import Task
from punctual import schedule_types
from web.ui import edits
from web.ui.fields import stored
from web.ui.fields.forms import TaskForm

Fields = Mapping[str, Any]

CALL = ("target", "args", "kwargs")
"""These fields make sense only together, so they count as one, under the name of the form's field `what`."""


def shown(form: TaskForm) -> str:
    """Return the hidden field for a form that was just filled from its task."""
    try:
        return edits.shown(_units(form.to_json()))
    except errors.Invalid:  # this release cannot read the old schedule
        return ""


def changes(form: TaskForm, typed: Fields, loaded: Fields) -> dict[str, Any]:
    """Return the fields for `lifecycle.change`. `loaded` is `typed` after the schema. Raise Overwrites.

    Compare the input with the task's form and not with the task, because the form shows some values less precisely.
    An unchanged schedule must be left out, because setting it again could restart its interval from now.
    """
    task = form.task
    assert task is not None
    try:
        current = stored.from_task(task, form.parameters).to_json()
    except errors.Invalid:  # this release cannot read the old schedule, so all fields are saved
        return dict(loaded)
    before, version = form.text("shown"), form.text("version")
    is_outdated = re.fullmatch("[0-9]{1,9}", version) and int(version) != task.version
    if not before and not is_outdated:  # without the hashes, any difference from a newer version is a conflict
        before = edits.shown(_units(current))
    names = edits.edited(before, _units(typed), _units(current))
    if "what" in names:
        names.remove("what")
        names += [name for name in CALL if not is_equal(typed[name], current[name])]
    # an emptied timeout is None, which means its default
    changed: dict[str, Any] = {name: loaded.get(name) for name in names}
    for name in names:
        if isinstance(typed.get(name), dict) and isinstance(current[name], dict):
            changed[name] = _edited_parts(task, name, typed, current, loaded[name])
    if "catchup" in changed and "policy" in current["catchup"] and "policy" not in typed["catchup"]:
        schedule = {**task.schedule, **changed.get("schedule", {})}
        changed["catchup"]["policy"] = schedule_types.default_catchup(schedule, changed.get("overlap", task.overlap))
    return changed


def _units(fields: Fields) -> dict[str, Any]:
    others = {name: value for name, value in fields.items() if name not in CALL}
    return {"what": [fields[name] for name in CALL], "timeout": None} | others


def _edited_parts(task: Task, name: str, typed: Fields, current: Fields, loaded: Fields) -> dict[str, Any]:
    """Return the new value of an object, in which the parts that the user has not edited stay as they are stored."""
    new, old = typed[name], current[name]
    is_other_call = name == "kwargs" and typed["target"] != task.target
    if is_other_call or (name == "schedule" and new["type"] != old["type"]):
        return dict(loaded)
    touched = {key for key in new.keys() | old.keys() if key not in new or key not in old}
    touched |= {key for key in new.keys() & old.keys() if not is_equal(new[key], old[key])}
    parts = {key: value for key, value in loaded.items() if key in touched}
    if name == "schedule":
        return parts | {"type": new["type"]}
    if name in {"retry", "catchup", "notify"}:  # a change keeps their omitted parts
        return parts
    return {key: value for key, value in getattr(task, name).items() if key not in touched} | parts
