"""Parses RRULEs strictly: each part must be known, in range, and allowed together with the others."""

import functools
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from app import errors
from app.schedules import timezones

MAX_LENGTH = 1_000
MAX_COUNT = 1_000
MAX_INTERVAL = 1_000_000

WEEKDAYS = ("MO", "TU", "WE", "TH", "FR", "SA", "SU")
UNITS = {"HOURLY": timedelta(hours=1), "MINUTELY": timedelta(minutes=1), "SECONDLY": timedelta(seconds=1)}
FREQUENCIES = ("YEARLY", "MONTHLY", "WEEKLY", "DAILY", *UNITS)

Days = tuple[tuple[int, int], ...]
"""Pairs of a weekday and a number n: the nth of these weekdays in the month or year, or all of them if n is 0."""

_MAX_LIST = 366

_OTHER_LINES = {
    "EXDATE": "remove it, and name only the wanted days by BYMONTH, BYMONTHDAY or BYDAY",
    "EXRULE": "remove it, and name only the wanted days by BYMONTH, BYMONTHDAY or BYDAY",
    "RDATE": "register a task of type once for each further date",
    "DTSTART": "DTSTART goes into “starts”, and its zone into “timezone”",
}
"""Other lines of iCalendar files, and how to replace them."""


@dataclass(frozen=True, kw_only=True)
class RuleParts:
    """The parts of a rule. Missing parts are empty."""

    freq: str
    interval: int = 1
    count: int | None = None
    until: datetime | None = None
    week_start: int = 0
    month: tuple[int, ...] = ()
    monthday: tuple[int, ...] = ()
    yearday: tuple[int, ...] = ()
    weekno: tuple[int, ...] = ()
    day: Days = ()
    hour: tuple[int, ...] = ()
    minute: tuple[int, ...] = ()
    second: tuple[int, ...] = ()
    setpos: tuple[int, ...] = ()

    @property
    def is_subdaily(self) -> bool:
        return self.freq in UNITS

    @property
    def unit(self) -> timedelta:
        return UNITS[self.freq]

    @property
    def has_by_parts(self) -> bool:
        """Whether BY... parts name times or days. Otherwise the slots follow only from DTSTART and INTERVAL."""
        return any((self.month, self.monthday, self.yearday, self.day, self.hour, self.minute, self.second))


@functools.lru_cache(maxsize=1024)
def parse(rule: str) -> RuleParts:
    """Parse a rule. Raise Invalid if it has an error."""
    line = rule.strip().upper().removeprefix("RRULE:")
    for name, advice in _OTHER_LINES.items():
        if name in line:
            raise errors.Invalid(f"A rule is one line such as FREQ=DAILY;BYHOUR=9, without {name}: {advice}.")
    if re.search(r"\s|RRULE", line):
        raise errors.Invalid("A rule is one line such as FREQ=DAILY;BYHOUR=9.")
    values: dict[str, Any] = {}
    for part in line.removesuffix(";").split(";"):
        name, _, text = part.partition("=")
        if name not in _READERS:
            raise errors.Invalid(f"The part “{part}” is not known; parts look like FREQ=DAILY or BYDAY=MO,TU.")
        field, reader = _READERS[name]
        if field in values:
            raise errors.Invalid(f"{name} appears twice.")
        values[field] = reader(name, text)
    if "freq" not in values:
        raise errors.Invalid("FREQ is missing.")
    parts = RuleParts(**values)
    _check(parts)
    return parts


def _choice(name: str, text: str, values: tuple[str, ...]) -> str:
    if text not in values:
        raise errors.Invalid(f"{name} is one of {', '.join(values)}.")
    return text


def _frequency(name: str, text: str) -> str:
    return _choice(name, text, FREQUENCIES)


def _week_start(name: str, text: str) -> int:
    return WEEKDAYS.index(_choice(name, text, WEEKDAYS))


def _number(low: int, high: int) -> Callable[[str, str], int]:
    def read_one(name: str, text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,9}", text) or not low <= int(text) <= high:
            raise errors.Invalid(f"{name} is a whole number from {low} to {high:,}.")
        return int(text)

    return read_one


def _count(name: str, text: str) -> int:
    if re.fullmatch(r"[0-9]{1,9}", text) and int(text) > MAX_COUNT:
        raise errors.Invalid(f"COUNT is {MAX_COUNT:,} at most: for more use the task's max_runs.")
    return _number(1, MAX_COUNT)(name, text)


def _numbers(low: int, high: int, *, negative: bool = False) -> Callable[[str, str], tuple[int, ...]]:
    sign, negative_range = ("[+-]?", f", or -{high} to -{low}") if negative else ("", "")

    def read_many(name: str, text: str) -> tuple[int, ...]:
        items = text.split(",")
        is_valid = all(re.fullmatch(sign + "[0-9]{1,3}", each) and low <= abs(int(each)) <= high for each in items)
        if not is_valid or len(items) > _MAX_LIST:
            raise errors.Invalid(f"{name} lists numbers from {low} to {high}{negative_range}.")
        return tuple(sorted({int(each) for each in items}))

    return read_many


