"""Reads lists of days as people save them: typed lines, tables in CSV, and iCalendar files."""

import re
from datetime import date

from app import errors
from app.schedules.day_lists import found_days, lines
from app.schedules.day_lists.found_days import FoundDays as FoundDays
from app.schedules.day_lists.written_dates import ORDERS as ORDERS


def read(text: str, today: date, order: str | None = None) -> FoundDays:
    """Return the days in a text. `order` is that of dates such as 01/02/2027. May raise Invalid."""
    if len(text) > found_days.MAX_LIST:
        raise errors.Invalid(f"This list has more than {found_days.MAX_LIST:,} characters. Remove some years from it.")
    text = text.replace("\ufeff", "")
    found = FoundDays(today=today)
    if "BEGIN:VCALENDAR" in text.upper() or "BEGIN:VEVENT" in text.upper():
        from app.schedules.day_lists import events  # noqa: PLC0415 - few processes ever need its library

        events.read(text, found)
    else:
        lines.read(text, found, order)
    if not found.days and re.search(r"(?m)^[^#/\n]*\w", text):
        raise errors.Invalid(
            f"No day was found in {found_days.quoted(text)}. Write whole closed days such as 2027-12-24."
        )
    return found
