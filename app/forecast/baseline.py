"""The loads that a beat stores with its forecast, so that a dry run need not read the other tasks. Pure.

Their size depends on the kinds of runs and on the length of the forecast, not on the number of tasks.
"""

import copy
import json
import zlib
from array import array
from collections.abc import Collection
from dataclasses import dataclass, replace
from datetime import datetime

from app.forecast.queue_model import BATCH_OVERHEAD, Kind, Load, Loads

SUMS = ("seconds", "processor_seconds", "weighted_load")


@dataclass(frozen=True, kw_only=True)
class Baseline:
    """The loads of all tasks that existed at one time."""

    start: datetime
    read_at: datetime
    loads: Loads

    def for_queues(self, queues: Collection[str]) -> "Baseline":
        return replace(self, loads={kind: load for kind, load in self.loads.items() if kind.queue in queues})

    def encode(self) -> bytes:
        """Return a line of JSON and the bins of each kind, compressed."""
        kinds = [[kind, [getattr(load, name) for name in SUMS]] for kind, load in self.loads.items()]
        header = {"start": self.start.isoformat(), "read_at": self.read_at.isoformat(), "kinds": kinds}
        compressor = zlib.compressobj(1)
        parts = [compressor.compress(json.dumps(header).encode() + b"\n")]
        for load in self.loads.values():
            parts += compressor.compress(load.runs), compressor.compress(load.work)
        return b"".join([*parts, compressor.flush()])


def decode(content: bytes) -> Baseline:
    line, _, numbers = zlib.decompress(content).partition(b"\n")
    header = json.loads(line)
    loads = {}
    for index, (kind, sums) in enumerate(header["kinds"]):
        size = len(numbers) // len(header["kinds"])
        values = array("d", numbers[index * size : (index + 1) * size])
        load = loads[Kind(*kind)] = Load(0)
        load.runs, load.work = values[: len(values) // 2], values[len(values) // 2 :]
        vars(load).update(zip(SUMS, sums, strict=True))
    start, read_at = (datetime.fromisoformat(header[name]) for name in ("start", "read_at"))
    return Baseline(start=start, read_at=read_at, loads=loads)


def condense(loads: Loads) -> Loads:
    """Unite the few quick runs that most kinds have in a bin. The simulation does not keep them apart either."""
    condensed: dict[Kind, Load] = {}
    for kind, load in loads.items():
        bins = len(load.runs)
        small = Kind(kind.queue, 0, kind.capacity, priority=kind.priority, computes=kind.computes)
        for index in load.used_bins(range(bins)):
            work = load.work[index]
            key = kind if work > kind.small_work else small
            if key not in condensed:
                condensed[key] = Load(bins)
            condensed[key].add_bin(load, index)
    return condensed


def add(loads: dict[Kind, Load], others: Loads) -> Loads:
    """Return the sum of two loads. This changes the first."""
    for kind, other in others.items():
        if kind in loads:
            for index in other.used_bins(range(len(other.runs))):
                loads[kind].add_bin(other, index)
    return {**others, **loads}


def subtract(loads: Loads, task_loads: Loads) -> Loads:
    """Return loads without the runs of one task.

    They may lie in another kind, because small ones are united, and because the task's duration may have changed.
    """
    loads = copy.deepcopy(loads)
    for kind, task_load in task_loads.items():
        similar = [other for other in loads if (other.queue, other.capacity) == (kind.queue, kind.capacity)]
        similar.sort(key=lambda other: _distance(kind, other))
        for index in task_load.used_bins(range(len(task_load.runs))):
            runs = task_load.runs[index]
            load = next((loads[other] for other in similar if loads[other].runs[index] >= runs), None)
            if load is not None:
                load.runs[index] -= runs
                work = max(load.work[index] - task_load.work[index], load.runs[index] * BATCH_OVERHEAD)
                load.work[index] = min(load.work[index], work) if load.runs[index] else 0.0
    return loads


def _distance(kind: Kind, other: Kind) -> tuple[int, ...]:
    return (
        other.priority != kind.priority,
        other.resource not in {kind.resource, ""},
        abs(other.log2_seconds - kind.log2_seconds),
        other.resource != kind.resource,
    )
