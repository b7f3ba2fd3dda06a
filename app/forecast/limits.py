"""Computes how limits delay runs. Pure."""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from datetime import datetime, timedelta

from app.forecast import calculation
from app.forecast.groups import Group
from app.forecast.outlook import Burst
from app.forecast.queue_model import Load
from app.forecast.simulation import BIN, START_TOLERANCE
from app.forecast.spool import Spool
from app.runs.limits import Usage


def spread_runs(groups: Iterable[Group], limits: Iterable[Usage]) -> Iterator[Group]:
    """Raise the jitter of groups with a limit to the time that the limit needs for one run of each of its tasks.

    This iterates the groups twice.
    """
    by_name = {limit.name: limit for limit in limits}
    seconds_by_limit: Counter[str | None] = Counter()
    for group in groups:
        if limit := by_name.get(group.limit or ""):
            seconds_by_limit[group.limit] += math.ceil(_seconds_needed(limit, group.tasks, group.tasks * group.seconds))
    for group in groups:
        seconds = seconds_by_limit[group.limit]
        yield group._replace(jitter=seconds) if seconds > group.jitter else group


def bursts(groups: Iterable[Group], limits: Iterable[Usage], start: datetime, minutes: int) -> list[Burst]:
    """Return the periods of over 10 s in which runs wait for a limit, in order of time."""
    groups_by_limit: dict[str, Spool] = defaultdict(Spool)
    for group in groups:
        if group.limit is not None:
            groups_by_limit[group.limit].extend([group])
    all_bursts: list[Burst] = []
    for limit in limits:
        loads, _ = calculation.load(groups_by_limit[limit.name], start, minutes)
        all_bursts += _bursts(start, limit, loads.values())
    return sorted(all_bursts, key=lambda burst: (burst.since, burst.limit))


def _seconds_needed(limit: Usage, runs: float, work: float) -> float:
    """Return the seconds that a limit needs for these runs."""
    return max(runs / (limit.per_second or math.inf), work / (limit.concurrency or math.inf))


def _bursts(start: datetime, limit: Usage, loads: Collection[Load]) -> Iterator[Burst]:
    """Yield the bursts of one limit. A burst ends when all runs that have been due until then have started."""
    bins = sorted({index for load in loads for index, runs in enumerate(load.runs) if runs})
    due = [
        (index * BIN, sum(load.runs[index] for load in loads), sum(load.work[index] for load in loads))
        for index in bins
    ]
    all_runs, all_work = sum(runs for _, runs, _ in due), sum(work for _, _, work in due)
    # runs that are waiting now take as long as the coming ones
    due.insert(0, (0, limit.waiting, limit.waiting * all_work / all_runs if all_runs else 0.0))
    since = until = waiting = 0.0
    for slot, runs, work in (*due, (math.inf, 0.0, 0.0)):
        if slot >= until:
            if until - since > START_TOLERANCE:
                begin, end = start + timedelta(seconds=since), start + timedelta(seconds=until)
                yield Burst(limit=limit.name, since=begin, until=end, runs=waiting)
            since, until, waiting = slot, slot, 0.0
        waiting += runs
        until += _seconds_needed(limit, runs, work)
