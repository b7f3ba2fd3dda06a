"""Finds dates in a line of text, in the common ways of writing them. It never guesses the order of day and month."""

import re
from collections.abc import Iterable
from datetime import date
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
_MONTHS = {
    name[:length]: number
    for number, names in enumerate(_MONTH_NAMES, 1)
    for name in names.split()
    for length in (3, 4, None)
    if name[:length] != "jui"  # juin or juillet
}
_MONTH = rf"(?P<month>{'|'.join(sorted(_MONTHS, key=len, reverse=True))})\.?"
_DAY = r"(?P<day>\d{1,2})(?:st|nd|rd|th|er|\.)?"
_YEAR = r"(?P<year>\d{4}|\d{2})"
_TIME = (
    r"(?:(?:T|,? )(?P<time>\d{1,2}:\d{2}(?::\d{2}(?:\.\d{1,9})?)?)(?: ?[AP]M)?"
    r"(?P<zone> ?(?:Z|UTC|GMT|[+-]00:?00))?(?:[+-]\d{2}:?\d{2})?)?"
)
_FORMS = (
    r"(?P<year>\d{4}|\*)(?P<mark>[-/.]) ?(?P<month>\d{1,2})(?P=mark) ?(?P<day>\d{1,2})",
    r"(?P<year>\d{4})[年년] ?(?P<month>\d{1,2})[月월] ?(?P<day>\d{1,2})[日일]",
    r"(?P<year>20\d{2})(?P<month>[01]\d)(?P<day>[0-3]\d)(?:T000000Z?)?",
    rf"(?P<day>\d{{1,2}})\. ?(?P<month>\d{{1,2}})\. ?{_YEAR}",
    rf"(?P<first>\d{{1,2}})(?P<mark>[-/])(?P<second>\d{{1,2}})(?P=mark){_YEAR}",
    rf"(?P<year>\d{{4}})[- ]{_MONTH}[- ]{_DAY}",
    rf"{_DAY}[-/ ]?(?:of |de )?{_MONTH},?[-/ ]?(?:de )?{_YEAR}",
    rf"{_MONTH}[- ]{_DAY}(?:, ?|[- ]){_YEAR}",
)
_PATTERNS = [re.compile(rf"(?<![^\W_]){form}(?![\d:]){_TIME}(?![^\W_])", re.IGNORECASE) for form in _FORMS]

_ANY_MONTH = _MONTH.replace("?P<month>", "")
_PART_OF_DATE = re.compile(
    rf"\d[-/.]\d|\b\d{{1,2}}\w{{0,2}}\.?[- ](?:of )?{_ANY_MONTH}(?!\w)|\b{_ANY_MONTH} \d{{1,2}}(?!\d)", re.IGNORECASE
)
_MONTHS_OF_YEAR = 12
_CENTURY, _LAST_SHORT_YEAR = 100, 69


class Written(NamedTuple):
    """A date in a line."""

    start: int
    end: int
    parts: dict[str, str | None]

    def days(self, order: str | None, years: range) -> list[date]:
        """Return the day, or that of each year for a yearly one. Raise ValueError with the fix."""
        month, day = self._month_and_day(order)
        if self.parts["zone"] and (self.parts["time"] or "").strip("0:."):
            raise ValueError("this time in UTC may belong to another local day. Write only the date, as in 2027-12-24")
        try:
            if self.parts["year"] == EVERY_YEAR:
                date(2000, month, day)
                return [date(year, month, day) for year in years if (month, day) != (2, 29) or year % 4 == 0]
            return [date(self._year(), month, day)]
        except ValueError:
            raise ValueError("this date does not exist") from None

    def _year(self) -> int:
        text = self.parts["year"] or ""
        if text[2:]:
            return int(text)
        return int(text) + (20 if int(text) <= _LAST_SHORT_YEAR else 19) * _CENTURY

    def _month_and_day(self, order: str | None) -> tuple[int, int]:
        if month := self.parts.get("month"):
            return int(month) if month.isdigit() else _MONTHS.get(month.lower(), 0), int(self.parts["day"] or 0)
        first, second = int(self.parts["first"] or 0), int(self.parts["second"] or 0)
        if order is None and first != second:
            raise ValueError("day and month could be either way round. Choose their order, or write 2027-12-24")
        return (first, second) if order == "month-first" else (second, first)


def find(line: str) -> list[Written]:
    """Return the dates in a line, from left to right."""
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
