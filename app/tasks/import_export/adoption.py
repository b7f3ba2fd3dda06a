"""Rules for an import that takes over existing tasks without an owner."""

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from app.models import SourceEntry, Task
from app.tasks.one_time import is_one_time

Fields = Mapping[str, Any]

REPETITION_ERROR = (
    "This task has completed, and adopting it with this definition would run it again."
    " Keep its schedule, or use another name."
)


def refusals(session: Session, tasks: Sequence[Task], owner_label: str) -> dict[str, str]:
    """Return the reason for each task that cannot be adopted, by name."""
    entries = select(SourceEntry.task_id, SourceEntry.source).where(SourceEntry.task_id.in_(task.id for task in tasks))
    sources = dict(session.execute(entries).all()) if tasks else {}
    reasons = {}
    for task in tasks:
        if task.id in sources:
            reasons[task.name] = f"This task belongs to the schedule of the app {sources[task.id]}. Use another name."
        elif owner := task.labels.get(owner_label):
            reasons[task.name] = (
                f"This task has the owner {owner}. Remove its label {owner_label}, or use another name."
            )
    return reasons


def with_stored_time(item: Fields, task: Task) -> Fields:
    """Keep the time of a one-time task if the item gives none, because its new label is no reason to run again."""
    schedule = item["schedule"]
    if is_one_time(task.schedule) and schedule.get("type") == task.schedule["type"] and schedule.get("at") is None:
        return {**item, "schedule": task.schedule}
    return item
