"""Collects the days of a list and their names."""

from dataclasses import dataclass, field
from datetime import date, timedelta

from app import errors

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

_FIRST_PLAUSIBLE_YEAR = 1900
_FIRST_DAY = date(FIRST_YEAR, 1, 1).toordinal()


@dataclass(kw_only=True)
class FoundDays:
    """The result of a reader."""

    today: date
    days: dict[date, str] = field(default_factory=dict)
    """The name of each day, which may be empty."""
    _work: int = 0
    _repeated: int = 0
    _is_listed: bytearray = field(default_factory=lambda: bytearray(366 * (LAST_YEAR - FIRST_YEAR + 1)))
    """A flag for each day, so that a range costs only as much as its new days."""

    @property
    def coming(self) -> list[dict[str, object]]:
        """The days from today on, with their names."""
        return [{"date": day, "name": name or None} for day, name in sorted(self.days.items()) if day >= self.today]

    def count(self, work: int = 0, *, repeated: int = 0) -> None:
        """Count days or other work of that size, and repetitions that add no day, against the limit. Raise Invalid."""
        self._work += work
        self._repeated += repeated
        if self._work + (self._repeated if len(self.days) > FEW_DAYS else 0) > MAX_DAYS:
            raise errors.Invalid(TOO_MANY)

    def add(self, first: date, last: date, name: str = "") -> int:
        """Add the days from `first` to `last`, and return the number of new ones.

        Raise ValueError for an impossible range, and Invalid at the limit.
        """
        if not _FIRST_PLAUSIBLE_YEAR <= first.year <= last.year <= LAST_YEAR and first <= last:
            raise ValueError(f"days must lie in the years {FIRST_YEAR} to {LAST_YEAR}")
        if last < first or last - first > MAX_RANGE:
            raise ValueError("a range must end within a year after its start")
        known = len(self.days)
        index, stop = max(0, first.toordinal() - _FIRST_DAY), max(0, last.toordinal() - _FIRST_DAY + 1)
        while (index := self._is_listed.find(0, index, stop)) >= 0:
            self._is_listed[index] = 1
            self.days[date.fromordinal(_FIRST_DAY + index)] = name
        self.count(len(self.days) - known)
        return len(self.days) - known


def quoted(text: str) -> str:
    """Return the start of a user's text for a message."""
    words = " ".join(text[:200].split())
    return f"“{words[:40]}{'…' if words[40:] else ''}”"
