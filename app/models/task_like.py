"""The type of a task that need not be an object of the ORM."""

from datetime import datetime, timedelta
from typing import Any, Protocol
from uuid import UUID

from app.models.base import JSON


class TaskLike(Protocol):
    """The columns that plan and send runs. A `Task` has them, and so do the cheaper rows that firing selects."""

    id: UUID
    bucket: int
    name: str
    target: str
    args: list[Any]
    kwargs: JSON
    queue: str
    priority: int
    schedule: JSON
    inherited_timezone: str | None
    skips: JSON | None
    slot_history: str | None
    calendar_days: str | None
    calendar_version: datetime | None
    calendar_fired_until: datetime | None
    starts_at: datetime | None
    ends_at: datetime | None
    max_runs: int | None
    jitter: timedelta
    overlap: str
    catchup_policy: str
    catchup_window: timedelta | None
    timeout: timedelta
    expires: timedelta | None
    message_headers: JSON
    message_priority: int | None
    sent_by: str
    max_lost: int | None
    limit: str | None
    next_run_at: datetime | None
    run_count: int
    last_run_at: datetime | None
    state: str
    updated_at: datetime
    version: int


def timezone_of(task: TaskLike) -> str:
    """Return the time zone in which the runs of a task see their slots."""
    zone: str = task.inherited_timezone or task.schedule.get("timezone", "UTC")
    return zone
