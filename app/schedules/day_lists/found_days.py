"""Collects the days of a list, their names, and the warnings about it."""

import calendar
from dataclasses import dataclass, field
from datetime import date, timedelta

from app import errors
from punctual.text import wording

FIRST_YEAR, LAST_YEAR = 2000, 2099
"""The years in which the own days of a calendar can lie."""

FUTURE_YEARS = 10
"""The years after the present one for which a repeated day is listed."""

MAX_RANGE = timedelta(days=366)

MAX_DAYS = 10_000
"""The number of days in a list, and of the own closed or open days of a calendar."""

FEW_DAYS = 1_000
"""Up to so many days, a list may repeat them any number of times, because release 0.5.0 stored such lists."""

MAX_LIST = 1024 * 1024
"""The characters of a list, and the bytes of its file."""

TOO_MANY = f"This list has more than {MAX_DAYS:,} days or repetitions. Remove some years or repeated events from it."
TOO_EARLY = f"Days before {FIRST_YEAR} were left out"

LONG_RUN = timedelta(weeks=3)
"""So many days in a row get a warning. An ordinary winter break is shorter."""

_FIRST_PLAUSIBLE_YEAR = 1900
_MAX_NAMED = 3
_FIRST_DAY = date(FIRST_YEAR, 1, 1).toordinal()
_DAY = timedelta(days=1)


@dataclass(kw_only=True)
class FoundDays:
    """The result of a reader. A place is any object whose text names a line or an event."""

    today: date
    days: dict[date, str] = field(default_factory=dict)
    """The name of each day, which may be empty."""
    _places: dict[date, object] = field(default_factory=dict)
    _doubts: dict[str, list[object]] = field(default_factory=dict)
    _work: int = 0
    _repeated: int = 0
    _is_listed: bytearray = field(default_factory=lambda: bytearray(366 * (LAST_YEAR - FIRST_YEAR + 1)))
    """A flag for each day, so that a range costs only as much as its new days."""

    @property
    def warnings(self) -> list[str]:
        found = []
        for reason, places in self._doubts.items():
            listed = wording.listing(list(map(str, places)), _MAX_NAMED, before_rest=" and ")
            found.append(f"{reason}: {listed}.")
        return found

    @property
    def coming(self) -> list[dict[str, object]]:
        """The days from today on, with their names."""
        return [{"date": day, "name": name or None} for day, name in sorted(self.days.items()) if day >= self.today]

    def warn(self, reason: str, place: object) -> None:
        places = self._doubts.setdefault(reason, [])
        if place not in places[-1:]:
            places.append(place)

    def count(self, work: int = 0, *, repeated: int = 0) -> None:
        """Count days or other work of that size, and repetitions that add no day, against the limit. Raise Invalid."""
        self._work += work
        self._repeated += repeated
        if self._work + (self._repeated if len(self.days) > FEW_DAYS else 0) > MAX_DAYS:
            raise errors.Invalid(TOO_MANY)

    def add(self, place: object, first: date, last: date, name: str = "") -> int:
        """Add the days from `first` to `last`, and return the number of new ones.

        Raise ValueError for an impossible range, and Invalid at the limit.
        """
        if not _FIRST_PLAUSIBLE_YEAR <= first.year <= last.year <= LAST_YEAR and first <= last:
            raise ValueError(f"days must lie in the years {FIRST_YEAR} to {LAST_YEAR}")
        if last < first or last - first > MAX_RANGE:
            raise ValueError("a range must end within a year after its start")
        if first.year < FIRST_YEAR:
            self.warn(TOO_EARLY, place)
        known = len(self.days)
        index, stop = max(0, first.toordinal() - _FIRST_DAY), max(0, last.toordinal() - _FIRST_DAY + 1)
        while (index := self._is_listed.find(0, index, stop)) >= 0:
            self._is_listed[index] = 1
            day = date.fromordinal(_FIRST_DAY + index)
            self.days[day], self._places[day] = name, place
        self.count(len(self.days) - known)
        return len(self.days) - known

    def warn_of_long_runs(self) -> None:
        """Warn of weeks in a row, even if the list omits their weekends."""
        runs: list[list[date]] = []
        for day in sorted(self.days):
            if runs and day <= _next_weekday(runs[-1][-1]):
                runs[-1].append(day)
            else:
                runs.append([day])
        for run in runs:
            if _next_weekday(run[-1]) - run[0] >= LONG_RUN:
                place = f"{run[0]} to {run[-1]} from {self._places[run[0]]}"
                self.warn("The list has weeks in a row. Check that you mean all these days", place)


def _next_weekday(day: date) -> date:
    day += _DAY
    while day.weekday() >= calendar.SATURDAY:
        day += _DAY
    return day


def quoted(text: str) -> str:
    """Return the start of a user's text for a message."""
    words = " ".join(text[:200].split())
    return f"“{words[:40]}{'…' if words[40:] else ''}”"


def sentence(place: str) -> str:
    return place[0].upper() + place[1:]
