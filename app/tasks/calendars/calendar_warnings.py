"""Warnings about calendars: days that end, and holidays that are provisional or that a region or category would add."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime, timedelta

from app.models import Calendar
from app.schedules.calendars import working_days
from app.schedules.wording import descriptions
from app.tasks.calendars import calendar_days

NOTICE = timedelta(days=180)
"""How long in advance the end of the known holidays, or the last working day, is announced."""

MAX_NAMED = 4
"""The number of days that a warning names."""


def urgent(calendar: Calendar, now: datetime) -> list[str]:
    """Return the warnings that concern the tasks of a calendar too: its holidays or its working days end."""
    found = []
    soon = now.date() + NOTICE
    if error := (calendar.public_days or {}).get("error"):
        found.append(
            f"The holidays of the calendar {calendar.name} are no longer updated, and it keeps the stored ones. {error}"
        )
    if (end := calendar_days.known_until(calendar)) and end <= soon:
        found.append(
            f"The holidays of {calendar.holidays} are known only until {end}. Later ones count as working days of"
            f" {calendar.name}. Upgrade Punctual or its package holidays, or add them as closed days."
        )
    last_open = working_days.decode(calendar.working_days).days.last_open
    if last_open < now.date():
        found.append(f"The calendar {calendar.name} has no working day left, so its tasks do not run.")
    elif last_open <= soon:
        found.append(f"The last working day of the calendar {calendar.name} is {last_open}. Add open days after it.")
    if not calendar.holidays:  # its own days are its only holidays
        found += _passed(calendar, now)
    return found


def _passed(calendar: Calendar, now: datetime) -> Iterator[str]:
    if calendar.closed and (last := max(calendar.closed)) < now.date().isoformat():
        yield (
            f"The own closed days of the calendar {calendar.name} have all passed, the last on {last}."
            " Add the coming ones, or remove the past ones."
        )


def incomplete(calendar: Calendar, now: datetime) -> Iterator[str]:
    """Yield the warnings about days that the holidays of a calendar may lack."""
    if calendar.holidays:
        yield from _passed(calendar, now)
    public = calendar.public_days or {}
    by_region = public.get("regions", {})
    if days := _still_open(calendar, by_region, now):
        common = sorted(days, key=lambda day: -by_region[day]["count"])
        example = f"{str(calendar.holidays).upper()}-{by_region[common[0]]['example']}"
        named = _name_days({day: by_region[day]["name"] for day in common})
        yield (
            f"{calendar.holidays} has only the holidays of the whole country. Its regions add {named}."
            f" Choose a region such as {example}, or list such days as closed or open."
        )
    if calendar.categories is None:
        for category, names in public.get("categories", {}).items():
            entries = {day: {"name": name} for day, name in names.items()}
            if days := _still_open(calendar, entries, now):
                yield (
                    f"The category {category} of {calendar.holidays} would also close"
                    f" {_name_days({day: names[day] for day in days})}."
                    " Add it to the categories, or choose only public to keep these days open."
                )
    if year := public.get("provisional_from"):
        yield (
            f"The holidays of {calendar.holidays} are provisional from {year} on: {public['provisional_reason']}."
            " Check them against the official dates."
        )


def _still_open(calendar: Calendar, entries: Mapping[str, Mapping[str, object]], now: datetime) -> Sequence[str]:
    """Return the next date of each holiday that is a working day, unless the calendar lists it as open."""
    by_name: dict[object, str] = {}
    for day in sorted(entries):
        if day >= now.date().isoformat() and calendar_days.is_open(calendar, date.fromisoformat(day)):
            by_name.setdefault(entries[day]["name"], day)
    return [day for day in by_name.values() if day not in calendar.open]


def _name_days(names: Mapping[str, str]) -> str:
    named = [f"{name} ({day})" for day, name in sorted(list(names.items())[:MAX_NAMED])]
    return descriptions.join_words([*named, *([f"{len(names) - MAX_NAMED} more"] if len(names) > MAX_NAMED else [])])
