"""Reads the days of the events in an iCalendar file."""

import functools
import itertools
import re
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

import icalendar

from app import errors, schedules
from app.schedules.day_lists import labels
from app.schedules.day_lists.found_days import (
    FIRST_YEAR,
    FUTURE_YEARS,
    LAST_YEAR,
    MAX_DAYS,
    MAX_RANGE,
    TOO_MANY,
    FoundDays,
    quoted,
)

MAX_RULES = 200
"""The number of repeated events in a file, because each takes some milliseconds."""

_EARLIEST_MIDNIGHT = time(11)
"""Midnight of the next day in New Zealand, in UTC."""

_LONGEST_APPOINTMENT = timedelta(hours=6)
"""A longer event within one day may mean the whole working day."""

_RULE_TIME = 0.25
_DAY = timedelta(days=1)
_HALF_DAY = timedelta(hours=12)
_SHORTEST_DAY = timedelta(hours=23)
_ALL_DAY_FLAGS = ("X-MICROSOFT-CDO-ALLDAYEVENT", "X-MICROSOFT-MSNCALENDAR-ALLDAYEVENT")


class _OddEventError(Exception):
    """An event cannot be read, or has two readings. The message continues a sentence that starts with the event."""


def read(text: str, found: FoundDays) -> None:
    """Add the days that events cover as a whole. Raise Invalid."""
    # the library needs seconds for so many
    if text.upper().count("BEGIN:VEVENT") > MAX_DAYS:
        raise errors.Invalid(TOO_MANY)
    events = _parse(text)
    if not events:
        raise errors.Invalid("This iCalendar file has no events.")
    if sum(len(_values(event, "RRULE")) for event in events) > MAX_RULES:
        raise errors.Invalid(f"This file has more than {MAX_RULES} repeated events. Export only the closed days.")
    replaced: dict[str, list[date]] = {}
    # an event with RECURRENCE-ID replaces one repetition of another, so it is read first
    for event in sorted(events, key=lambda event: "RECURRENCE-ID" not in event):
        uid = str(event.get("UID", ""))
        place = f"Event {quoted(str(event.get('SUMMARY') or uid))}"
        try:
            if "RECURRENCE-ID" in event:
                replaced.setdefault(uid, []).append(event["RECURRENCE-ID"].dt)
                _add(event, [], found)
            else:
                _add(event, replaced.get(uid, []), found)
        except _OddEventError as exc:
            raise errors.Invalid(f"{place} {exc}.") from exc
        except (ValueError, TypeError, AttributeError, KeyError, OverflowError) as exc:
            raise errors.Invalid(f"{place} has no valid start, end or repetition. Correct or remove it.") from exc


def _parse(text: str) -> list[Any]:
    # text that was pasted often has other line ends, an indentation or blank lines
    lines = [line for line in re.split(r"\r\n?|\n", text) if line.strip()]
    first = next(number for number, line in enumerate(lines) if re.search("BEGIN:V(CALENDAR|EVENT)", line.upper()))
    indentation = lines[first][: -len(lines[first].lstrip())]
    content = "".join(f"{line.removeprefix(indentation)}\r\n" for line in lines[first:])
    content = re.sub(r"(?<![ \t])[ \t]+(?=\r\n(?![ \t]))", "", content)
    content = re.sub(r"(?im)^(RRULE|RDATE|EXDATE):\r\n(?![ \t])", "", content)
    if len(re.findall("(?im)^BEGIN:", content)) != len(re.findall("(?im)^END:", content)):
        raise errors.Invalid("This iCalendar file is incomplete: a BEGIN has no END. Export it again.")
    try:
        # as bytes, because the library would open a text of one line as a path
        calendars = icalendar.Calendar.from_ical(content.encode(errors="replace"), multiple=True)
    except (ValueError, TypeError, AttributeError, KeyError, IndexError, OSError) as exc:
        raise errors.Invalid(f"This is no valid iCalendar file: {quoted(str(exc))}. Export it again.") from exc
    return [event for calendar in calendars for event in calendar.walk("VEVENT")]


def _add(event: Any, replaced: list[date], found: FoundDays) -> None:
    if str(event.get("STATUS", "")).upper() == "CANCELLED":
        return
    start = event["DTSTART"].dt
    covered = _covered_days(event, start)
    if covered is None:
        return
    first, last = covered
    name = labels.name(str(event.get("SUMMARY", "")))
    kinds = [categories.to_ical().decode() for categories in _values(event, "CATEGORIES")]
    kinds += str(event.get("DESCRIPTION", "")).split()[:1]
    if labels.WORKING_DAY.search(name) or re.search("(?i)observance|gedenktag", " ".join(kinds)):
        raise _OddEventError("may be an observance or a working day. Export only the closed days, or rename it")
    if "EXRULE" in event or any("RANGE" in value.params for value in _values(event, "RECURRENCE-ID")):
        raise _OddEventError("changes several repetitions at once. Export them as single events")
    # a repetition that began last year may last into this one
    since = date(found.today.year, 1, 1) - min(last - _date_of(start), MAX_RANGE)
    excluded = {_date_of(value, start) for value in (*replaced, *_listed(event, "EXDATE"))}
    rules = _values(event, "RRULE")
    days = [_date_of(value, start) for value in _listed(event, "RDATE")]
    if not rules or _date_of(start) >= since:  # it counts even if no rule matches it
        days.append(_date_of(start))
    for rule in rules:
        days += _repetitions(rule, start, since, found.today.year)
        if len(days) > MAX_DAYS:
            raise errors.Invalid(TOO_MANY)
    for day in sorted(set(days) - excluded):
        shift = day - _date_of(start)
        try:
            found.add(first + shift, last + shift, name)
        except ValueError as exc:
            raise _OddEventError(f"on {day}: {exc}") from exc


