"""Computes the figures of a trial that the checker does not have. Pure functions."""

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any, NamedTuple

from drill.checker import CheckedSlot
from drill.expected_slots import Requirement
from drill.recorder import Start

MIN_OUTAGE = timedelta(seconds=2)
"""A shorter gap between two writes of the probes is no outage."""


class Request(NamedTuple):
    at: datetime
    seconds: float
    answer: str


@dataclass(kw_only=True)
class Observations:
    """The observations of a trial, apart from its runs."""

    writes: dict[str, list[datetime]] = field(default_factory=lambda: defaultdict(list))
    """The times at which each store confirmed a write."""
    requests: list[Request] = field(default_factory=list)
    notifications: list[tuple[datetime, dict[str, Any]]] = field(default_factory=list)
    cut_off: str | None = None
    """The address of the machine that has lost its power or its network."""
    connections: list[tuple[datetime, int]] = field(default_factory=list)
    """Counts of that machine's connections to the primary."""
    pages: dict[str, str] = field(default_factory=dict)
    """The API's descriptions of the system at the end of the fault."""


def outages(writes: Sequence[datetime], since: datetime, until: datetime) -> list[tuple[datetime, datetime]]:
    times = sorted([since, until, *(at for at in writes if since < at < until)])
    return [(first, last) for first, last in pairwise(times) if last - first > MIN_OUTAGE]


def recovery(writes: Sequence[datetime], since: datetime, until: datetime) -> datetime:
    """Return the end of the outage that began with the fault. A later outage excuses nothing."""
    for first, last in outages(writes, since, until):
        if first - since <= MIN_OUTAGE:
            return last
    return since


def worst_after(recovered_at: datetime, slots: Sequence[CheckedSlot], may_wait: Callable[[str], bool]) -> float:
    """Return the highest lateness. If a task may wait for the store, count from the store's recovery."""
    worst = 0.0
    for each in slots:
        if each.started_at is None or each.slot.requirement != Requirement.MUST:
            continue
        possible_at = each.slot.due
        if may_wait(each.slot.task):
            possible_at = max(possible_at, recovered_at)
        worst = max(worst, (each.started_at - possible_at).total_seconds())
    return worst


def p95(requests: Sequence[Request]) -> float:
    seconds = sorted(request.seconds for request in requests)
    return seconds[math.ceil(0.95 * len(seconds)) - 1]


def is_lost(start: Start, cut_off: str | None, lost_at: datetime) -> bool:
    """Return whether an execution was running on the lost machine."""
    return start.source == cut_off and start.at <= lost_at < start.end


def ended_with_machine(starts: Sequence[Start], cut_off: str | None, lost_at: datetime) -> list[Start]:
    """End the executions of the lost machine at its loss.

    A dead machine closes no connection to the recorder. A partitioned one may overlap with the repetition of its jobs,
    as docs/explanation/crashes.md says.
    """
    ended = list(starts)
    for index, start in enumerate(starts):
        if is_lost(start, cut_off, lost_at):
            ended[index] = replace(start, seconds=(lost_at - start.at).total_seconds())
    return ended


def repetition(start: Start, starts: Sequence[Start]) -> Start | None:
    return next((each for each in starts if each.run == start.run and each.at > start.at), None)


def interrupted(starts: Sequence[Start], cut_off: str | None, lost_at: datetime) -> list[Start]:
    """Return the long jobs that were stopped or repeated although their machine survived."""
    surviving = [start for start in starts if start.seconds and not is_lost(start, cut_off, lost_at)]
    return [start for start in surviving if start.is_interrupted or repetition(start, starts)]
