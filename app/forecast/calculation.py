"""Computes an outlook from groups of tasks: the load of each queue by the minute, and how long its runs wait. Pure."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from app.forecast import explanation, groups, queue_model, stages
from app.forecast.groups import Group
from app.forecast.outlook import MINUTE, SOON_MINUTES, Outlook, Queue
from app.forecast.queue_model import BATCH_OVERHEAD, PER_MINUTE, Kind, Load, Loads, Pool, Waits
from app.forecast.simulation import BIN
from app.forecast.spool import Budget, Spool
from app.monitoring.bottlenecks import Capacity

SINGLE_OVERHEAD = 0.004
"""Overhead in seconds of a run that is sent by itself. It is a measured value."""

MAX_BATCHED_SECONDS = 0.1
"""Runs that take fewer seconds are sent in batches if many are due together."""

TIMEOUT_SECONDS = 10.0
"""Seconds for computing slots. Tasks beyond this limit are skipped and counted as missing."""


class Workload(NamedTuple):
    """The runs of some tasks."""

    start: datetime
    minutes: int
    groups: Iterable[Group]
    """The tasks, with the seconds for which each run occupies a place."""
    loads: dict[Kind, Load]
    skipped_tasks: int

    @property
    def unknown_runs(self) -> int:
        return sum(each.unknown_runs for each in self.loads.values())


def add_up(task_groups: Iterable[Group], start: datetime, minutes: int, external: Collection[str]) -> Workload:
    busy = Spool(group._replace(seconds=_busy_seconds(group, external)) for group in task_groups)
    return Workload(start, minutes, busy, *load(busy, start, minutes))


def compute(workload: Workload, pools: Sequence[Pool], external: Collection[str]) -> Outlook:
    """Compute the outlook for these runs and workers."""
    loads = workload.loads
    queues = [_with_processes_needed(queue, loads) for queue in simulate(loads, pools, workload.minutes, external)]
    runs = sum(queue.runs for queue in queues)
    return Outlook(
        start=workload.start,
        minutes=workload.minutes,
        unknown_share=min(1.0, workload.unknown_runs / runs) if runs else None,
        skipped_tasks=workload.skipped_tasks,
        processes=sum(pool.processes for pool in pools),
        queues=queues,
        late_periods=explanation.explain(workload.groups, loads, pools, workload.start, queues),
        bursts=[],
    )


def simulate(loads: Loads, pools: Sequence[Pool], minutes: int, external: Collection[str]) -> list[Queue]:
    """Return the load and the waits of each queue, without `processes_needed`."""
    waits = queue_model.simulate(stages.of(loads, pools, external), range(minutes * PER_MINUTE))
    return [_queue(name, loads, waits[name], pools, external) for name in sorted({kind.queue for kind in loads})]


def _with_processes_needed(queue: Queue, loads: Loads) -> Queue:
    if queue.is_external:
        return queue
    own_loads = {key: each for key, each in loads.items() if key.queue == queue.name}
    bins = range(min(len(queue.due_runs), SOON_MINUTES) * PER_MINUTE)
    return replace(queue, processes_needed=queue_model.processes_needed(own_loads, (), queue.name, bins))


def _queue(name: str, loads: Loads, waits: Waits, pools: Sequence[Pool], external: Collection[str]) -> Queue:
    own_loads = {key: each for key, each in loads.items() if key.queue == name}
    due_runs = _by_minute([each.runs for each in own_loads.values()])
    return Queue(
        name=name,
        is_external=name in external,
        processes=sum(pool.processes for pool in pools if name in pool.queues),
        processes_needed=None,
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
    budget = Budget(TIMEOUT_SECONDS)
    for group in budget.admit(task_groups):
        slots = groups.due(group, start, minutes * MINUTE)
        if not slots:
            continue
        key = Kind(group.queue, group.log2_seconds, group.capacity, group.resource, group.priority, group.computes)
        if key not in loads:
            loads[key] = Load(minutes * PER_MINUTE)
        count = group.tasks * len(slots)
        loads[key].seconds += count * group.seconds
        loads[key].processor_seconds += count * group.processor_seconds
        loads[key].weighted_load += count * group.processor_seconds * group.load
        loads[key].unknown_runs += len(slots) * (group.tasks - group.known_durations)
        runs = loads[key].runs
        work = loads[key].work
        for tasks, shift in groups.jitter_shifts(group, slots):
            seconds = tasks * group.seconds
            for second in slots:
                index = (second + shift) // BIN
                if index < len(runs):
                    runs[index] += tasks
                    work[index] += seconds
    return loads, budget.skipped_tasks


def _by_minute(bins: Sequence[Sequence[float]]) -> list[float]:
    total = [sum(values) for values in zip(*bins, strict=True)]
    return [sum(total[index : index + PER_MINUTE]) for index in range(0, len(total), PER_MINUTE)]
