"""The warnings of a schedule's preview, for a task that was saved, except those of clock changes."""

import functools
from contextlib import suppress
from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from app import errors, schedules
from app.dispatch import planning
from app.enums import TaskState
from app.models import Calendar, Task
from app.schedules.calendars import working_days
from app.tasks.calendars import calendar_warnings
from app.tasks.timing import upcoming
from punctual import schedule_types

CLOCK_TOLERANCE = timedelta(minutes=1)
"""A time that has passed by less than this means now."""


def of_task(session: Session, task: Task, now: datetime, *, uses_planned_for: bool, is_changed: bool) -> list[str]:
    """Return the warnings about the coming slots of a task, and about its calendar."""
    schedule_type = schedule_types.of(task.schedule)
    if schedule_type.has_chosen_time:
        has_passed = task.next_run_at is not None and task.next_run_at < now - CLOCK_TOLERANCE
        return [upcoming.PASSED_WARNING] if has_passed and task.state == TaskState.ACTIVE else []
    name = task.schedule.get("calendar")
    calendar = session.get(Calendar, name) if name else None
    found = []
    if is_changed and task.next_run_at is not None and schedule_type.is_recurring:
        days = calendar.working_days if calendar else None
        minute = now.replace(second=0, microsecond=0)
        with suppress(errors.Invalid):  # a task whose schedule is unreadable or too slow can still be changed
            schedule = schedules.parse(task.schedule, now=now)
            found += _of_slots(schedule, task.starts_at, task.ends_at, days, minute, uses_planned_for=uses_planned_for)
    if calendar:
        found += calendar_warnings.urgent(calendar, now)
    return found


@functools.lru_cache(maxsize=256)  # the tasks of an import often share their schedule
def _of_slots(
    schedule: schedules.Schedule,
    starts_at: datetime | None,
    ends_at: datetime | None,
    days: str | None,
    now: datetime,
    *,
    uses_planned_for: bool,
) -> list[str]:
    table = schedules.Timetable(
        task_id=schedules.NO_TASK,
        schedule=schedule,
        starts_at=starts_at,
        ends_at=ends_at,
        calendar=working_days.decode(days) if days else None,
        limit=planning.MAX_TIME,
    )
    return schedules.warnings(table, now=now, uses_planned_for=uses_planned_for, with_clock_changes=False)
