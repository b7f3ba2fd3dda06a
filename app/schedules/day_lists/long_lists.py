"""Shortcuts for long lists of text, because reading every line with its warnings takes up to seconds."""

import contextlib
import re
from collections.abc import Iterator, Sequence
from datetime import date, timedelta

from app.schedules.day_lists import written_dates
from app.schedules.day_lists.found_days import MAX_DAYS, FoundDays

_LONG_TEXT = MAX_DAYS * len("1.1.27")


def without_repeated(lines: Sequence[str]) -> Iterator[str]:
    """Yield an empty line for each repeated one, so that the others keep their numbers."""
    seen = set()
    for line in lines:
        yield "" if line in seen else line
        if line.count('"') % 2 == 0:  # otherwise it starts or ends a cell of several lines
            seen.add(line)


def check_limit(text: str, today: date, order: str | None, *, joint: re.Pattern[str], longest: timedelta) -> None:
    """Raise Invalid if the dates alone exceed the limit. Two with `joint` between them are a range below `longest`."""
    if len(text) < _LONG_TEXT:
        return
    counted, years = FoundDays(today=today), range(today.year, today.year + 1)
    for chunk in re.findall(r"(?s).{1,4000}[^\n]{0,200}\w*", text):
        dates = written_dates.find(chunk)
        order = order or written_dates.order_of(dates)
        earlier, position = date.min, 0
        for written in dates:
            with contextlib.suppress(ValueError):  # the reader reports these dates
                [day] = written.days(order, years)
                is_range = day - earlier < longest and joint.fullmatch(chunk, position, written.start)
                counted.add("", earlier if is_range else day, written.last_day(day))
                earlier, position = day, written.end
