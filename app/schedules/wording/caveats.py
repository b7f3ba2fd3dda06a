"""Warnings about surprising slots: daylight saving time, short months, uneven steps and long waits."""

import functools
import itertools
import operator
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim

from app.schedules import definitions, plain_slots, timetable, timezones
from app.schedules.recurrence import cron, rrule
from app.schedules.wording import descriptions
from punctual.text import wording

YEAR = timedelta(days=366)

_SHORT_MONTHS = {
    31: "Day 31: runs only in months with 31 days.",
    30: "Day 30: does not run in February.",
    29: "Day 29: runs in February only in leap years.",
}
_MONTH_LENGTHS = (31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_FIELD_RANGES = (
    ("minutes", 60, "at 0 each hour, so the last gap is shorter"),
    ("hours", 24, "at 0 each day, so the last gap is shorter"),
    ("days of the month", 31, "on day 1 of each month, so the last gap differs"),
    ("months", 12, "in January, so the last gap is shorter"),
    ("weekdays", 7, "on Sunday, so the last gap is shorter"),
)
_WITHOUT_SUMMER_TIME = {"EST": "America/New_York", "MST": "America/Denver"}
MAX_LISTED_TIMES = 3
COMPARED_MONTHS = 36
_WEEK = 7
_WEEKS_OF_MONTH = {"1-7": 1, "8-14": 2, "15-21": 3, "22-28": 4}
_LAST_DAY = frozenset({-1, CronSim.LAST})


def warnings(
    table: timetable.Timetable, *, now: datetime, uses_planned_for: bool = False, with_clock_changes: bool = True
) -> list[str]:
    """Return a sentence for each surprise within the next year."""
    found = list(_long_waits(table, now))
    for part in _parts(table.schedule):
        found += [*_uneven_steps(part), *_short_months(part), *_every_minute(part), *_either_day(part)]
    if with_clock_changes:
        found += _clock_changes(table, now)
    found += _zone_warnings(getattr(table.schedule, "timezone", "UTC"))
    if not uses_planned_for:
        found += _month_warnings(table, now)
    return list(dict.fromkeys(found))


def _month_warnings(table: timetable.Timetable, now: datetime) -> list[str]:
    """Warn if a calendar moves a slot into another month, because a monthly job may then work on the wrong one."""
    since = max(now, table.starts_at or now)
    days = table.open_slots and table.open_slots.first_across_months(since, COMPARED_MONTHS)
    if not days or (table.ends_at is not None and table.ends_at.date() < days[1]):
        return []
    return [
        (
            f"A run can move into another month: that of {days[0]} runs on {days[1]}."
            " To know the month that a run stands for, use planned_for instead of scheduled_for."
        )
    ]


def _parts(schedule: definitions.Schedule) -> list[definitions.Schedule]:
    """Return one schedule for each cron expression."""
    if isinstance(schedule, definitions.Cron):
        return [replace(schedule, expression=expression, also=()) for expression in schedule.expressions]
    return [schedule]


def _zone_warnings(zone: str) -> Iterator[str]:
    """Warn of zones whose names suggest other times than they have."""
    if zone in _WITHOUT_SUMMER_TIME:
        yield f"{zone} has no daylight saving time. For local time all year, use {_WITHOUT_SUMMER_TIME[zone]}."
    elif match := re.fullmatch(r"Etc/GMT([+-])([1-9][0-9]?)", zone):
        offset = f"{'-' if match[1] == '+' else '+'}{match[2]}"
        yield f"{zone} is UTC{offset}, because these names have the opposite sign. Use a name such as Europe/Paris."


def _long_waits(table: timetable.Timetable, now: datetime) -> Iterator[str]:
    first = table.next_after(now)
    if isinstance(table.schedule, definitions.Now | definitions.Once):
        if first is None and isinstance(table.schedule, definitions.Once):
            yield "This time has passed: it runs at once."
    elif first is None:
        yield "No slot is left from now on."
    elif first > max(now, table.starts_at or now) + YEAR:  # a task with a late start waits on purpose
        yield f"No slot within a year: the first is on {descriptions.format_minute(first)} UTC."


def _uneven_steps(schedule: definitions.Schedule) -> Iterator[str]:
    """Warn of steps that do not divide their range, because cron restarts the steps at the beginning of the range."""
    if not isinstance(schedule, definitions.Cron):
        return
    for field, (name, size, restart) in zip(cron.normalize(schedule.expression).split(), _FIELD_RANGES, strict=True):
        # 0/90 and 0-59/90 are other spellings of */90
        span, _, digits = field.partition("/")
        step = int(digits) if digits.isdigit() and span in {"*", "0", f"0-{size - 1}"} else 1
        if step >= size:
            yield f"{field} in {name}: the step is longer than the range, so only its first value is left."
        elif size % step:
            yield f"{field} in {name}: restarts {restart}."


def _every_minute(schedule: definitions.Schedule) -> Iterator[str]:
    """Warn of `* */6` and `* 9`. A range of hours, as in `* 9-17`, is the usual way to poll during the day."""
    if not isinstance(schedule, definitions.Cron) or cron.matches_every_hour(schedule.expression):
        return
    minute, hour, *others = cron.normalize(schedule.expression).split()
    if minute == "*" and ("/" in hour or "-" not in hour):
        once = " ".join(["0", hour, *others])
        yield f"* in minutes: runs every minute of these hours. For one run in each, write {once}."


def _either_day(schedule: definitions.Schedule) -> Iterator[str]:
    if not isinstance(schedule, definitions.Cron):
        return
    minute, hour, day, month, weekday = cron.normalize(schedule.expression).split()
    if day.startswith("*") or weekday.startswith("*"):
        return
    advice = "To require both, use a schedule of type rrule with BYMONTHDAY and BYDAY."
    if day in _WEEKS_OF_MONTH and re.fullmatch("[0-7]|[A-Z]{3}", weekday):
        advice = f"To require both, write {minute} {hour} * {month} {weekday}#{_WEEKS_OF_MONTH[day]}."
    yield f"Day {day} and weekday {weekday}: runs on every day that matches either one. {advice}"


def _short_months(schedule: definitions.Schedule) -> Iterator[str]:
    days, months = _days_and_months(schedule)
    if days & _LAST_DAY:  # every month has a last day
        return
    for day in sorted(days):
        is_missing = any(_MONTH_LENGTHS[month - 1] < day for month in months)
        if day in _SHORT_MONTHS and day - 1 not in days and is_missing:
            yield _SHORT_MONTHS[day]


def _days_and_months(schedule: definitions.Schedule) -> tuple[frozenset[int], frozenset[int]]:
    """Return the days of the month that a schedule names, and their months."""
    match schedule:
        case definitions.Cron():
            fields = cron.parse(schedule.expression)
            is_starred = cron.normalize(schedule.expression).split()[2].startswith("*")
            matches_daily = (
                not fields.day_and and len({day for day in fields.weekdays if isinstance(day, int)} - {7}) == _WEEK
            )
            return frozenset(() if is_starred or matches_daily else fields.days), frozenset(fields.months)
        case definitions.Rrule():
            rule = rrule.compile_rule(schedule)
            days, months = rule.month_days
            return frozenset(() if rule.parts.setpos else days), frozenset(months)
        case _:
            return frozenset(), frozenset()


def _clock_changes(table: timetable.Timetable, now: datetime) -> Iterator[str]:
    """Warn of local times that do not exist or occur twice because the clock changes."""
    local_times = plain_slots.fixed_local_times(table.schedule)
    if local_times is None:
        return
    zone = ZoneInfo(getattr(table.schedule, "timezone", "UTC"))
    for change in timezones.changes(zone, now, now + YEAR):
        gap_start, gap_end = sorted((change.before, change.after))
        times = list(
            itertools.takewhile(functools.partial(operator.gt, gap_end), local_times(gap_start - timezones.SECOND))
        )
        if times and _is_slot(table, timezones.from_local(times[0], zone)):
            yield _clock_change_warning(times, change, zone)


def _is_slot(table: timetable.Timetable, slot: datetime) -> bool:
    return replace(table, jitter=timedelta(0)).next_after(slot - timedelta(microseconds=1)) == slot


def _clock_change_warning(times: list[datetime], change: timezones.Change, zone: ZoneInfo) -> str:
    text = descriptions.join_words(wording.abridge([f"{each:%H:%M}" for each in times], MAX_LISTED_TIMES))
    day, is_single = f"{times[0]:%Y-%m-%d}", len(times) == 1
    if change.after > change.before:
        verb, runs = ("does", "it runs once,") if is_single else ("do", "they run once, together,")
        return f"{day}: {text} {verb} not exist in {zone.key}; {runs} at {_time_after_gap(times[0], change)}."
    first = f"{timezones.from_local(times[0], zone).astimezone(UTC):%H:%M} UTC"
    verb, runs = ("comes", "it runs once") if is_single else ("come", "each runs once")
    return f"{day}: {text} {verb} twice in {zone.key}; {runs}, the first time (from {first})."


def _time_after_gap(skipped: datetime, change: timezones.Change) -> str:
    """Return the first local time after the gap, with its date if it is on another day than `skipped`."""
    return f"{change.after:%H:%M}" if change.after.date() == skipped.date() else f"{change.after:%Y-%m-%d %H:%M}"
