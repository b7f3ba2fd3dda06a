"""Computes the working days of a calendar from its fields, and explains them."""

import calendar as gregorian
import copy
import functools
import json
import logging
import subprocess
import sys
from collections.abc import Sequence
from datetime import date, datetime
from pathlib import Path

from app import errors
from app.models import JSON, Calendar
from app.schedules.calendars import working_days

WEEKDAYS = ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")
DEFAULT_WEEKEND = (5, 6)

PROCESS = Path(working_days.__file__).with_name("holiday_process.py")
PROCESS_TIMEOUT = 25

log = logging.getLogger(__name__)


def public_days(code: str | None, now: datetime, categories: Sequence[str] | None = None) -> JSON | None:
    """Return the dates of public holidays. Call it outside of a transaction, because it takes about a second.

    Raise Invalid for an unknown code or category, or Unavailable.
    """
    if code is None:
        return None
    result = _ask_process(code, str(now.year), *categories or ())
    if "error" in result:
        raise errors.Invalid(errors={result.get("field", "holidays"): [result["error"]]})
    return copy.deepcopy(result)


def places() -> JSON:
    """Return the names of the countries, regions and markets by their codes."""
    return _ask_process()


@functools.lru_cache(maxsize=32)
def _ask_process(*arguments: str) -> JSON:
    command = [sys.executable, "-P", str(PROCESS), *arguments]
    try:
        process = subprocess.run(  # noqa: S603 - our own program, without a shell
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PROCESS_TIMEOUT, check=True
        )
    except (OSError, subprocess.SubprocessError) as exc:
        log.warning("cannot compute the holidays %s: %s", arguments, getattr(exc, "stderr", None) or exc)
        raise errors.Unavailable("The holidays could not be computed. The log of the server has the reason.") from exc
    return dict(json.loads(process.stdout))


def compute(calendar: Calendar) -> working_days.WorkingDays:
    """Return the working days. Own days take precedence over the weekend and the holidays."""
    weekend = frozenset(weekend_of(calendar))
    public = calendar.public_days or {"exceptions": [], "names": {}}
    if calendar.weekend is None:  # only the country's own weekend has its official working days
        exceptions = set(map(date.fromisoformat, public["exceptions"]))
    else:
        exceptions = {day for day in map(date.fromisoformat, public["names"]) if day.weekday() not in weekend}
    for days, is_open in ((calendar.closed, False), (calendar.open, True)):
        for day in map(date.fromisoformat, days):
            if (day.weekday() in weekend) == is_open:
                exceptions.add(day)
            else:
                exceptions.discard(day)
    return working_days.WorkingDays(weekend=weekend, exceptions=frozenset(exceptions))


def weekend_of(calendar: Calendar) -> list[int]:
    if calendar.weekend is not None:
        return [WEEKDAYS.index(name) for name in calendar.weekend]
    return list(calendar.public_days["weekend"] if calendar.public_days else DEFAULT_WEEKEND)


def is_open(calendar: Calendar, day: date) -> bool:
    return working_days.decode(calendar.working_days).days.is_open(day)


def special_name(calendar: Calendar, day: date) -> str | None:
    """Return why a day may differ from other such weekdays, such as `Christmas Day`. None for an ordinary day."""
    text = day.isoformat()
    if text in calendar.open:
        return "Own open day"
    holiday = calendar.public_days["names"].get(text) if calendar.public_days else None
    if holiday and not is_open(calendar, day):
        return str(holiday)
    if text in calendar.closed:
        return "Own closed day"
    if day in working_days.decode(calendar.working_days).days.exceptions:
        return "Official working day" if is_open(calendar, day) else "Weekend"
    return None


def special_days(calendar: Calendar, year: int) -> list[JSON]:
    first, last = date(year, 1, 1).toordinal(), date(year, 12, 31).toordinal()
    names = {day: special_name(calendar, day) for day in map(date.fromordinal, range(first, last + 1))}
    return [{"date": day, "is_open": is_open(calendar, day), "reason": name} for day, name in names.items() if name]


def reason(calendar: Calendar, day: date) -> str:
    """Return why a day is closed."""
    return special_name(calendar, day) or gregorian.day_name[day.weekday()]


def known_until(calendar: Calendar) -> date | None:
    """Return the last day for which the public holidays are known."""
    return date(calendar.public_days["last_year"], 12, 31) if calendar.public_days else None
