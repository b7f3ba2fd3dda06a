"""Tasks without a schedule. They have no slots, and stay active while they wait to be run by hand."""

from collections.abc import Mapping
from typing import Any

from app import errors
from app.models import TaskLike
from punctual import schedule_types

SLOT_FIELDS = ("starts_at", "ends_at", "max_runs", "jitter")
"""The fields that affect only slots. They are rejected, because they would not restrict a run by hand."""

SLOT_FIELD_ERROR = "This has no effect on runs by hand. Remove it, or give the task a schedule."
BACKFILL_ERROR = "This task runs only by hand, so it has no slots to backfill. Run it instead."


def is_manual(schedule: Mapping[str, Any]) -> bool:
    return schedule_types.of(schedule).is_on_demand


def check(task: TaskLike) -> None:
    """Raise Invalid if a task without a schedule has a field that needs slots."""
    if problems := {name: [SLOT_FIELD_ERROR] for name in SLOT_FIELDS if getattr(task, name)}:
        raise errors.Invalid(errors=problems)
