"""Reads the days of the events in an iCalendar file."""

import re
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

import icalendar

from app import errors, schedules
from app.schedules.day_lists.found_days import FIRST_YEAR, FUTURE_YEARS, FoundDays, quoted, sentence

MAX_RULES = 200
"""The number of repeated events in a file, because each takes some milliseconds."""

_RULE_TIME = 0.25
_DAY = timedelta(days=1)
_HALF_DAY = timedelta(hours=12)
_SHORTEST_DAY = timedelta(hours=23)
_ALL_DAY_FLAGS = ("X-MICROSOFT-CDO-ALLDAYEVENT", "X-MICROSOFT-MSNCALENDAR-ALLDAYEVENT")


def read(text: str, found: FoundDays) -> None:
    """Add the days that events cover as a whole. Raise Invalid."""
    events = _parse(text)
    if sum("RRULE" in event for event in events) > MAX_RULES:
        raise errors.Invalid(f"This file has more than {MAX_RULES} repeated events. Export only the closed days.")
    if not events:
        raise errors.Invalid("This iCalendar file has no events.")
    replaced: dict[str, set[date]] = {}
    # an event with RECURRENCE-ID replaces one repetition of another, so it is read first
    for event in sorted(events, key=lambda event: "RECURRENCE-ID" not in event):
        uid = str(event.get("UID", ""))
        place = f"event {quoted(str(event.get('SUMMARY') or uid))}"
        try:
            if "RECURRENCE-ID" in event:
                replaced.setdefault(uid, set()).add(_date_of(event["RECURRENCE-ID"].dt))
                _add(event, place, set(), found)
            else:
                _add(event, place, replaced.get(uid, set()), found)
        except (ValueError, TypeError, AttributeError, KeyError, OverflowError) as exc:
            raise errors.Invalid(f"{sentence(place)} has no valid start, end or repetition.") from exc


def _parse(text: str) -> list[Any]:
    # text that was pasted often has other line ends, an indentation or blank lines
    lines = [line for line in re.split(r"\r\n?|\n", text) if line.strip()]
    first = next(number for number, line in enumerate(lines) if re.search("BEGIN:V(CALENDAR|EVENT)", line.upper()))
    indentation = lines[first][: -len(lines[first].lstrip())]
    content = "".join(f"{line.removeprefix(indentation)}\r\n" for line in lines[first:])
    content = re.sub(r"(?<![ \t])[ \t]+(?=\r\n(?![ \t]))", "", content)
    if len(re.findall("(?im)^BEGIN:", content)) != len(re.findall("(?im)^END:", content)):
        raise errors.Invalid("This iCalendar file is incomplete: a BEGIN has no END. Export it again.")
    try:
        # as bytes, because the library would open a text of one line as a path
        calendars = icalendar.Calendar.from_ical(content.encode(errors="replace"), multiple=True)
    except (ValueError, TypeError, AttributeError, KeyError, IndexError, OSError) as exc:
        raise errors.Invalid(f"This is no valid iCalendar file: {quoted(str(exc))}. Export it again.") from exc
    return [event for calendar in calendars for event in calendar.walk("VEVENT")]


def _add(event: Any, place: str, replaced: set[date], found: FoundDays) -> None:
    if str(event.get("STATUS", "")).upper() == "CANCELLED":
        found.left_out["Cancelled events were left out"].append(place)
        return
    start = event["DTSTART"].dt
    covered = _covered_days(event, start)
    if covered is None:
        found.left_out["Events that are shorter than a day were left out"].append(place)
        return
    first, last = covered
    excluded = replaced | {*_listed(event, "EXDATE")}
    for day in {*_repetitions(event, _date_of(start), place, found.today), *_listed(event, "RDATE")} - excluded:
        shift = day - _date_of(start)
        found.add(place, first + shift, last + shift)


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
        first = (start + _HALF_DAY).date()
        return first, max(first, (end - _HALF_DAY).date())
    is_flagged = any(str(event.get(name, "")).upper() == "TRUE" for name in _ALL_DAY_FLAGS)
    is_midnight = end == start and start.time() == time()
    return (start.date(), start.date()) if is_flagged or is_midnight else None


def _repetitions(event: Any, start: date, place: str, today: date) -> Iterator[date]:
    """Yield the start of an event, or those of its repetitions from this year on."""
    if "RRULE" not in event:
        yield start
        return
    since = datetime(today.year, 1, 1, tzinfo=UTC)
    rule = event["RRULE"].to_ical().decode()
    # Yearly events may start before the first year of schedules.
    first = start.replace(year=FIRST_YEAR) if start.year < FIRST_YEAR and _is_plain_yearly(rule) else start
    fields = {"type": "rrule", "rule": rule, "starts": f"{first}T00:00:00Z"}
    try:
        schedule = schedules.parse(fields, now=since)
        table = schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule, limit=_RULE_TIME)
        slots = list(table.between(since - timedelta(seconds=1), since.replace(year=today.year + FUTURE_YEARS + 1)))
    except errors.Invalid as exc:
        reason = next((problems[0] for problems in exc.errors.values()), exc.message)
        raise errors.Invalid(f"{sentence(place)} has a repetition that cannot be read. {reason}") from exc
    yield from (slot.date() for slot in slots if slot.year <= today.year + FUTURE_YEARS)
    if start.year >= today.year:  # it counts even if the rule does not match it
        yield start


def _is_plain_yearly(rule: str) -> bool:
    return "FREQ=YEARLY" in rule and not re.search("COUNT|INTERVAL=(?!1(;|$))", rule)


def _listed(event: Any, name: str) -> Iterator[date]:
    lists = event.get(name, [])
    for each in lists if isinstance(lists, list) else [lists]:
        yield from (_date_of(value.dt) for value in each.dts)


def _date_of(value: Any) -> date:
    if isinstance(value, tuple):  # a period
        value = value[0]
    return date(value.year, value.month, value.day)
