"""Parses cron expressions with cronsim, and computes matching local times. `timezones` converts these to UTC."""

import copy
import functools
import re
from collections.abc import Iterator
from datetime import datetime

from cronsim import CronSim, CronSimError

from app import errors
from app.schedules import timezones
from punctual.text import weekdays

MAX_LENGTH = 255

NICKNAMES = {
    "@HOURLY": "0 * * * *",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@WEEKLY": "0 0 * * 0",
    "@MONTHLY": "0 0 1 * *",
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
}

FIELDS = {
    "minute": "0 to 59",
    "hour": "0 to 23",
    "day of month": "1 to 31",
    "month": "1 to 12 or JAN to DEC",
    "day of week": "0 to 7 or SUN to SAT",
}
"""The fields of an expression, and the values of each."""

HOURS = 24

_MONTHS = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
_ZONE = re.compile(r"(UTC|GMT)?[+-][0-9:]{1,5}|[A-Z]{1,2}[SD]T|[A-Z]{4,}/[A-Z_/-]{4,}", re.IGNORECASE)
"""A word that is meant as a time zone, although it is not the name of one."""

_UNSUPPORTED = (
    (r"\?", "write * instead of ?"),
    (r"H(\(.*\))?(/.*)?", "choose a number instead of H, and spread tasks by “jitter”"),
    (r"L-([0-9]{1,2})", "use a schedule of type rrule with the rule FREQ=MONTHLY;BYMONTHDAY={}"),
    (r"[0-9]{1,2}W", "name a day without W, or use LW for the last weekday of the month"),
)
"""Patterns of terms that only other schedulers support, and the replacement for each."""

_START = datetime(2000, 1, 1)  # noqa: DTZ001 - a local time, from which `parse` searches for a first match


@functools.lru_cache(maxsize=2048)
def parse(expression: str) -> CronSim:
    """Parse an expression. Raise Invalid if it has an error or never matches.

    Copy the result before you iterate over it, because the iteration changes it.
    """
    _reject_zone(expression)
    fields = normalize(expression).split()
    _check_field_count(fields)
    for position, field in enumerate(fields):
        _check_field(position, field)
    try:
        schedule = CronSim(" ".join(fields), _START)
        next(copy.copy(schedule))
    except (CronSimError, StopIteration):  # each field is valid, so only their combination never matches
        raise errors.Invalid("This never happens: no month that it names has such a day.") from None
    return schedule


def normalize(expression: str) -> str:
    """Return the five fields in upper case, without nicknames and without ranges over Sunday."""
    expression_text = " ".join(expression.upper().split())
    if expression_text.startswith("@") and expression_text not in NICKNAMES:
        nicknames = ", ".join(name.lower() for name in NICKNAMES)
        raise errors.Invalid(f"This nickname is not known; these are: {nicknames}.")
    return weekdays.expand(NICKNAMES.get(expression_text, expression_text))


def matches_every_hour(expression: str) -> bool:
    """Return whether an expression matches in every hour. If so, clock changes do not move its slots."""
    return len(parse(expression).hours) == HOURS


def local_times(expression: str, after: datetime) -> Iterator[datetime]:
    """Yield the matching local times strictly after `after`."""
    schedule = copy.copy(parse(expression))
    schedule.dt = after.replace(microsecond=0)
    for local in schedule:
        if local.year >= timezones.MAX_TIME.year:
            return
        yield local


def _reject_zone(expression: str) -> None:
    words = expression.split()
    has_extra_word = len(words) > (1 if "@" in expression else len(FIELDS))
    for word in words[:1] + words[-1:]:
        name = word.strip("()[]")
        if "TZ=" in word.upper() or (has_extra_word and (_ZONE.fullmatch(name) or timezones.find(name))):
            raise errors.Invalid(f"Remove “{word}”, and give the time zone in the field “timezone”.")


def _check_field_count(fields: list[str]) -> None:
    if any(field.startswith(",") for field in fields[1:]) or any(field.endswith(",") for field in fields[:-1]):
        raise errors.Invalid("Remove the space beside the comma, because spaces separate the fields.")
    if len(fields) in (len(FIELDS) + 1, len(FIELDS) + 2) and re.search("[0-9]{4}", fields[-1]):
        raise errors.Invalid(
            f"“{fields[-1]}” is a year, which an expression cannot have. For one date use a schedule of type once;"
            " for some years set the task's starts_at and ends_at."
        )
    if len(fields) == len(FIELDS) + 1:
        raise errors.Invalid(
            "This has six fields; five are read: minute, hour, day of month, month, day of week."
            " For seconds use an interval."
        )
    if len(fields) != len(FIELDS):
        raise errors.Invalid(
            f"An expression has five fields, this has {len(fields)}: minute, hour, day of month, month, day of week."
        )


def _check_field(position: int, field: str) -> None:
    """Validate one field by itself, so that the error can name it."""
    name, values = [*FIELDS.items()][position]
    for term in field.split(","):
        for pattern, advice in _UNSUPPORTED:
            if match := re.fullmatch(pattern, term):
                day_from_end = -int(match[1]) - 1 if term.startswith("L-") else ""
                raise errors.Invalid(f"“{term}” in the {name} is not supported: {advice.format(day_from_end)}.")
        _check_direction(name, term)
    message = f"The {name} “{field}” cannot be read. Its values are {values}."
    if not re.fullmatch(r"[A-Z0-9*/,#-]+", field):
        raise errors.Invalid(message)
    fields = ["*"] * len(FIELDS)
    fields[position] = field
    try:
        CronSim(" ".join(fields), _START)
    except CronSimError:
        raise errors.Invalid(message) from None


def _check_direction(name: str, term: str) -> None:
    """Reject a range such as 22-2 or NOV-FEB, and show how to write it."""
    names = _MONTHS if name == "month" else ()
    match = re.fullmatch("([0-9]{1,2}|[A-Z]{3})-([0-9]{1,2}|[A-Z]{3})(?:/([1-9][0-9]?))?", term)
    if match is None or not all(each.isdigit() or each in names for each in match.group(1, 2)):
        return
    start, end = (int(each) if each.isdigit() else names.index(each) + 1 for each in match.group(1, 2))
    first, _, last = FIELDS[name].split()[:3]
    if start <= end or start > int(last):
        return
    if match[3]:
        values = [*range(start, int(last) + 1), *range(int(first), end + 1)]
        advice = ",".join(map(str, values[:: int(match[3])]))
    elif match[1] in names:
        advice = f"{match[1]}-DEC,JAN-{match[2]}".replace("DEC-DEC", "DEC").replace("JAN-JAN", "JAN")
    else:
        advice = f"{match[1]}-{last},{first}-{match[2]}"
    raise errors.Invalid(f"“{term}” in the {name} ends before it begins: write {advice}.")
