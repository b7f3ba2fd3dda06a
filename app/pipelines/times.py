"""The times of a wait and of the chains that it awaits. Reads no database and no clock.

`own` is the first task of the wait's chain, and `first` that of an awaited chain.
"""

import math
from collections import deque
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import islice, pairwise

from app import errors, schedules
from app.dispatch import planning
from app.dispatch.planning import MICROSECOND
from app.pipelines.rows import (
    TaskRow,
    Timed,
)
from app.schedules import timezones
from app.schedules.calendars import working_days
from punctual import schedule_types

SCHEDULE_ERRORS = (errors.Invalid, errors.TooSlow, ValueError, OverflowError)
"""The errors of a stored schedule whose slots cannot be computed."""

MIN_CALENDAR_MOVE = timedelta(hours=23)
"""A calendar moves a slot by whole days, and a day may have 23 hours."""

MAX_AHEAD = timedelta(hours=6)
"""Without `ahead`, an input may be due a quarter of a period after its wait, but no later than this."""

SUMMER_TIME = timedelta(hours=1)

COMPARED_SLOTS = 8
"""The coming slots from which the length of a period is computed."""

MAX_SEARCH = timedelta(days=3_000)
"""How far back a previous slot is searched."""


def is_manual(slot: datetime) -> bool:
    """Return whether a slot is that of a manual run. Its downstream runs share it."""
    return bool(slot.microsecond % 1000)


def is_repeat(run: Timed) -> bool:
    """Return whether a run, or one before it in its chain, repeats a scheduled run with other arguments."""
    return is_manual(run.scheduled_for) and not is_manual(run.planned_for or run.scheduled_for)


def time_of(run: Timed, own: TaskRow | None) -> datetime:
    """Return the time for which a run waits: its slot without jitter, but on the day to which a calendar moved it.

    Only a repeat needs `own`.
    """
    slot = run.scheduled_for
    planned = run.planned_for or slot
    if own and is_repeat(run) and (open_slots := timetable(own, planned).open_slots):
        return open_slots.slot_of(planned) or planned
    return planned if is_manual(slot) or timedelta(0) <= slot - planned < MIN_CALENDAR_MOVE else slot


def has_slots(task: TaskRow) -> bool:
    return schedule_types.of(task.schedule).has_slots


def has_series(task: TaskRow) -> bool:
    """Return whether the schedule of a task computes all its slots."""
    return schedule_types.of(task.schedule).slots is schedule_types.Slots.SERIES


def recurs(first: TaskRow) -> bool:
    """Return whether a chain has recurring slots. It is false if its first task is unknown."""
    schedule_type = schedule_types.of(first.schedule)
    return schedule_type.is_recurring and not schedule_type.has_upstream


def gap_from_end(task: TaskRow) -> timedelta | None:
    """Return the interval of a task with `from_end`, whose timetable does not know its slots."""
    return timedelta(seconds=task.schedule["every"]) if schedule_types.of(task.schedule).counts_from_end else None


def timetable(task: TaskRow, at: datetime) -> schedules.Timetable:
    """Return the slots of a task without its bounds, so that the last success of an ended task does not last."""
    calendar = working_days.decode(task.calendar_days) if task.calendar_days else None
    schedule = schedules.parse(task.schedule, now=at)
    return schedules.Timetable(
        task_id=task.id, schedule=schedule, jitter=task.jitter, calendar=calendar, limit=planning.MAX_TIME
    )


def period_length(own: TaskRow, at: datetime) -> timedelta | None:
    """Return the shortest usual time between two slots, or None if the chain does not recur."""
    if not has_series(own):
        return gap_from_end(own)
    slots = islice(_without_jitter(own, at).upcoming(at), COMPARED_SLOTS)
    gaps = sorted(later - earlier for earlier, later in pairwise(slots))
    return max(gaps[:2], default=None)  # the shortest may be a day of 23 hours


def period_start(own: TaskRow, at: datetime) -> datetime:
    """Return the start of a wait's period. A manual run belongs to the period in which it was started."""
    return _start_by(own, at) if is_manual(at) and has_series(own) else at


def period_end(own: TaskRow, at: datetime) -> datetime:
    """Return when the next period of a wait begins."""
    return (_without_jitter(own, at).next_after(at) if has_series(own) else None) or timezones.MAX_TIME


def previous_start(own: TaskRow, at: datetime) -> datetime | None:
    """Return the start of a wait's previous period, or None if its schedule has no series."""
    return _start_by(own, period_start(own, at) - MICROSECOND) if has_series(own) else None


def _start_by(own: TaskRow, time: datetime) -> datetime:
    if slot := _last_slot(_without_jitter(own, time), time):
        return slot
    # an interval has no slot before its anchor
    end, length = period_end(own, time), period_length(own, time)
    return end - length * math.ceil((end - time) / length) if length else time


def looks_at(first: TaskRow, own: TaskRow, at: datetime, ahead: timedelta | None) -> datetime:
    """Return the time at which a wait checks a chain: its own, or that of a slot which is due shortly after it."""
    if first.id == own.id or not has_series(first):
        return at
    start, slots = period_start(own, at), _without_jitter(first, at)
    slot = slots.next_after(start)
    if slot is None or slot - start > (MAX_AHEAD if ahead is None else ahead) + SUMMER_TIME:
        return at
    end = period_end(own, start)
    usual = slots.next_after(end) if end < timezones.MAX_TIME else None
    # the change of the clocks may lie between the wait and its input
    extra = SUMMER_TIME if usual and (slot - start) - (usual - end) == SUMMER_TIME else timedelta(0)
    if ahead is not None:
        until = min(start + ahead + extra, end - MICROSECOND)
        return max(at, _last_slot(slots, until) or at) if slot <= until else at
    length = period_length(own, start) if has_series(own) else None
    if length is None or slot - start > min(length / 4, MAX_AHEAD) + extra:
        return at
    is_more_frequent = list(islice(slots.between(start - length / 2, slot + length / 2), 2)) != [slot]
    is_less_frequent = list(islice(slots.between(slot - length * 1.25, slot + length * 1.25), 2)) == [slot]
    return at if is_more_frequent or is_less_frequent else max(at, slot)


def wait_before(first: TaskRow, own: TaskRow, ahead: timedelta | None, time: datetime) -> datetime:
    """Return the slot of a wait that is due before a time of a chain, but waits for it. Otherwise return the time."""
    if time == timezones.MAX_TIME or not has_series(own):
        return time
    slot = _last_slot(_without_jitter(own, time), time - MICROSECOND)
    return slot if slot and looks_at(first, own, slot, ahead) >= time else time


def _without_jitter(task: TaskRow, at: datetime) -> schedules.Timetable:
    return replace(timetable(task, at), jitter=timedelta(0))


def _last_slot(table: schedules.Timetable, until: datetime) -> datetime | None:
    span = timedelta(minutes=1)
    while span < MAX_SEARCH:  # a timetable only goes forward
        if slots := deque(table.between(until - span, until), maxlen=1):
            return slots[0]
        span *= 4
    return None
