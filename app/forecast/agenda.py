"""Which tasks run when, until the end of tomorrow in any time zone. Pure."""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from app.forecast import groups
from app.forecast.groups import Group
from app.forecast.spool import Budget

HOURS = 50

HOUR = 60

NEXT_DAY = range(24 * HOUR + 1)
"""The default period, in minutes from the start."""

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
    """Tasks that run every hour or more often, throughout the period. They would fill every row."""
    repeating: dict[int, Entry] = field(default_factory=dict)
    """Tasks that run as often, but only in a part of the period, by their first minute in it."""
    queues: list[str] = field(default_factory=list)
    unknown_durations: int
    skipped_tasks: int
    """Tasks that are left out, because reading them or computing their slots would take too long."""


def minutes_between(start: datetime, since: datetime, until: datetime) -> range:
    """Return the minutes of a period, including its last one, in an agenda that begins at `start`."""
    first, last = ((each.astimezone(UTC) - start) // timedelta(minutes=1) for each in (since, until))
    return range(max(0, first), last + 1)


def compute(
    task_groups: Iterable[Group], start: datetime, names: int = MAX_NAMES, left_out: int = 0, period: range = NEXT_DAY
) -> Agenda:
    """Compute the agenda. `left_out` is the number of tasks that were not read."""
    by_minute: dict[int, Entry] = {}
    repeating: dict[int, Entry] = {}
    frequent = empty = Entry(0, [])
    queues = set()
    unknown = 0
    budget = Budget(TIMEOUT_SECONDS)
    for group in budget.admit(task_groups):
        unknown += group.tasks - group.known_durations
        queues.add(group.queue)
        slots = groups.due(group, start, HOURS * 3600)
        if len(slots) < HOURS - 2:  # a change of the clocks may drop one
            for minute in {second // 60 for second in slots}:
                by_minute[minute] = _add(by_minute.get(minute, empty), group, names)
            continue
        slots = slots[bisect_left(slots, period.start * 60) : bisect_left(slots, period.stop * 60)]
        if not slots:
            continue
        first, last = slots[0] // 60, slots[-1] // 60
        delay = (group.delay or 0) / 60  # a downstream task is first expected after its upstream task's next run
        if first - period.start <= HOUR + delay and period.stop - last <= HOUR:
            frequent = _add(frequent, group, names)
        else:
            repeating[first] = _add(repeating.get(first, empty), group, names)
    return Agenda(
        start=start,
        by_minute=dict(sorted(by_minute.items())),
        frequent=frequent,
        repeating=repeating,
        queues=sorted(queues),
        unknown_durations=unknown,
        skipped_tasks=budget.skipped_tasks + left_out,
    )


def _add(entry: Entry, group: Group, limit: int) -> Entry:
    names = sorted([*entry.examples, *(group.names or [group.example])])
    return Entry(entry.tasks + group.tasks, names[:limit])
