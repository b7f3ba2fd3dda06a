"""Computes the slots of many thousand schedules within a period of about a day.

The slots are whole seconds from the start of the period. They equal those of a `Timetable` without bounds and jitter.
For cron expressions this module combines the matching days with the times of a day, because searching for each slot
would be slow.
"""

import functools
from bisect import bisect_left
from collections.abc import Sequence
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

from app.schedules import definitions, timetable, timezones
from app.schedules.calendars import working_days
from app.schedules.recurrence import cron

CPU_SECONDS = 0.5
"""Seconds of processor time for one schedule."""

_DAY = timedelta(days=1)
_SECOND = timedelta(seconds=1)
_TICK = timedelta(microseconds=1)


def offsets(
    schedule: definitions.Schedule, start: datetime, end: datetime, calendar: working_days.Calendar | None = None
) -> Sequence[int]:
    """Return the slots with start <= slot < end, ascending, in seconds from `start`. May raise Invalid."""
    if isinstance(schedule, definitions.Cron) and calendar is None:
        utc_offset = _constant_utc_offset(schedule.timezone, start, end)
        if utc_offset is not None:
            by_expression = [_cron_offsets(each, start, end, utc_offset) for each in schedule.expressions]
            return sorted(set().union(*by_expression)) if schedule.also else by_expression[0]
    table = timetable.Timetable(task_id=timetable.NO_TASK, schedule=schedule, calendar=calendar, limit=CPU_SECONDS)
    slots = table.between(start - _TICK, end - _TICK)
    return [(slot - start) // _SECOND for slot in slots]


def _cron_offsets(expression: str, start: datetime, end: datetime, utc_offset: timedelta) -> list[int]:
    """Return the slots of a cron expression in a time zone with this offset from UTC for the whole period."""
    minute, hour, day_fields = cron.normalize(expression).split(maxsplit=2)
    length = (end - start) // _SECOND
    times = _times(minute, hour)
    offsets_: list[int] = []
    for midnight in _midnights(day_fields, start, end, utc_offset):
        first, last = bisect_left(times, -midnight), bisect_left(times, length - midnight)
        offsets_ += [midnight + second for second in times[first:last]]
    return offsets_


@functools.lru_cache(maxsize=1024)
def _midnights(day_fields: str, start: datetime, end: datetime, utc_offset: timedelta) -> tuple[int, ...]:
    """Return the midnights of the matching days in seconds from `start`. The first one may be negative."""
    local_start, local_end = start.replace(tzinfo=None) + utc_offset, end.replace(tzinfo=None) + utc_offset
    first = datetime(local_start.year, local_start.month, local_start.day)  # noqa: DTZ001 - a wall-clock time
    days = (first + number * _DAY for number in range((local_end - first) // _DAY + 1))
    return tuple((day - local_start) // _SECOND for day in days if _matches_day(day_fields, day.date()))


@functools.lru_cache(maxsize=4096)
def _times(minute: str, hour: str) -> tuple[int, ...]:
    """Return the matching times of a day in seconds from midnight."""
    hours, minutes = cron.parse(f"* {hour} * * *").hours, cron.parse(f"{minute} * * * *").minutes
    return tuple(hour_ * 3600 + minute_ * 60 for hour_ in sorted(hours) for minute_ in sorted(minutes))


@functools.lru_cache(maxsize=4096)
def _matches_day(day_fields: str, day: date) -> bool:
    """Return whether the day matches the last three fields of the expression."""
    midnight = datetime(day.year, day.month, day.day)  # noqa: DTZ001 - as above
    return next(cron.local_times(f"0 0 {day_fields}", midnight - _SECOND), None) == midnight


@functools.lru_cache(maxsize=2048)
def _constant_utc_offset(name: str, start: datetime, end: datetime) -> timedelta | None:
    """Return a zone's offset from UTC, or None if it changes during the period, the day before or the day after."""
    zone = ZoneInfo(name)
    if next(timezones.changes(zone, start - _DAY, end + _DAY), None) is not None:
        return None
    return start.astimezone(zone).utcoffset()
