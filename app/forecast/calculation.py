"""Computes an outlook from groups of tasks: the load of each queue by the minute, and how long its runs wait. Pure."""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime

from app import clock
from app.forecast import explanation, groups, queue_model, stages
from app.forecast.groups import Group
from app.forecast.outlook import MINUTE, SOON_MINUTES, Outlook, Queue
from app.forecast.queue_model import BATCH_OVERHEAD, PER_MINUTE, Kind, Load, Loads, Pool, Waits
from app.forecast.simulation import BIN
from app.monitoring.bottlenecks import Capacity

SINGLE_OVERHEAD = 0.004
"""Overhead in seconds of a run that is sent by itself. It is a measured value."""

MAX_BATCHED_SECONDS = 0.1
"""Runs that take fewer seconds are sent in batches if many are due together."""

TIMEOUT_SECONDS = 10.0
"""Seconds for computing slots. Tasks beyond this limit are skipped and counted as missing."""


def compute(
    task_groups: Sequence[Group], pools: Sequence[Pool], start: datetime, minutes: int, external: Collection[str] = ()
) -> Outlook:
    """Compute the outlook for these tasks and workers."""
    bins = range(minutes * PER_MINUTE)
    task_groups = [group._replace(seconds=_busy_seconds(group, external)) for group in task_groups]
    loads, skipped = load(task_groups, start, minutes)
    waits = queue_model.simulate(stages.of(loads, pools, external), bins)
    by_capacity = {capacity: [group for group in task_groups if group.capacity == capacity] for capacity in Capacity}
    # a queue without a worker is late because of all its runs
    served = {queue for pool in pools for queue in pool.queues}
    by_capacity[Capacity.POOL] = [
        group for group in task_groups if group.capacity == Capacity.POOL or group.queue not in served
    ]
    queues = [_queue(name, loads, waits[name], pools, external) for name in sorted({kind.queue for kind in loads})]
    runs = sum(queue.runs for queue in queues)
    unknown_share = None
    if runs:
        unknown_share = _count_unknown_runs(task_groups, start, minutes) / runs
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
    own_loads = {key: each for key, each in loads.items() if key.queue == name}
    is_external = name in external
    processes_needed = None
    if not is_external:
        minutes = min(len(waits.longest), SOON_MINUTES)
        processes_needed = queue_model.processes_needed(own_loads, (), name, range(minutes * PER_MINUTE))
    due_runs = _by_minute([each.runs for each in own_loads.values()])
    return Queue(
        name=name,
        is_external=is_external,
        processes=sum(pool.processes for pool in pools if name in pool.queues),
        processes_needed=processes_needed,
        due_runs=due_runs,
        work_seconds=_by_minute([_pool_work(kind, each) for kind, each in own_loads.items()]),
        longest_waits=waits.longest,
        late_runs=list(map(min, waits.late, due_runs)),  # a few quick runs may count in two stages
        full=waits.full,
        bottlenecks=waits.bottlenecks,
    )


def _pool_work(kind: Kind, load: Load) -> Sequence[float]:
    if kind.capacity == Capacity.POOL or not load.seconds:
        return load.work
    return [runs * BATCH_OVERHEAD for runs in load.runs]


def _busy_seconds(group: Group, external: Collection[str]) -> float:
    """Return the seconds for which a run occupies a place of our workers."""
    if group.queue in external:
        return 0.0
    if group.capacity != Capacity.POOL or group.seconds < MAX_BATCHED_SECONDS:
        return group.seconds + BATCH_OVERHEAD
    return group.seconds + SINGLE_OVERHEAD


def load(task_groups: Iterable[Group], start: datetime, minutes: int) -> tuple[dict[Kind, Load], int]:
    """Add up the runs of all tasks. Also return the number of tasks that were skipped."""
    loads: dict[Kind, Load] = {}
    skipped = 0
    deadline = clock.monotonic() + TIMEOUT_SECONDS
    for group in task_groups:
        if clock.monotonic() > deadline:
            skipped += group.tasks
            continue
        slots = groups.due(group, start, minutes * MINUTE)
        if not slots:
            continue
        key = Kind(group.queue, group.log2_seconds, group.capacity, group.resource, group.priority, group.computes_long)
        if key not in loads:
            loads[key] = Load(minutes * PER_MINUTE)
        count = group.tasks * len(slots)
        loads[key].seconds += count * group.seconds
        loads[key].processor_seconds += count * group.processor_seconds
        loads[key].weighted_load += count * group.processor_seconds * group.load
        runs = loads[key].runs
        work = loads[key].work
        for tasks, shift in groups.jitter_shifts(group, slots):
            seconds = tasks * group.seconds
            for second in slots:
                index = (second + shift) // BIN
                if index < len(runs):
                    runs[index] += tasks
                    work[index] += seconds
    return loads, skipped


def _by_minute(bins: Sequence[Sequence[float]]) -> list[float]:
    total = [sum(values) for values in zip(*bins, strict=True)]
    return [sum(total[index : index + PER_MINUTE]) for index in range(0, len(total), PER_MINUTE)]
