"""Which tasks run when, until the end of tomorrow in any time zone. Pure."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from app import clock
from app.forecast import groups
from app.forecast.groups import Group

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
    """Tasks that are left out, because computing their slots took too long."""


def compute(task_groups: Iterable[Group], start: datetime, names: int = MAX_NAMES) -> Agenda:
    by_minute: dict[int, list[Group]] = defaultdict(list)
    frequent, unknown, skipped, end = [], 0, 0, clock.monotonic() + TIMEOUT_SECONDS
    for group in task_groups:
        if clock.monotonic() > end:
            skipped += group.tasks
            continue
        unknown += group.tasks - group.known_durations
        slots = groups.due(group, start, HOURS * 3600)
        if len(slots) >= HOURS - 2:  # a change of the clocks may drop one
            frequent.append(group)
        else:
            for minute in {second // 60 for second in slots}:
                by_minute[minute].append(group)
    entries = {minute: _entry(by_minute[minute], names) for minute in sorted(by_minute)}
    return Agenda(
        start=start,
        by_minute=entries,
        frequent=_entry(frequent, names),
        unknown_durations=unknown,
        skipped_tasks=skipped,
    )


def _entry(due: list[Group], limit: int) -> Entry:
    names = sorted(name for group in due for name in group.names or [group.example])
    return Entry(sum(group.tasks for group in due), names[:limit])
