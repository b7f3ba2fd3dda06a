"""The result of a conversion: drafts of tasks, problems and notes, each with its place in the source."""

import json
from collections import Counter
from dataclasses import dataclass, field
from functools import cache
from typing import Any
from zoneinfo import available_timezones

from punctual.types import Json

MAX_NAME = 200
DAY = 86_400
MAX_EVERY = 3650 * DAY

LENIENT_SETTINGS = {"overlap": "allow", "timeout": DAY}
"""Settings for tasks of cron and Celery, which run even if the previous run is still active, and have no time limit.
The timeout is a day, the maximum."""

CLEANUP = "celery.backend_cleanup"
"""The task that Celery's schedulers create to delete old results from a result backend."""

IS_DISABLED = "is disabled"

EPOCH = "2000-01-01T00:00:00Z"
"""Start of intervals that define none. It is constant, so that a second import changes nothing."""


@dataclass(frozen=True, kw_only=True)
class Draft:
    """A task to import, and its place in the source."""

    place: str
    fields: Json
    base_name: str = ""
    """Its name without the number that makes it unique. Empty if the source gives the exact name."""
    former_name: str = ""
    """The base name that earlier releases derived. Empty if it is the same."""


@dataclass(frozen=True, kw_only=True)
class Problem:
    """Something that could not be converted, or that works differently here."""

    place: str
    reason: str

    def __str__(self) -> str:
        return f"{self.place}: {self.reason}"


class Names:
    """Make names unique with numbers that depend only on the order, so that a second import finds the same names."""

    def __init__(self) -> None:
        self.repetitions: Counter[str] = Counter()
        self.used: set[str] = set()

    def unique(self, base_name: str) -> str:
        name = base_name = _tidy(base_name)
        while name in self.used:
            self.repetitions[base_name] += 1
            name = numbered(base_name, self.repetitions[base_name] + 1)
        self.used.add(name)
        return name


@dataclass(kw_only=True)
class Conversion:
    """The result of an import file. `problems` are tasks that could not be converted, `notes` are differences."""

    drafts: list[Draft] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    notes: list[Problem] = field(default_factory=list)
    names: Names = field(default_factory=Names, compare=False)
    disabled: dict[str, str] = field(default_factory=dict)
    """The targets of the entries that are switched off, by the entry's name."""
    ended: list[str] = field(default_factory=list)
    """The names of the other entries that have no slot left."""
    has_read_app: bool = False
    """Whether the drafts include what the code of their Celery app adds to each call."""

    def add(self, place: str, fields: Json) -> None:
        self.drafts.append(Draft(place=place, fields=fields))

    def add_entry(self, place: str, name: str, fields: Json, *notes: str, former_name: str = "") -> None:
        """Add an entry of another scheduler. It gets a number if an earlier one has its name."""
        fields = {"name": self.names.unique(name)} | fields
        former_name = "" if former_name == name else _tidy(former_name)
        self.drafts.append(Draft(place=place, fields=fields, base_name=_tidy(name), former_name=former_name))
        for note in notes:
            self.note(place, note)

    def leave_out(self, name: str, reason: str, target: Any = None) -> None:
        """Note an entry that needs no new task."""
        self.note(name, f"it {reason}, and is left out")
        if reason == IS_DISABLED and isinstance(target, str) and target:
            self.disabled[name] = target
        else:
            self.ended.append(name)

    def has_entries(self) -> bool:
        """Return whether the source has any entry, besides the one that Celery's schedulers add by themselves."""
        targets = [*(draft.fields.get("target") for draft in self.drafts), *self.disabled.values()]
        return bool(self.problems or self.ended or any(target != CLEANUP for target in targets))

    def add_problem(self, place: str, reason: str) -> None:
        self.problems.append(Problem(place=place, reason=reason))

    def note(self, place: str, reason: str) -> None:
        self.notes.append(Problem(place=place, reason=reason))


class Unconvertible(Exception):
    """Raised with a reason for anything that has no equivalent here."""


def _tidy(name: str) -> str:
    return " ".join(name.split())[:MAX_NAME]


def task_name(prefix: str, entry_name: str) -> str:
    return (prefix + _tidy(entry_name))[:MAX_NAME]


def numbered(base_name: str, number: int) -> str:
    end = f" {number}"
    return base_name[: MAX_NAME - len(end)] + end


def interval(seconds: float, anchor: str = EPOCH) -> Json:
    """Build an interval schedule. Raise Unconvertible if it is too short, too long or too precise."""
    if not 1 <= seconds <= MAX_EVERY:
        raise Unconvertible(f"an interval of {seconds:g} s is not between 1 second and 3,650 days")
    if round(seconds, 3) != seconds:
        raise Unconvertible(f"an interval of {seconds} s has more than three decimals")
    return {"type": "interval", "every": int(seconds) if float(seconds).is_integer() else seconds, "anchor": anchor}


@cache
def zones() -> frozenset[str]:
    """Return the names of all known time zones."""
    return frozenset(available_timezones())


def to_json(value: Any, what: str = "arguments") -> Any:
    """Return a value as JSON has it. May raise Unconvertible."""
    try:
        return json.loads(json.dumps(value, allow_nan=False))
    except (TypeError, ValueError, RecursionError) as exc:
        raise Unconvertible(f"its {what} are not valid JSON: {exc}") from None
