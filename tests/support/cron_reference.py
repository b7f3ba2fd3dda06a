"""A second implementation of cron expressions, which checks every real minute against the local clock.

It shares no code with `app.schedules`. It is slow and simple on purpose.
"""

import calendar
import functools
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)

MONTHS = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"]
WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]
NAMES = {name: k for k, name in enumerate(MONTHS, start=1)} | {name: k for k, name in enumerate(WEEKDAYS)}


@functools.cache
def minutes(zone: str, start: datetime, days: int) -> list[tuple[datetime, datetime]]:
    """Return each real minute of a period with the local time that clocks show."""
    timezone, count = ZoneInfo(zone), days * 24 * 60
    instants = (start + step * MINUTE for step in range(count))
    return [(instant, instant.astimezone(timezone).replace(tzinfo=None, fold=0)) for instant in instants]


@functools.cache
def changes(zone: str, year: int) -> list[datetime]:
    """Return the hours of a year in which the clock of a zone changes."""
    timezone = ZoneInfo(zone)
    start = datetime(year, 1, 1, tzinfo=UTC)
    hours = [start + step * HOUR for step in range(366 * 24)]
    offsets = [hour.astimezone(timezone).utcoffset() for hour in hours]
    return [hours[k] for k in range(1, len(hours)) if offsets[k] != offsets[k - 1]]


def slots(expression: str, window: Iterable[tuple[datetime, datetime]]) -> list[datetime]:
    """Return the slots of an expression, which must be those that the server computes."""
    hours = _values(expression.split()[1], 0, 23)
    return matching_minutes(make_matcher(expression), window, matches_every_hour=hours == set(range(24)))


def matching_minutes(
    match: Callable[[datetime], bool], window: Iterable[tuple[datetime, datetime]], *, matches_every_hour: bool
) -> list[datetime]:
    """Return the minutes in which a schedule is due.

    If it matches every hour, each minute whose local time matches is due. Otherwise each local time is due once, and a
    time that a clock change omits is due after the gap.
    """
    instants: list[datetime] = []
    latest: datetime | None = None  # the latest local time so far
    for instant, minute in window:
        if matches_every_hour or latest is None:
            due = match(minute)
        elif minute <= latest:
            due = False
        else:
            new = (latest + step * MINUTE for step in range(1, (minute - latest) // MINUTE + 1))
            due = any(map(match, new))
        if due:
            instants.append(instant)
        latest = minute if latest is None else max(latest, minute)
    return instants


def make_matcher(expression: str) -> Callable[[datetime], bool]:
    minute, hour, day, month, weekday = expression.upper().split()
    at_minutes, at_hours, in_months = _values(minute, 0, 59), _values(hour, 0, 23), _values(month, 1, 12)

    @functools.cache
    def matches_date(when: date) -> bool:
        by_day, by_weekday = _matches_day(day, when), _matches_weekday(weekday, when)
        either_matches = not (day.startswith("*") or weekday.startswith("*"))
        return when.month in in_months and ((by_day or by_weekday) if either_matches else (by_day and by_weekday))

    return lambda local: local.minute in at_minutes and local.hour in at_hours and matches_date(local.date())


def _matches_day(field: str, when: date) -> bool:
    last = calendar.monthrange(when.year, when.month)[1]
    for term in field.split(","):
        if term == "L":
            matches = when.day == last
        elif term == "LW":
            working_days = [d for d in range(1, last + 1) if date(when.year, when.month, d).weekday() < 5]
            matches = when.day == working_days[-1]
        else:
            matches = when.day in _values(term, 1, 31)
        if matches:
            return True
    return False


def _matches_weekday(field: str, when: date) -> bool:
    today = when.isoweekday() % 7
    last = calendar.monthrange(when.year, when.month)[1]
    for term in field.split(","):
        if "#" in term:
            name, nth = term.split("#")
            matches = today == _number(name) % 7 and (when.day - 1) // 7 + 1 == int(nth)
        elif term.endswith("L"):
            matches = today == _number(term[:-1]) % 7 and when.day > last - 7
        else:
            matches = today in {value % 7 for value in _values(term, 0, 7)}
        if matches:
            return True
    return False


def _values(field: str, low: int, high: int) -> set[int]:
    values_: set[int] = set()
    for term in field.split(","):
        span, _, step = term.partition("/")
        first, dash, end = span.partition("-")
        if span == "*":
            values = range(low, high + 1)
        elif dash:
            around = 7 if _number(end) < _number(first) else 0  # for ranges such as FRI-MON; callers compute modulo 7
            values = range(_number(first), _number(end) + around + 1)
        elif step:
            values = range(_number(first), high + 1)
        else:
            values = range(_number(first), _number(first) + 1)
        values_ |= set(values[:: int(step or 1)])
    return values_


def _number(text: str) -> int:
    return int(NAMES.get(text, text))
