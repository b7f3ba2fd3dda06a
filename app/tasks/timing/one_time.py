"""Recognises tasks that are due only once. `punctual restore` uses it too, so it must not import Celery."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from app.dispatch import planning
from app.models import TaskLike
from punctual import schedule_types


def is_one_time(schedule: Mapping[str, Any]) -> bool:
    return schedule_types.of(schedule).is_one_time


def has_one_slot(task: TaskLike, now: datetime) -> bool:
    """Whether a task is due only once, by its type or because its rule and bounds leave a single slot."""
    if is_one_time(task.schedule):
        return True
    if task.last_run_at is not None:
        return False
    table = planning.timetable(task, now)
    if table.calendar is not None and table.is_endless:  # an edit of its calendar may give it further slots
        return False
    return next(table.upcoming(task.next_run_at or now), None) is None
