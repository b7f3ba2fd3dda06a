"""Which tasks run when, until the end of tomorrow in any time zone. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from app.forecast import groups
from app.forecast.groups import Group
from app.forecast.spool import Budget

HOURS = 50

MAX_NAMES = 10
"""Default number of names in an entry."""

TIMEOUT_SECONDS = 5.0


class Entry(NamedTuple):
    """Tasks that are due together: their number, and the names of some."""

    tasks: int
    examples: list[str]


@dataclass(frozen=True, kw_only=True)
class Agenda:
    """The tasks of the next HOURS."""

    start: datetime
    by_minute: dict[int, Entry]
    frequent: Entry
    """Tasks that run every hour or more often. They would fill every row."""
    unknown_durations: int
    skipped_tasks: int
    """Tasks that are left out, because reading them or computing their slots would take too long."""


def compute(task_groups: Iterable[Group], start: datetime, names: int = MAX_NAMES, left_out: int = 0) -> Agenda:
    """Compute the agenda. `left_out` is the number of tasks that were not read."""
    by_minute: dict[int, Entry] = {}
    frequent = empty = Entry(0, [])
    unknown = 0
    budget = Budget(TIMEOUT_SECONDS)
    for group in budget.admit(task_groups):
        unknown += group.tasks - group.known_durations
        slots = groups.due(group, start, HOURS * 3600)
        if len(slots) >= HOURS - 2:  # a change of the clocks may drop one
            frequent = _add(frequent, group, names)
            continue
        for minute in {second // 60 for second in slots}:
            by_minute[minute] = _add(by_minute.get(minute, empty), group, names)
    return Agenda(
        start=start,
        by_minute=dict(sorted(by_minute.items())),
        frequent=frequent,
        unknown_durations=unknown,
        skipped_tasks=budget.skipped_tasks + left_out,
    )


def _add(entry: Entry, group: Group, limit: int) -> Entry:
    names = sorted([*entry.examples, *(group.names or [group.example])])
    return Entry(entry.tasks + group.tasks, names[:limit])
