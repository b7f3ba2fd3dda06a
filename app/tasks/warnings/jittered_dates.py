"""Warns if jitter can change the date that a placeholder makes of `scheduled_for`."""

import functools
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from uuid import UUID
from zoneinfo import ZoneInfo

from sqlalchemy.orm import Session

from app import errors, json_values, schedules
from app.arguments import placeholders, shifts
from app.dispatch import planning
from app.models import Task
from app.tasks.timing import chains

CHECKED_DAYS = 32
"""Number of coming days with slots to check. Those of a daily task include the end of a month."""

MAX_PLACEHOLDERS = 5

_TICK = timedelta(microseconds=1)
_FORMATTED = re.compile(rf"\{{\{{(?:url:|json:)?(scheduled_for(?:{shifts.PATTERN})?):([^{{}}]+)\}}\}}")
_TIME_OF_DAY = re.compile("%[HIMSTfp]")


def of_tasks(session: Session, tasks: Sequence[Task], now: datetime) -> dict[UUID, list[str]]:
    """Return the warnings of the tasks with such placeholders. A downstream task has the slots of its chain."""
    candidates = [task for task in tasks if (task.jitter or task.predecessor_id) and _find_dates(task)]
    followers = [task for task in candidates if task.predecessor_id]
    first_tasks: dict[UUID | None, Task] = {}
    for task in chains.with_predecessors(session, followers) if followers else ():
        first_tasks[task.id] = first_tasks.get(task.predecessor_id, task)
    return {task.id: _warnings(_find_dates(task), first_tasks.get(task.id, task), now) for task in candidates}


def _find_dates(task: Task) -> list[re.Match[str]]:
    dates = []
    for text in json_values.texts(placeholders.by_name(task.target, task.args, task.kwargs)):
        dates += [match for match in _FORMATTED.finditer(text) if not _TIME_OF_DAY.search(match[2])]
    return dates


def _warnings(dates: Sequence[re.Match[str]], first: Task, now: datetime) -> list[str]:
    if not first.jitter:
        return []
    since = max(now, first.starts_at or now).replace(second=0, microsecond=0)
    with suppress(errors.Invalid, OverflowError):  # a task with an unreadable or slow schedule can still be changed
        schedule = schedules.parse(first.schedule, now=now)
        for date in dates[:MAX_PLACEHOLDERS]:
            if _can_change(schedule, first.jitter, since, date[1], date[2]):
                problem = f"Jitter can move a run past midnight, so {date[0]} skips some dates and repeats others."
                return [f"{problem} Write {date[0].replace('scheduled_for', 'planned_for', 1)}."]
    return []


@functools.lru_cache(maxsize=256)  # the tasks of an import often share their schedule
def _can_change(schedule: schedules.Schedule, jitter: timedelta, since: datetime, key: str, date_format: str) -> bool:
    table = schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule, limit=planning.MAX_TIME)
    zone = ZoneInfo(getattr(schedule, "timezone", "UTC"))
    slot = table.next_after(since)
    for _ in range(CHECKED_DAYS):
        if slot is None:
            break
        shown = _shift(slot.astimezone(zone), key)
        next_day = datetime.combine(shown.date() + timedelta(days=1), time(), zone)
        midnight = slot + (next_day.astimezone(UTC) - shown.astimezone(UTC))
        late_slot = table.next_after(midnight - jitter)
        slot = table.next_after(midnight - _TICK)
        # jitter never reaches the next slot, so a slot at midnight stops it
        crosses = late_slot is not None and late_slot < midnight and slot != midnight
        if crosses and shown.strftime(date_format) != next_day.strftime(date_format):
            return True
    return False


def _shift(slot: datetime, key: str) -> datetime:
    if shift := shifts.SHIFTED.fullmatch(key):
        return shifts.apply(slot, int(shift["count"]), shift["unit"])
    return slot
