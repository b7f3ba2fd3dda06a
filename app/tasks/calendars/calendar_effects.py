"""Finds the tasks whose coming slots an edit of their calendar changes."""

import functools
from bisect import bisect_left
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, replace
from datetime import date, datetime, time, timedelta
from typing import Any, NamedTuple, cast
from uuid import UUID
from zoneinfo import ZoneInfo

from sqlalchemy.orm import Session

from app import clock, errors, schedules
from app.dispatch import planning
from app.models import TaskLike
from app.schedules import definitions, history, plain_slots, policies, timezones
from app.schedules.calendars import closed_days, working_days
from app.tasks.calendars import calendars

MAX_CHECKED = 500
"""The number of tasks that are checked, in the order of their names."""

MAX_TIME = 1.0
"""Seconds after which no further task is checked, because the edit is not committed yet."""

HORIZON = timedelta(days=11 * 366)
"""How far ahead slots are compared."""


class _Change(NamedTuple):
    planned_for: datetime
    before: datetime | None
    after: datetime | None
    is_skipped: bool


@dataclass(frozen=True, kw_only=True)
class AffectedTask:
    """A task, and the first of its slots that changes. Without `before` it is new, and without `after` left out."""

    id: UUID
    name: str
    timezone: str
    planned_for: datetime
    before: datetime | None
    after: datetime | None
    is_skipped: bool


def save(session: Session, name: str, fields: calendars.Fields, public_days: Any) -> tuple[bool, dict[str, Any]]:
    """Like `calendars.save`. Return whether the calendar is new, and its summary.

    If its working days change, the summary has `affected_tasks` and `unchecked_tasks`.
    """
    now = calendars.lock(session, name)
    old = calendars.stored_days(session, name)
    calendars.save(session, name, fields, public_days)
    summary, new = calendars.summaries(session, now, name)[0], calendars.get(session, name).working_days
    if old is None or old == new:
        return old is None, summary
    affected, checked = _find(session, now, name, old, new)
    return False, summary | {"affected_tasks": affected, "unchecked_tasks": max(0, summary["tasks"] - checked)}


def preview(session: Session, name: str, fields: calendars.Fields, public_days: Any) -> tuple[bool, dict[str, Any]]:
    """Like `save`, but change nothing."""
    savepoint = session.begin_nested()
    try:
        return save(session, name, fields, public_days)
    finally:
        savepoint.rollback()


def _find(session: Session, now: datetime, name: str, old: str, new: str) -> tuple[list[AffectedTask], int]:
    """Return the affected tasks, and the number of tasks that were checked."""
    shared: dict[Hashable, _Change | None] = {}
    affected, checked = [], 0
    tasks, end = calendars.first_tasks(session, name, MAX_CHECKED), clock.monotonic() + MAX_TIME
    for task in tasks:
        if clock.monotonic() > end:
            break
        before = cast("TaskLike", planning.Replanned(task, calendar_days=old))
        try:
            key = planning.timing(before), task.slot_history, task.max_runs, task.run_count
            if key not in shared:
                shared[key] = _first_change(planning.current(before, now), new, now, end)
        except (errors.Invalid, ValueError, OverflowError):  # it counts as unchecked
            continue
        checked += 1
        if change := shared[key]:
            zone = task.schedule["timezone"]
            affected.append(AffectedTask(id=task.id, name=task.name, timezone=zone, **change._asdict()))
    return affected, checked


def _first_change(task: TaskLike, new_days: str, now: datetime, end: float) -> _Change | None:
    """Return the first slot that changes. Raise TooSlow if it is not found by the monotonic time `end`."""
    old = planning.timetable(task, now)
    new = planning.timetable(cast("TaskLike", planning.Replanned(task, calendar_days=new_days)), now)
    assert old.open_slots is not None
    assert new.open_slots is not None
    since = new.history.position
    for original in _moved_differently(old.open_slots, new.open_slots, max(since, task.starts_at or since)):
        if clock.monotonic() > end:
            raise errors.TooSlow
        if task.ends_at is not None and original > task.ends_at + 2 * working_days.MAX_MOVE:
            break
        before, after = _coming_slot(old, original, since), _coming_slot(new, original, since)
        if before != after:
            slot = old.slot_of(original) if before else None
            is_skipped = original in old.history.skips or bool(slot and policies.skip_key(slot) in (task.skips or ()))
            return _Change(original, before, after, is_skipped)
    return None


def _coming_slot(table: schedules.Timetable, original: datetime, since: datetime) -> datetime | None:
    """Return the slot of an original time without jitter, if the task will fire it."""
    assert table.open_slots is not None
    slot = table.open_slots.slot_of(original)
    if slot is None or slot <= since or not (table.starts_at or slot) <= slot <= (table.ends_at or slot):
        return None
    return None if table.history.is_over(original, history.times_of(table.open_slots.schedule)) else slot


def _moved_differently(old: closed_days.OpenSlots, new: closed_days.OpenSlots, since: datetime) -> Iterator[datetime]:
    """Yield the original times on the days that two calendars treat differently, for the slots from `since` on."""
    schedule, zone = old.schedule, ZoneInfo(old.schedule.timezone)
    rule = definitions.WithCalendar(on_closed=schedule.on_closed, working_day=schedule.working_day)
    days = _different_days(rule, old.days, new.days, since.date())
    if waiting := [span.after.date() for span in new.history.waiting]:
        count = (new.history.position.date() - min(waiting)).days
        recent = (min(waiting) + number * timezones.DAY for number in range(-1, count + 2))
        days = sorted({*days, *recent})
    position = 0
    while position < len(days):
        start = timezones.from_local(datetime.combine(days[position], time()), zone)
        for original in plain_slots.nominal_slots(replace(schedule, calendar=None), start - timezones.SECOND):
            day = original.astimezone(zone).date()
            if day != days[position]:
                position = max(position + 1, bisect_left(days, day))
                break
            yield original
        else:
            return


@functools.lru_cache(maxsize=16)
def _different_days(
    rule: definitions.WithCalendar, old: working_days.WorkingDays, new: working_days.WorkingDays, today: date
) -> list[date]:
    """Return the days whose slots move differently, unless both calendars put them into the past."""
    yesterday = today - timezones.DAY  # for time zones
    found = []
    for number in range(HORIZON.days):
        day = yesterday - working_days.MAX_MOVE + number * timezones.DAY
        before, after = closed_days.move(rule, old, day), closed_days.move(rule, new, day)
        if before != after and max(before or date.min, after or date.min) >= yesterday:
            found.append(day)
    return found
