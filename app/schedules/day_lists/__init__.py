"""Reads lists of days as people save them: typed lines, tables in CSV, and iCalendar files."""

from datetime import date

from app import errors
from app.schedules.day_lists import tables
from app.schedules.day_lists.found_days import FoundDays as FoundDays
from app.schedules.day_lists.written_dates import ORDERS as ORDERS


def read(text: str, today: date, order: str | None = None) -> FoundDays:
    """Return the days in a text. `order` is that of dates such as 01/02/2027. May raise Invalid."""
    text = text.replace("\ufeff", "")
    found = FoundDays(today=today)
    if "BEGIN:VCALENDAR" in text.upper() or "BEGIN:VEVENT" in text.upper():
        from app.schedules.day_lists import events  # noqa: PLC0415 - few processes ever need its library

        events.read(text, found)
    else:
        tables.read(text, found, order)
    if not found.days and found.warnings:
        raise errors.Invalid(f"No day was found. {found.warnings[0]}")
    return found
