"""The times that a number without a unit may stand for, besides seconds: `18.30`, `0900`, `20270104`."""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from punctual.cli.meanings import Meaning

NEAR = timedelta(days=3653)
"""Digits count as a date only within this distance from today."""

DATE_FORMATS = ("%y%m%d", "%d%m%y", "%d%m%Y", "%m%d%Y")

_CLOCK = re.compile(r"([01]?[0-9]|2[0-3])(?:\.?([0-5][0-9]))?")
_LIKE_A_DATE = re.compile(r"(19|20)[0-9]{6}([0-9]{2}){0,3}|[1-3][0-9]\.(0[1-9]|1[0-2])")


def is_number(text: str) -> bool:
    return re.fullmatch(r"[0-9]+(\.[0-9]+)?", text.strip()) is not None


def with_hyphens(text: str, now: datetime) -> str:
    """Return 2027-01-04 for 20270104, if that day is near. Other texts stay as they are."""
    return _near_day(text.strip(), "%Y%m%d", now) or text


def meanings(flag: str, number: str, now: datetime) -> list[Meaning]:
    """Return the meanings of a number, with seconds as the first. Each value is a text with only that meaning."""
    found = [Meaning(f"{number} seconds", f"{flag} {number}s", f"{number}s")]
    for words, text in dict.fromkeys(_times(number, now)):
        found.append(Meaning(words, f"{flag} {text}", text))
    if len(found) == 1 and _LIKE_A_DATE.fullmatch(number):
        found.append(Meaning("a date", f"{flag} YYYY-MM-DD", is_mistake=True))
    return found


def _times(number: str, now: datetime) -> Iterator[tuple[str, str]]:
    clock = _CLOCK.fullmatch(number)
    if clock and number != "0":
        yield "a time of day", f"{clock[1]:0>2}:{clock[2] or '00'}"
    for format_text in DATE_FORMATS:
        if day := _near_day(number, format_text, now):
            yield "a date", day
    if abs(float(number) - now.timestamp()) <= NEAR.total_seconds():
        yield "a Unix time", f"{datetime.fromtimestamp(float(number), UTC):%Y-%m-%dT%H:%M:%SZ}"


def _near_day(text: str, format_text: str, now: datetime) -> str | None:
    with suppress(ValueError):
        day = datetime.strptime(text, format_text).replace(tzinfo=UTC)
        # strptime also accepts a month or a day with one digit
        if day.strftime(format_text) == text and abs(day - now) <= NEAR:
            return day.date().isoformat()
    return None
