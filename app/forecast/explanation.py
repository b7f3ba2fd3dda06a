"""Explains the periods in which runs would start late: their causes, and the processes that they need. Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from heapq import nlargest
from typing import NamedTuple

from app.forecast import groups, queue_model, stages
from app.forecast.groups import Group
from app.forecast.outlook import MINUTE, Cause, LatePeriod, Queue
from app.forecast.queue_model import PER_MINUTE, Loads, Pool
from app.forecast.spool import Budget
from app.monitoring.bottlenecks import Capacity

MAX_EXPLAINED = 20
"""Maximum number of late periods to explain. If there are more, only the worst are explained."""

MAX_CAUSES = 3
"""Maximum number of causes of a late period."""

MINUTES_BEFORE = 3
"""Minutes before the start of a late period in which its causes are searched, and in which more processes must help."""

MINUTES_AFTER = 10
"""The same after its start."""

PeriodKey = tuple[str, range]
"""The name of a queue, and the minutes of one of its late periods."""

TIMEOUT_SECONDS = 10.0
"""Seconds for finding the causes for each kind of places. Tasks beyond this limit are not named."""


@dataclass
class _Share:
    """The tasks with one schedule, and their runs in a late period."""

    first_group: Group
    example: str
    tasks: int = 0
    runs: int = 0
    work_seconds: float = 0.0

    def add(self, group: Group, slots: int) -> None:
        self.example = min(self.example, group.example)
        self.tasks += group.tasks
        self.runs += slots * group.tasks
        self.work_seconds += slots * group.tasks * group.seconds

    def to_cause(self) -> Cause:
        return Cause(
            schedule=self.first_group.description,
            example=self.example,
            tasks=self.tasks,
            runs=self.runs,
            work_seconds=self.work_seconds,
        )


class _Period(NamedTuple):
    """A late period that is not explained yet."""

    queue: Queue
    minutes: range
    late_runs: float
    capacity: Capacity
    """The part of the workers that is full at its start."""

    @property
    def key(self) -> PeriodKey:
        return self.queue.name, self.minutes


def explain(
    task_groups: Iterable[Group],
    loads: Loads,
    pools: Sequence[Pool],
    start: datetime,
    queues: Sequence[Queue],
) -> list[LatePeriod]:
    """Explain the worst late periods. Periods with the same main cause need the same number of processes."""
    worst = _find_worst(queues)
    causes: dict[PeriodKey, list[Cause]] = {}
    for capacity in Capacity:
        if keys := [period.key for period in worst if period.capacity == capacity]:
            causes |= _causes(_needing(capacity, task_groups, pools), start, keys)
    process_counts: dict[tuple[str, str], int | None] = {}
    explained = []
    for period in worst:
        name, minutes = period.key
        main_cause = ""
        if causes[period.key]:
            main_cause = causes[period.key][0].schedule
        bottleneck = period.queue.bottlenecks.get(minutes.start)
        processes_needed = None
        if period.capacity == Capacity.POOL and bottleneck is None:
            if (name, main_cause) not in process_counts:
                process_counts[name, main_cause] = _count_processes(period, loads, pools)
            processes_needed = process_counts[name, main_cause]
        explained.append(
            LatePeriod(
                queue=name,
                since=start + timedelta(minutes=minutes.start),
                until=start + timedelta(minutes=minutes.stop),
                max_wait=max(period.queue.longest_waits[minutes.start : minutes.stop]),
                late_runs=period.late_runs,
                causes=causes[period.key],
                processes_needed=processes_needed,
                advice=bottleneck or stages.advice(name, period.capacity, pools),
            )
        )
    return sorted(explained, key=lambda period: (period.since, period.queue))


def _needing(capacity: Capacity, task_groups: Iterable[Group], pools: Sequence[Pool]) -> Iterator[Group]:
    """Yield the groups whose runs need this part of the workers."""
    served = {queue for pool in pools for queue in pool.queues}
    for group in task_groups:
        # a queue without a worker is late because of all its runs
        if group.capacity == capacity or (capacity == Capacity.POOL and group.queue not in served):
            yield group


def _find_worst(queues: Sequence[Queue]) -> list[_Period]:
    """Return the periods with most late runs, the worst first."""
    periods = []
    for queue in queues:
        for minutes in queue.late_periods():
            late_runs = sum(queue.late_runs[minutes.start : minutes.stop])
            capacity = queue.full.get(minutes.start, Capacity.POOL)
            periods.append(_Period(queue, minutes, late_runs, capacity))
    periods.sort(key=lambda period: (-period.late_runs, period.minutes.start))
    return periods[:MAX_EXPLAINED]


def _around_start(minutes: range) -> range:
    """Return the minutes around the start of a late period. The first ones may be negative."""
    end = min(minutes.stop, minutes.start + MINUTES_AFTER)
    return range(minutes.start - MINUTES_BEFORE, end)


def _count_processes(period: _Period, loads: Loads, pools: Sequence[Pool]) -> int | None:
    """Return the number of processes with which the start of a period is not late."""
    minutes = _around_start(period.minutes)
    first_minute = max(0, minutes.start)
    bins = range(first_minute * PER_MINUTE, minutes.stop * PER_MINUTE)
    return queue_model.processes_needed(loads, pools, period.queue.name, bins)


def _causes(
    task_groups: Iterable[Group], start: datetime, periods: Sequence[PeriodKey]
) -> dict[PeriodKey, list[Cause]]:
    """Return the schedules that cause most work at the start of each late period."""
    by_minute: dict[str, dict[int, PeriodKey]] = defaultdict(dict)
    last_minute = 0
    for period in periods:
        queue, minutes = period
        for minute in _around_start(minutes):
            by_minute[queue][minute] = period
        last_minute = max(last_minute, minutes.start + MINUTES_AFTER)
    by_schedule: dict[PeriodKey, dict[str, _Share]] = {period: {} for period in periods}
    for group in Budget(TIMEOUT_SECONDS).admit(task_groups):
        if group.queue not in by_minute:
            continue
        slots = groups.due(group, start, last_minute * MINUTE)
        for period, number in _count_slots(slots, by_minute[group.queue]).items():
            by_schedule[period].setdefault(group.schedule, _Share(group, group.example)).add(group, number)
    causes = {}
    for period, schedules in by_schedule.items():
        largest = nlargest(MAX_CAUSES, schedules.values(), key=lambda share: share.work_seconds)
        causes[period] = [share.to_cause() for share in largest]
    return causes


def _count_slots(slots: Iterable[int], by_minute: Mapping[int, PeriodKey]) -> Counter[PeriodKey]:
    """Count the slots around the start of each late period. A slot is given as seconds from the outlook's start."""
    counts: Counter[PeriodKey] = Counter()
    for second in slots:
        period = by_minute.get(second // MINUTE)
        if period:
            counts[period] += 1
    return counts
