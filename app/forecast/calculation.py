"""Computes an outlook from groups of tasks: the load of each queue by the minute, and how long its runs wait. Pure."""

import time
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime

from app.forecast import explanation, groups, queue_model, supervised
from app.forecast.groups import Group
from app.forecast.outlook import MINUTE, SOON_MINUTES, Outlook, Queue
from app.forecast.queue_model import PER_MINUTE, Load, Loads, Pool, Waits
from app.monitoring.bottlenecks import Capacity

SINGLE_OVERHEAD = 0.004
"""Overhead in seconds of a run that is sent by itself. It is a measured value."""

BATCH_OVERHEAD = 0.0002
"""Overhead in seconds of a run that is sent in a batch."""

MAX_BATCHED_SECONDS = 0.1
"""Runs that take fewer seconds are sent in batches if many are due together."""

TIMEOUT_SECONDS = 10.0
"""Seconds for computing slots. Tasks beyond this limit are skipped and counted as missing."""


def compute(
    task_groups: Sequence[Group], pools: Sequence[Pool], start: datetime, minutes: int, external: Collection[str] = ()
) -> Outlook:
    """Compute the outlook for these tasks and workers."""
    bins = range(minutes * PER_MINUTE)
    pool_groups = [group._replace(seconds=_busy_seconds(group, external)) for group in task_groups]
    loads, skipped = load(pool_groups, start, minutes)
    waits = queue_model.simulate(loads, pools, external, bins)
    by_capacity = {Capacity.POOL: pool_groups}
    long_groups = [group for group in task_groups if group.seconds >= 1]
    for capacity in (Capacity.COMMANDS, Capacity.LOOPS):
        by_capacity[capacity] = [group for group in long_groups if group.capacity == capacity]
        supervised_loads, _ = load(by_capacity[capacity], start, minutes)
        supervised.add_waits(waits, capacity, supervised_loads, pools, bins)
    queues = [_queue(name, loads, waits[name], pools, external) for name in sorted(waits)]
    runs = sum(queue.runs for queue in queues)
    unknown_share = None
    if runs:
        unknown_share = _count_unknown_runs(pool_groups, start, minutes) / runs
    return Outlook(
        start=start,
        minutes=minutes,
        unknown_share=unknown_share,
        skipped_tasks=skipped,
        processes=sum(pool.processes for pool in pools),
        queues=queues,
        late_periods=explanation.explain(by_capacity, loads, pools, start, queues),
        bursts=[],
    )


def _count_unknown_runs(task_groups: Iterable[Group], start: datetime, minutes: int) -> int:
    """Return the number of runs whose duration is unknown."""
    runs = 0
    for group in task_groups:
        unknown_tasks = group.tasks - group.known_durations
        if unknown_tasks > 0:
            slots = groups.due(group, start, minutes * MINUTE)
            runs += len(slots) * unknown_tasks
    return runs


def _queue(name: str, loads: Loads, waits: Waits, pools: Sequence[Pool], external: Collection[str]) -> Queue:
    own_loads = {key: each for key, each in loads.items() if key[0] == name}
    is_external = name in external
    processes_needed = None
    if not is_external:
        minutes = min(len(waits.longest), SOON_MINUTES)
        processes_needed = queue_model.processes_needed(own_loads, (), name, range(minutes * PER_MINUTE))
    return Queue(
        name=name,
        is_external=is_external,
        processes=sum(pool.processes for pool in pools if name in pool.queues),
        processes_needed=processes_needed,
        due_runs=_by_minute([each.runs for each in own_loads.values()]),
        work_seconds=_by_minute([each.work for each in own_loads.values()]),
        longest_waits=waits.longest,
        late_runs=waits.late,
        full=waits.full,
    )


def _busy_seconds(group: Group, external: Collection[str]) -> float:
    """Return the seconds for which a run occupies a process of our workers."""
    if group.queue in external:
        return 0.0
    if group.capacity != Capacity.POOL:
        return BATCH_OVERHEAD
    if group.seconds < MAX_BATCHED_SECONDS:
        return group.seconds + BATCH_OVERHEAD
    return group.seconds + SINGLE_OVERHEAD


def load(task_groups: Iterable[Group], start: datetime, minutes: int) -> tuple[dict[tuple[str, int], Load], int]:
    """Add up the runs of all tasks. Also return the number of tasks that were skipped."""
    loads: dict[tuple[str, int], Load] = {}
    skipped = 0
    deadline = time.monotonic() + TIMEOUT_SECONDS
    for group in task_groups:
        if time.monotonic() > deadline:
            skipped += group.tasks
            continue
        slots = groups.due(group, start, minutes * MINUTE)
        if not slots:
            continue
        key = group.queue, group.log2_seconds
        if key not in loads:
            loads[key] = Load(minutes * PER_MINUTE)
        runs = loads[key].runs
        work = loads[key].work
        for tasks, shift in groups.jitter_shifts(group, slots):
            for second in slots:
                index = (second + shift) // queue_model.BIN
                if index < len(runs):
                    runs[index] += tasks
                    work[index] += tasks * group.seconds
    return loads, skipped


def _by_minute(bins: Sequence[Sequence[float]]) -> list[float]:
    total = [sum(values) for values in zip(*bins, strict=True)]
    return [sum(total[index : index + PER_MINUTE]) for index in range(0, len(total), PER_MINUTE)]
