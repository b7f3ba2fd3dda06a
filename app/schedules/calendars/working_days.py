"""The working days of a calendar, in the compact form that each process reads together with a task."""

import calendar as gregorian
import functools
import json
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta

MAX_MOVE = timedelta(days=31)
"""The farthest that a slot moves. If no working day is that near, the slot is left out."""

MAX_EDITS = 20
"""The number of edits that a calendar remembers for the tasks that have not followed them yet."""

EDIT_REACH = MAX_MOVE + timedelta(days=2)
"""The greatest distance between an edit and a day whose slots it may find under way, in any time zone."""

_WEEK = 7


@dataclass(frozen=True, kw_only=True)
class WorkingDays:
    weekend: frozenset[int]
    """Monday is 0."""
    exceptions: frozenset[date] = frozenset()
    """The open days within the weekend, and the closed days outside of it."""

    def is_open(self, day: date) -> bool:
        return (day.weekday() in self.weekend) == (day in self.exceptions)

    def nearest(self, day: date, step: int) -> date | None:
        """Return `day` if it is open, or else the first open day within MAX_MOVE in the direction `step`, 1 or -1."""
        for distance in range(MAX_MOVE.days + 1):
            candidate = day + timedelta(days=distance * step)
            if self.is_open(candidate):
                return candidate
        return None

    def of_month(self, day: date, number: int) -> date | None:
        """Return a working day of the month of `day`, where 1 is the first and -1 the last. None if it has too few."""
        days = _open_days_of_month(self, day.replace(day=1))
        if abs(number) > len(days):
            return None
        return days[number - 1 if number > 0 else number]

    @functools.cached_property
    def last_open(self) -> date:
        """The last working day, or `date.max` if there is one in every week."""
        return max(self.exceptions, default=date.min) if len(self.weekend) == _WEEK else date.max


def month_of(day: date) -> list[date]:
    """Return all days of the month of a day."""
    return [day.replace(day=number + 1) for number in range(gregorian.monthrange(day.year, day.month)[1])]


@functools.lru_cache(maxsize=1024)
def _open_days_of_month(days: WorkingDays, first: date) -> list[date]:
    return [day for day in month_of(first) if days.is_open(day)]


@dataclass(frozen=True, kw_only=True)
class Edit:
    """The working days that applied from `since` until they were replaced at `at`."""

    since: datetime
    at: datetime
    days: WorkingDays
    """Its exceptions near `at`, which earlier releases read too. Of the others, only those that the edit changed."""


@dataclass(frozen=True, kw_only=True)
class Calendar:
    """The present working days, and the last edits in their order."""

    days: WorkingDays
    changed_at: datetime
    edits: tuple[Edit, ...] = ()

    def edited(self, days: WorkingDays, now: datetime) -> "Calendar":
        """Return the calendar with other working days. `changed_at` is its version, so it always increases."""
        at = max(now, self.changed_at + timedelta(microseconds=1))
        kept = self.days.exceptions ^ _far_exceptions(days, at)
        edit = Edit(since=self.changed_at, at=at, days=replace(self.days, exceptions=kept))
        recent = [each for each in self.edits if at - each.at <= 3 * EDIT_REACH]
        return Calendar(days=days, changed_at=at, edits=(*recent, edit)[-MAX_EDITS:])

    @functools.cached_property
    def earlier_versions(self) -> list["Calendar"]:
        """The calendar before each of `edits`, with all its days."""
        versions, days = [], self.days
        for edit in reversed(self.edits):
            days = replace(edit.days, exceptions=edit.days.exceptions ^ _far_exceptions(days, edit.at))
            versions.append(Calendar(days=days, changed_at=edit.since))
        return versions[::-1]


def _far_exceptions(days: WorkingDays, at: datetime) -> frozenset[date]:
    return frozenset(day for day in days.exceptions if abs(day - at.date()) > 3 * EDIT_REACH)


def encode(calendar: Calendar) -> str:
    edits = [[edit.since.isoformat(), edit.at.isoformat(), _encode_days(edit.days)] for edit in calendar.edits]
    return json.dumps([_encode_days(calendar.days), calendar.changed_at.isoformat(), edits], separators=(",", ":"))


@functools.lru_cache(maxsize=128)
def decode(text: str) -> Calendar:
    days, changed_at, stored_edits = json.loads(text)
    edits = tuple(
        Edit(since=datetime.fromisoformat(since), at=datetime.fromisoformat(at), days=_decode_days(earlier))
        for since, at, earlier in stored_edits
    )
    return Calendar(days=_decode_days(days), changed_at=datetime.fromisoformat(changed_at), edits=edits)


def _encode_days(days: WorkingDays) -> list[list[int]]:
    return [sorted(days.weekend), sorted(day.toordinal() for day in days.exceptions)]


def _decode_days(stored: list[list[int]]) -> WorkingDays:
    weekend, ordinals = stored
    return WorkingDays(weekend=frozenset(weekend), exceptions=frozenset(map(date.fromordinal, ordinals)))
