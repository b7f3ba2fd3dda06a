"""The fields "Starts at" and "Ends on" of the task form."""

from datetime import datetime, timedelta

from app import errors
from app.models import Task
from web.ui import form_values

LAST_TIME = "23:59:59.999"


def parse_end(day: str, time: str, zone: str) -> str | None:
    """Return the instant at which a task ends. Without a time, it is the end of the day. May raise Invalid."""
    if time and not day:
        raise errors.Invalid(errors={"ends_at": ["Choose a day, or remove the time beside it."]})
    if not day:
        return None
    return form_values.parse_local_time(f"{day}T{time or LAST_TIME}", zone, "ends_at")


def format_end(instant: datetime | None, zone: str) -> dict[str, str]:
    """Return the texts of the two fields."""
    day, _, time = form_values.format_local_time(instant, zone).partition("T")
    return {"ends_at": day, "ends_time": "" if LAST_TIME.startswith(time) else time}


def anchor(typed: str | None, start: str | None, task: Task | None) -> str | None:
    """Return the first slot of an interval. It is the task's start, unless somebody has chosen another time."""
    if not typed:
        return start
    if not start or task is None or _is_shown_as(task.starts_at, start):
        return typed
    # the form of an existing task shows its anchor, even if that was only a default
    was_default = _is_shown_as(task.created_at, typed) or _is_shown_as(task.starts_at, typed)
    return start if was_default else typed


def _is_shown_as(instant: datetime | None, text: str) -> bool:
    return instant is not None and timedelta(0) <= instant - datetime.fromisoformat(text) < timedelta(seconds=1)
