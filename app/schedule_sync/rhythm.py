"""When the interval of an entry starts again. Celery counts it from the last call, and a task from its anchor."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from app import schedules
from app.models import SourceEntry, Task
from app.tasks.timing import upcoming
from punctual import schedule_types

Fields = Mapping[str, Any]


class Start(NamedTuple):
    definition: Fields
    after: datetime | None
    """The task continues with the first slot after this time."""


def must_restart(entry: SourceEntry, task: Task, item: Fields, definition: Fields) -> bool:
    """Return whether an edit has moved the next call. Other edits keep the rhythm."""
    if not _counts_from_last_run(item, definition):
        return False
    # an unchanged entry is also sent after each edit of its task
    if item["is_rescheduled"] and item["digest"] != entry.digest:
        return True
    is_retimed = (definition["schedule"].get("every"), definition["starts_at"]) != (
        task.schedule.get("every"),
        task.starts_at,
    )
    return is_retimed or not entry.is_enabled


def start(now: datetime, item: Fields, definition: Fields, fired_at: datetime | None = None) -> Start:
    """Continue as the app's scheduler would. `fired_at` is the task's last slot, which the app may not know yet."""
    last_run_at = max(filter(None, [item["last_run_at"], fired_at]), default=None)
    if not _counts_from_last_run(item, definition):
        return Start(definition, last_run_at)
    schedule = schedules.dump(upcoming.parse(definition["schedule"], now))
    anchor, every = datetime.fromisoformat(schedule["anchor"]), timedelta(seconds=schedule["every"])
    due_at = max(now, anchor + ((item["last_run_at"] - anchor) // every + 1) * every)
    if fired_at:
        due_at = max(due_at, fired_at + every)
    due_at = upcoming.to_milliseconds(due_at)
    if (due_at - anchor) % every:
        schedule["anchor"] = due_at.isoformat()
    return Start({**definition, "schedule": schedule}, due_at - timedelta(milliseconds=1))


def _counts_from_last_run(item: Fields, definition: Fields) -> bool:
    return bool(
        item["counts_from_last_run"] and item["last_run_at"] and schedule_types.of(definition["schedule"]).has_anchor
    )
