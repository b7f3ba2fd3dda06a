"""Find a time zone for a recurrence rule that RedBeat stores with a fixed UTC offset."""

from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import product
from zoneinfo import ZoneInfo

from dateutil import rrule

from punctual.converters.drafts import Unconvertible, zones
from punctual.types import Json

MINUTES_PER_DAY = 24 * 60
DAY_PARTS = {"bymonth", "bymonthday", "byyearday", "byweekno", "byweekday"}


def in_zone(parts: Json, starts: datetime) -> tuple[Json, datetime, str]:
    """Return a rule with the same slots, its start, and a zone without daylight saving time. May raise Unconvertible.

    No zone has -03:30 or +10:30 all year. Such a rule moves to UTC, or else to the nearest zone that can express it.
    """
    offset, names = starts.utcoffset() or timedelta(), _fixed_zones()
    if offset in names:
        return parts, starts, names[offset]
    for other in sorted(names, key=lambda other: (bool(other), abs(other - offset), other)):
        if (moved := _moved(parts, starts, other - offset)) is not None:
            return moved, starts.astimezone(ZoneInfo(names[other])), names[other]
    raise Unconvertible(
        f"no time zone has the offset {starts.tzname()} all year, or can express its rule."
        " Create this task with the name of your time zone"
    )


@cache
def _fixed_zones() -> dict[timedelta, str]:
    """Return a zone for each offset that some zone has all year."""
    months = [datetime.now(UTC) + timedelta(days=days) for days in range(0, 366, 30)]
    names = {timedelta(): "UTC"}
    for name in sorted(zones(), key=lambda name: (not name.startswith("Etc/"), name)):
        offset, *others = {month.astimezone(ZoneInfo(name)).utcoffset() for month in months}
        if offset is not None and not others:
            names.setdefault(offset, name)
    return names


def _moved(parts: Json, starts: datetime, shift: timedelta) -> Json | None:
    """Return the rule for a clock that is `shift` ahead, or None if its days, hours and minutes cannot say the same."""
    frequency, minutes_ahead = parts["freq"], shift // timedelta(minutes=1)
    hours, minutes = _hours_and_minutes(parts, starts)
    times = {hour * 60 + minute + minutes_ahead for hour, minute in product(hours, minutes)}
    counts_periods = parts.get("interval", 1) > 1 or "bysetpos" in parts
    selects_days = frequency < rrule.DAILY or DAY_PARTS & parts.keys() or (frequency == rrule.DAILY and counts_periods)
    changes_day = min(times) < 0 or max(times) >= MINUTES_PER_DAY or (starts + shift).date() != starts.date()
    splits_hour = len({(minute + minutes_ahead) // 60 for minute in {*minutes, starts.minute}}) > 1
    if (selects_days and changes_day) or (frequency == rrule.HOURLY and counts_periods and splits_hour):
        return None
    new_hours, new_minutes = {time // 60 % 24 for time in times}, {time % 60 for time in times}
    if len(new_hours) * len(new_minutes) != len(times):
        return None
    moved = {name: value for name, value in parts.items() if name not in {"byhour", "byminute"}}
    usual_hours, usual_minutes = _hours_and_minutes(moved, starts + shift)
    if new_hours != usual_hours:
        moved["byhour"] = sorted(new_hours)
    if new_minutes != usual_minutes:
        moved["byminute"] = sorted(new_minutes)
    return moved


def _hours_and_minutes(parts: Json, starts: datetime) -> tuple[set[int], set[int]]:
    """Return the hours and the minutes at which a rule may have slots."""
    hours = range(24) if parts["freq"] >= rrule.HOURLY else starts.hour
    minutes = range(60) if parts["freq"] >= rrule.MINUTELY else starts.minute
    return _as_set(parts.get("byhour", hours)), _as_set(parts.get("byminute", minutes))


def _as_set(value: int | list[int] | range) -> set[int]:
    return {value} if isinstance(value, int) else set(value)