def _days(name: str, text: str) -> Days:
    matches = [re.fullmatch(r"([+-]?[0-9]{1,2})?(MO|TU|WE|TH|FR|SA|SU)", match) for match in text.split(",")]
    days = {(WEEKDAYS.index(match[2]), int(match[1] or 0)) for match in matches if match is not None}
    is_invalid = any(match is None or (match[1] and not 1 <= abs(int(match[1])) <= 53) for match in matches)  # noqa: PLR2004 - weeks
    if is_invalid:
        raise errors.Invalid(f"{name} lists weekdays such as MO,FR or 1MO,-1FR.")
    return tuple(sorted(days))


def _until(_name: str, text: str) -> datetime:
    """Return an aware datetime for a UTC time, and a naive datetime for a local time. A date means its last second."""
    match = re.fullmatch(r"([0-9]{8})(T[0-9]{6}(Z?))?", text)
    message = "UNTIL looks like 20261231, 20261231T180000 or 20261231T180000Z."
    if match is None:
        raise errors.Invalid(message)
    try:
        time = datetime.strptime(match[1] + (match[2] or "T235959").removesuffix("Z"), "%Y%m%dT%H%M%S")  # noqa: DTZ007
    except ValueError:
        raise errors.Invalid(message) from None
    if not timezones.MIN_TIME.year <= time.year < timezones.MAX_TIME.year:
        raise errors.Invalid(f"UNTIL lies from {timezones.MIN_TIME.year} to {timezones.MAX_TIME.year - 1}.")
    return time.replace(tzinfo=UTC) if match[3] else time


_READERS: Mapping[str, tuple[str, Callable[[str, str], Any]]] = {
    "FREQ": ("freq", _frequency),
    "INTERVAL": ("interval", _number(1, MAX_INTERVAL)),
    "COUNT": ("count", _count),
    "UNTIL": ("until", _until),
    "WKST": ("week_start", _week_start),
    "BYMONTH": ("month", _numbers(1, 12)),
    "BYMONTHDAY": ("monthday", _numbers(1, 31, negative=True)),
    "BYYEARDAY": ("yearday", _numbers(1, 366, negative=True)),
    "BYWEEKNO": ("weekno", _numbers(1, 53, negative=True)),
    "BYDAY": ("day", _days),
    "BYHOUR": ("hour", _numbers(0, 23)),
    "BYMINUTE": ("minute", _numbers(0, 59)),
    "BYSECOND": ("second", _numbers(0, 59)),
    "BYSETPOS": ("setpos", _numbers(1, 366, negative=True)),
}


def _check(rule: RuleParts) -> None:
    """Reject rules that RFC 5545 forbids, and a few that would take too long to compute."""
    for is_invalid, message in (
        (rule.count is not None and rule.until is not None, "COUNT and UNTIL exclude each other."),
        (rule.weekno and rule.freq != "YEARLY", "BYWEEKNO needs FREQ=YEARLY."),
        (rule.yearday and rule.freq in ("MONTHLY", "WEEKLY", "DAILY"), "BYYEARDAY does not fit this FREQ."),
        (rule.monthday and rule.freq == "WEEKLY", "BYMONTHDAY does not fit FREQ=WEEKLY."),
        (_has_nth(rule) and not _allows_nth(rule), "A numbered day such as 1MO needs FREQ=MONTHLY or YEARLY."),
        (rule.setpos and rule.freq not in ("MONTHLY", "YEARLY"), "BYSETPOS needs FREQ=MONTHLY or YEARLY."),
        (rule.setpos and not _selects_days(rule), "BYSETPOS picks among days: name days, and one time of the day."),
        (
            rule.is_subdaily and rule.has_by_parts and not _divides_day(rule),
            "Beside BY… parts, INTERVAL must divide a day evenly.",
        ),
    ):
        if is_invalid:
            raise errors.Invalid(message)


def _has_nth(rule: RuleParts) -> bool:
    return any(nth for _, nth in rule.day)


def _allows_nth(rule: RuleParts) -> bool:
    return rule.freq in ("MONTHLY", "YEARLY") and not rule.weekno


def _selects_days(rule: RuleParts) -> bool:
    one_time = max(len(rule.hour), len(rule.minute), len(rule.second)) <= 1
    return one_time and bool(rule.day or rule.monthday or rule.yearday or rule.weekno or rule.month)


def _divides_day(rule: RuleParts) -> bool:
    return timezones.DAY % (rule.interval * rule.unit) == timedelta(0)
