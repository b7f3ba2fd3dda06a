"""Rules for an import that takes over existing tasks without an owner."""

from collections.abc import Mapping
from typing import Any

from app.models import Task
from app.tasks.timing.one_time import is_one_time

Fields = Mapping[str, Any]

REPETITION_ERROR = (
    "This task has completed, and adopting it with this definition would run it again."
    " Keep its schedule, or use another name."
)


def with_stored_time(item: Fields, task: Task) -> Fields:
    """Keep the time of a one-time task if the item gives none, because its new label is no reason to run again."""
    schedule = item["schedule"]
    if is_one_time(task.schedule) and schedule.get("type") == task.schedule["type"] and schedule.get("at") is None:
        return {**item, "schedule": task.schedule}
    return item