def _covered_days(event: Any, start: date) -> tuple[date, date] | None:
    """Return the first and last day of an event, or None if it covers no whole day."""
    end = event["DTEND"].dt if "DTEND" in event else start
    if "DURATION" in event:
        end = start + event["DURATION"].dt
    if not isinstance(start, datetime):  # the end is exclusive, but some programs repeat the start
        return start, start if _date_of(end) == start else _date_of(end) - _DAY
    if not isinstance(end, datetime):
        end = datetime.combine(end, time(), start.tzinfo)
    if end - start >= _SHORTEST_DAY:  # some programs write local midnights in UTC
        first = _day_of_midnight(start)
        return first, max(first, _day_of_midnight(end) - _DAY)
    is_flagged = any(str(event.get(name, "")).upper() == "TRUE" for name in _ALL_DAY_FLAGS)
    is_midnight = end == start and start.time() == time()
    if is_flagged or is_midnight:
        return start.date(), start.date()
    if end - start > _LONGEST_APPOINTMENT:
        raise _OddEventError("covers only a part of its day. Make it an all-day event, or remove it")
    return None


def _day_of_midnight(instant: datetime) -> date:
    """Return the day whose start a time stands for."""
    if instant.tzname() == "UTC" and instant.time() == _EARLIEST_MIDNIGHT:
        raise _OddEventError("has 11:00 UTC, which is the next day in New Zealand. Make it an all-day event")
    return (instant + _HALF_DAY).date()


def _repetitions(rule: Any, start: date, since: date, year: int) -> list[date]:
    """Return the days from `since` on, on which a rule repeats an event."""
    parts: Any = icalendar.vRecur(rule)
    until = parts.pop("UNTIL", [date(year + FUTURE_YEARS, 12, 31)])[0]
    last = min(_last_start(until, start), date(year + FUTURE_YEARS, 12, 31))
    if last < since:
        return []
    text, first = parts.to_ical().decode(), _date_of(start)
    if first.year < FIRST_YEAR and _is_plain_yearly(text):  # schedules cannot start so early
        first = first.replace(year=FIRST_YEAR)
    try:
        days = list(_days_of_rule(text, first, last, since))
    except errors.Invalid as exc:
        reason = next((problems[0] for problems in exc.errors.values()), exc.message)
        raise _OddEventError(
            f"has a repetition that cannot be read ({reason.rstrip('.')}). Correct or remove it"
        ) from exc
    if _date_of(until) in days[:-1] and not getattr(start, "tzinfo", None):
        raise _OddEventError(f"ends at a time in UTC, on {_date_of(until)} or {days[-1]}. Write UNTIL without a time")
    return days


@functools.lru_cache(maxsize=8)  # a shared calendar may have the same event once for each person
def _days_of_rule(rule: str, first: date, last: date, earliest: date) -> tuple[date, ...]:
    since = datetime.combine(earliest, time(), UTC)
    schedule = schedules.parse({"type": "rrule", "rule": rule, "starts": f"{first}T00:00:00Z"}, now=since)
    table = schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule, limit=_RULE_TIME)
    slots = table.between(since - timedelta(seconds=1), datetime.combine(last, time.max, UTC))
    return tuple(slot.date() for slot in itertools.islice(slots, MAX_DAYS + 1))


def _last_start(until: date, start: date) -> date:
    """Return the last local day on which a repetition may start."""
    if not isinstance(until, datetime) or until.tzinfo is None or until.year > LAST_YEAR:
        return _date_of(until)
    if isinstance(start, datetime) and start.tzinfo:
        local = until.astimezone(start.tzinfo)
        return local.date() if local.time() >= start.time() else local.date() - _DAY
    # Exchange writes local midnight in UTC even for an event without a zone
    is_midnight = until.time() >= _EARLIEST_MIDNIGHT and until.minute % 15 == until.second == 0
    return until.date() + _DAY if is_midnight else until.date()


def _is_plain_yearly(rule: str) -> bool:
    return "FREQ=YEARLY" in rule and not re.search("COUNT|INTERVAL=(?!1(;|$))", rule)


def _values(event: Any, name: str) -> list[Any]:
    values = event.get(name, [])
    return values if isinstance(values, list) else [values]


def _listed(event: Any, name: str) -> Iterator[Any]:
    for each in _values(event, name):
        yield from (value.dt for value in each.dts)


def _date_of(value: Any, start: Any = None) -> date:
    """Return the date as written, or the local one if the value is the time of day of `start` in another zone."""
    if isinstance(value, tuple):  # a period
        value = value[0]
    if getattr(start, "tzinfo", None) and getattr(value, "tzinfo", None):
        local = value.astimezone(start.tzinfo)
        if local.time() == start.time():
            value = local
    return date(value.year, value.month, value.day)
