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

MAX_REPEATED_DAYS = 300_000
"""The days of all ranges and repetitions together, because a few bytes can repeat known days endlessly."""

MAX_LIST = 1024 * 1024
"""The characters of a list, and the bytes of its file."""

TOO_MANY = f"This list has more than {MAX_DAYS:,} days or repetitions. Remove some years or repeated events from it."

_FIRST_PLAUSIBLE_YEAR = 1900


@dataclass(kw_only=True)
class FoundDays:
    """The result of a reader."""

    today: date
    days: dict[date, str] = field(default_factory=dict)
    """The name of each day, which may be empty."""
    _added: int = 0

    @property
    def coming(self) -> list[dict[str, object]]:
        """The days from today on, with their names."""
        return [{"date": day, "name": name or None} for day, name in sorted(self.days.items()) if day >= self.today]

    def add(self, first: date, last: date, name: str) -> None:
        """Add the days from `first` to `last`. Raise ValueError for an impossible range, and Invalid at a limit."""
        if not _FIRST_PLAUSIBLE_YEAR <= first.year <= last.year <= LAST_YEAR and first <= last:
            raise ValueError(f"days must lie in the years {FIRST_YEAR} to {LAST_YEAR}")
        if last < first or last - first > MAX_RANGE:
            raise ValueError("a range must end within a year after its start")
        for ordinal in range(max(first, date(FIRST_YEAR, 1, 1)).toordinal(), last.toordinal() + 1):
            self.days.setdefault(date.fromordinal(ordinal), name)
        self._added += (last - first).days + 1
        if len(self.days) > MAX_DAYS or self._added > MAX_REPEATED_DAYS:
            raise errors.Invalid(TOO_MANY)


def quoted(text: str) -> str:
    """Return the start of a user's text for a message."""
    words = " ".join(text[:200].split())
    return f"“{words[:40]}{'…' if words[40:] else ''}”"
