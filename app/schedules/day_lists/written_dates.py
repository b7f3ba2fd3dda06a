"""Finds dates in a line of text, in the common ways of writing them. It never guesses the order of day and month."""

import re
import time
from collections.abc import Iterable
from datetime import date, timedelta
from typing import NamedTuple

ORDERS = ("day-first", "month-first")

EVERY_YEAR = "*"

_MONTH_NAMES = (
    "january januar janvier enero",
    "february februar février febrero",
    "march märz mars marzo",
    "april avril abril",
    "may mai mayo",
    "june juni juin junio",
    "july juli juillet julio",
    "august août agosto",
    "september septembre septiembre",
    "october oktober octobre octubre",
    "november novembre noviembre",
    "december dezember décembre diciembre",
)
MONTHS = {
    name[:length]: number
    for number, names in enumerate(_MONTH_NAMES, 1)
    for name in names.split()
    for length in (3, 4, None)
    if name[:length] != "jui"  # juin or juillet
}
_MONTH = rf"(?P<month>{'|'.join(sorted(MONTHS, key=len, reverse=True))})\.?"
_DAY = r"(?P<day>\d{1,2})(?:st|nd|rd|th|er|\.)?"
_YEAR = r"(?P<year>\d{4}|\d{2})"
_TIME = (
    r"(?:(?:T|,? )(?P<time>\d{1,2}:\d{2}(?::\d{2}(?:\.\d{1,9})?)?)(?: ?(?P<half>[AP])M)?"
    r"(?: ?(?:Z|UTC|GMT|[+-]00:?00))?(?:[+-]\d{2}:?\d{2})?)?"
)
_SHORT_YEAR = r"\d\d(?!(?: ?(?:[-,&/]|and|to) ?\d\d?){0,9},? ?20\d\d(?![-/.]?\d)|\.\d| ?(?:[ap]m|h|uhr|days)\b)"
"""Two digits are no year if a year or a unit follows them, as in `1. January 18, 2027` or `24 Dec 10 am`."""
_FORMS = (
    r"(?P<year>\d{4}|\*)(?P<mark>[-/.]) ?(?P<month>\d{1,2})(?P=mark) ?(?P<day>\d{1,2})",
    r"(?P<year>\d{4})[年년] ?(?P<month>\d{1,2})[月월] ?(?P<day>\d{1,2})[日일]",
    r"(?P<year>20\d{2})(?P<month>[01]\d)(?P<day>[0-3]\d)(?:T000000Z?)?",
    r"(?P<day>\d{1,2})\. ?(?P<month>\d{1,2})\. ?(?P<year>\d{4}|(?<! )\d\d(?!\.\d|\. \d{4}))",
    rf"(?P<first>\d{{1,2}})(?P<mark>[-/])(?P<second>\d{{1,2}})(?P=mark){_YEAR}",
    rf"(?P<year>\d{{4}})[- ]{_MONTH}[- ]{_DAY}",
    rf"(?!\d+\. \D+ \d\d\b){_DAY}[-/ ]?(?:of |de )?{_MONTH},?[-/ ]?(?:de )?(?P<year>\d{{4}}|{_SHORT_YEAR})",
    rf"{_MONTH}(?! \d\d?\w{{0,2}}-\d\d\b)[- ]{_DAY}(?:, ?|[- ])(?P<year>\d{{4}}|(?<=-)\d\d)",
    rf"{_MONTH} {_DAY} ?[-\u2013\u2014] ?(?P<last>\d\d?)(?:st|nd|rd|th)?,? (?P<year>\d{{4}})",
)
_PATTERNS = [re.compile(rf"(?<![^\W_]){form}(?![\d:]){_TIME}(?![^\W_])", re.IGNORECASE) for form in _FORMS]

_ANY_MONTH = _MONTH.replace("?P<month>", "")
_PART_OF_DATE = re.compile(
    rf"\d[-/.]\d|\b\d{{1,2}}\w{{0,2}}\.?[- ](?:of )?{_ANY_MONTH}(?!\w)|\b{_ANY_MONTH} \d{{1,2}}(?!\d)", re.IGNORECASE
)
_MONTHS_OF_YEAR = 12


class Written(NamedTuple):
    """A date in a line."""

    start: int
    end: int
    parts: dict[str, str | None]

    @property
    def is_yearly(self) -> bool:
        return self.parts["year"] == EVERY_YEAR

    @property
    def time(self) -> timedelta | None:
        """Its time of day."""
        if not (text := self.parts["time"]):
            return None
        hours, minutes = map(int, text.split(":")[:2])
        if half := self.parts["half"]:
            hours = hours % 12 + (12 if half in "Pp" else 0)
        return timedelta(hours=hours, minutes=minutes)

    def last_day(self, first: date) -> date:
        """Return the end of a range such as `December 24-31, 2027`, or else its only day. Raise ValueError."""
        return first.replace(day=int(self.parts.get("last") or first.day))

    def days(self, order: str | None, years: range) -> list[date]:
        """Return the day, or that of each year for a yearly one. Raise ValueError with the fix."""
        month, day = self._month_and_day(order)
        try:
            if self.is_yearly:
                date(2000, month, day)
                return [date(year, month, day) for year in years if (month, day) != (2, 29) or year % 4 == 0]
            year = self.parts["year"] or ""
            return [date(int(year) if year[2:] else time.strptime(year, "%y").tm_year, month, day)]
        except ValueError:
            raise ValueError("this date does not exist") from None

    def _month_and_day(self, order: str | None) -> tuple[int, int]:
        if month := self.parts.get("month"):
            return int(month) if month.isdigit() else MONTHS.get(month.lower(), 0), int(self.parts["day"] or 0)
        first, second = int(self.parts["first"] or 0), int(self.parts["second"] or 0)
        if order is None and first != second:
            advice = "Choose their order (--date-order in a command), or write 2027-12-24"
            raise ValueError(f"day and month could be either way round. {advice}")
        return (first, second) if order == "month-first" else (second, first)


def find(line: str) -> list[Written]:
    """Return the dates in a line, from left to right."""
    if not re.search(r"\d\d|\*", line):
        return []
    matches = [match for pattern in _PATTERNS for match in pattern.finditer(line)]
    found: list[Written] = []
    for match in sorted(matches, key=lambda match: (match.start(), -match.end())):
        if not found or match.start() >= found[-1].end:
            found.append(Written(match.start(), match.end(), match.groupdict()))
    return found


def resembles_date(text: str) -> bool:
    """Return whether a text without a whole date has a part of one, such as `24.12.` or `Dec 24`."""
    return _PART_OF_DATE.search(text) is not None


def order_of(dates: Iterable[Written]) -> str | None:
    """Return the order of day and month if the dates of a list prove it, as 24/12/2027 does."""
    proven = set()
    for written in dates:
        for order, part in zip(ORDERS, ("first", "second"), strict=True):
            if int(written.parts.get(part) or 0) > _MONTHS_OF_YEAR:
                proven.add(order)
    return proven.pop() if len(proven) == 1 else None
