"""Collects the days of a list, and what was left out of it."""

from collections import defaultdict
from dataclasses import dataclass, field
from datetime import date, timedelta

from app import errors

FIRST_YEAR, LAST_YEAR = 2000, 2099
"""The years in which the own days of a calendar can lie."""

FUTURE_YEARS = 10
"""The years after the present one for which a repeated day is listed."""

MAX_RANGE = timedelta(days=366)

MAX_FOUND = 10_000

_FIRST_PLAUSIBLE_YEAR = 1900
_MAX_NAMED = 3


@dataclass(kw_only=True)
class FoundDays:
    today: date
    days: set[date] = field(default_factory=set)
    left_out: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The places in the text that were left out, by the reason."""

    @property
    def warnings(self) -> list[str]:
        found = []
        for reason, places in self.left_out.items():
            more = f" and {len(places) - _MAX_NAMED:,} more" if len(places) > _MAX_NAMED else ""
            found.append(f"{reason}: {', '.join(places[:_MAX_NAMED])}{more}.")
        return found

    def add(self, place: str, first: date, last: date) -> None:
        """Add the days from `first` to `last`. Raise Invalid with their place in the text."""
        if not _FIRST_PLAUSIBLE_YEAR <= first.year <= last.year <= LAST_YEAR and first <= last:
            raise errors.Invalid(f"{sentence(place)}: days must lie in the years {FIRST_YEAR} to {LAST_YEAR}.")
        if not timedelta(0) <= last - first <= MAX_RANGE:
            raise errors.Invalid(f"{sentence(place)}: a range must end within a year after its start.")
        if first.year < FIRST_YEAR:
            self.left_out[f"Days before {FIRST_YEAR} were left out"].append(place)
        days = (first + timedelta(days=number) for number in range((last - first).days + 1))
        self.days.update(day for day in days if day.year >= FIRST_YEAR)
        if len(self.days) > MAX_FOUND:
            raise errors.Invalid(f"This list has more than {MAX_FOUND:,} days. Remove some years from it.")


def quoted(text: str) -> str:
    """Return the start of a user's text for a message."""
    words = " ".join(text[:200].split())
    return f"“{words[:40]}{'…' if words[40:] else ''}”"


def sentence(place: str) -> str:
    return place[0].upper() + place[1:]
