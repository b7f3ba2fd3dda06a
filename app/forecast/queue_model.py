"""The loads of the queues, the places of their workers, and the waits that result. Pure."""

import itertools
import math
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from app.dispatch import places
from app.forecast.simulation import BIN, NEGLIGIBLE, Due, Line, Simulation, Supply
from app.messages import DEFAULT_PRIORITY
from app.monitoring import bottlenecks
from app.monitoring.bottlenecks import Capacity

PER_MINUTE = 60 // BIN

BATCH_OVERHEAD = 0.0002
"""Overhead in seconds of a run that is sent in a batch."""

MAX_ADDED_PROCESSES = 4096
"""The largest number of additional processes to suggest."""


class Kind(NamedTuple):
    """The values that similar runs share: see `Group`."""

    queue: str
    log2_seconds: int
    capacity: str = Capacity.POOL
    resource: str = ""
    priority: int = DEFAULT_PRIORITY
    computes: bool = False

    @property
    def small_work(self) -> float:
        """Return the seconds of work in a bin up to which these runs need not be kept apart from other kinds."""
        return NEGLIGIBLE / 10 if self.computes else NEGLIGIBLE  # each CPU-bound target gets its own process


class Load:
    """The runs of one kind: their number, and the seconds that they take, by bin."""

    def __init__(self, bins: int) -> None:
        self.runs = array("d", bytes(8 * bins))
        self.work = array("d", bytes(8 * bins))
        self.seconds = self.processor_seconds = self.weighted_load = 0.0
        """Sums over all runs. The load of each has the weight of its processor time."""
        self.unknown_runs = 0
        """The number of runs whose duration is unknown."""

    def add_bin(self, other: "Load", index: int) -> None:
        """Add the runs that another load has in one bin."""
        work = other.work[index]
        self.runs[index] += other.runs[index]
        self.work[index] += work
        if work:
            share = work / other.seconds
            self.seconds += work
            self.processor_seconds += share * other.processor_seconds
            self.weighted_load += share * other.weighted_load

    def used_bins(self, bins: range) -> Iterator[int]:
        return itertools.compress(bins, self.runs[bins.start : bins.stop])

    @property
    def processor_share(self) -> float:
        return self.processor_seconds / self.seconds if self.seconds else 0.0

    @property
    def mean_load(self) -> float:
        return self.weighted_load / self.processor_seconds if self.processor_seconds else 0.0


Loads = Mapping[Kind, Load]


@dataclass(frozen=True, kw_only=True)
class Pool:
    """Processes that serve the same queues."""

    queues: frozenset[str]
    processes: int
    places: Mapping[str, int] = field(default_factory=dict)
    """The sums of the numbers that these workers announce, see `forecast.ANNOUNCED`."""
    bounds: Mapping[str, str] = field(default_factory=dict)
    """The bottleneck that sets the number of each kind of places."""
    cooldown: float = 0.0


class Need(NamedTuple):
    """The demand of one kind of runs in a stage."""

    load: Load
    seconds: Callable[[float], float] = float
    """Returns for how long a run of this duration holds a place."""
    room: float = math.inf
    """The most places for their resource."""
    is_reported: bool = True
    """False for runs that only delay others here, because another stage knows their own waits better."""


class Stage(NamedTuple):
    """One kind of places, and the runs that need them."""

    capacity: Capacity
    needs: Mapping[Kind, Need]
    supplies: Sequence[Supply]
    bottleneck: str | None = None
    """The advice, if it differs from the workers' advice for the capacity."""
    simulation: type[Simulation] = Simulation


@dataclass(kw_only=True)
class Waits:
    """The waits of a queue's runs, by the minute of their slot."""

    longest: list[float]
    """The longest wait in seconds. Infinite if the queue has no worker."""
    late: list[float] = field(default_factory=list)
    """The number of runs that start late."""
    full: dict[int, Capacity] = field(default_factory=dict)
    """The kind of places of the runs with the longest wait."""
    bottlenecks: dict[int, str] = field(default_factory=dict)
    """The advice for the minutes in which these runs wait for processors or for their host."""


def pool_stage(loads: Loads, pools: Sequence[Pool]) -> Stage:
    """Return the stage of the pool processes. Runs for event loops only count with an overhead here."""
    needs = {}
    for kind, load in loads.items():
        needs[kind] = Need(load) if kind.capacity == Capacity.POOL else Need(load, lambda _: BATCH_OVERHEAD)
    return Stage(Capacity.POOL, needs, [_supply(pool) for pool in pools if pool.processes])


def _supply(pool: Pool) -> Supply:
    supply = Supply(queues=pool.queues, minimum=pool.processes, maximum=pool.processes, cooldown=pool.cooldown)
    if growth := pool.places.get("growth"):
        supply.growth = growth
        supply.minimum = min(pool.places["least"], pool.processes)
    bound = pool.bounds.get(Capacity.POOL)
    if bound == bottlenecks.POOL:
        supply.reserve = places.reserve_for_one(pool.processes)
    elif bound == bottlenecks.MEMORY and pool.processes >= places.MIN_POOL_WITH_SPARE:
        supply.reserve = 1
    return supply


def simulate(stages: Iterable[Stage], bins: range) -> dict[str, Waits]:
    """Return the waits of each queue in some bins. A queue without runs has none."""
    minutes = math.ceil(bins.stop / PER_MINUTE)
    waits: dict[str, Waits] = defaultdict(lambda: Waits(longest=[0.0] * minutes, late=[0.0] * minutes))
    late: dict[tuple[Kind, int], float] = defaultdict(float)
    for stage in stages:
        lines: dict[Kind, Line] = {}
        stage.simulation(stage.supplies).play(_due(stage, lines, bins))
        for kind, line in lines.items():
            if kind in stage.needs and not stage.needs[kind].is_reported:
                continue
            _note_longest(waits[kind.queue], stage, kind, line)
            for minute, runs in line.late.items():
                late[kind, minute] = max(late[kind, minute], runs)
    for (kind, minute), runs in late.items():
        waits[kind.queue].late[minute] += runs
    return waits


def _due(stage: Stage, lines: dict[Kind, Line], bins: range) -> Iterator[Due]:
    """Yield the runs in the order of their slots, and add their lines.

    The few quick runs that most kinds have in a bin go together, because they are the bulk of an ordinary day.
    """
    by_bin = defaultdict(list)
    small: dict[Kind, Load] = defaultdict(lambda: Load(bins.stop))
    for kind, (load, seconds, room, _) in stage.needs.items():
        line = lines[kind] = _line(kind, room)
        line.load = load.mean_load
        together = small[Kind(kind.queue, -1, kind.capacity, priority=kind.priority)]
        small_work = kind.small_work
        for index in load.used_bins(bins):
            runs = load.runs[index]
            each = seconds(load.work[index] / runs)
            if runs * each > small_work:
                by_bin[index].append(Due(index * BIN, line, runs, each))
            elif each:  # the runs of other apps need no place
                together.runs[index] += runs
                together.work[index] += runs * each
    for kind, load in small.items():
        line = lines[kind] = _line(kind, math.inf)
        for index in load.used_bins(bins):
            by_bin[index].append(Due(index * BIN, line, load.runs[index], load.work[index] / load.runs[index]))
    for index in sorted(by_bin):
        yield from by_bin.pop(index)


def _line(kind: Kind, room: float) -> Line:
    # small resources have no name, and count as one for each kind
    return Line(queue=kind.queue, resource=kind.resource or kind, priority=kind.priority, room=room)


def _note_longest(waits: Waits, stage: Stage, kind: Kind, line: Line) -> None:
    bottleneck = stage.bottleneck or (bottlenecks.HOST if line.was_full else None)
    for minute, wait in line.longest.items():
        if wait > waits.longest[minute]:
            waits.longest[minute] = wait
            waits.full[minute] = Capacity(kind.capacity) if stage.bottleneck else stage.capacity
            waits.bottlenecks.pop(minute, None)
            if bottleneck:
                waits.bottlenecks[minute] = bottleneck


def processes_needed(loads: Loads, pools: Sequence[Pool], queue: str, bins: range) -> int | None:
    """Return the smallest number of processes with which no run of a queue is late, or None if there is none."""

    def is_enough(count: int) -> bool:
        added = Pool(queues=frozenset({queue}), processes=count)
        stage = pool_stage(loads, [*pools, added])
        return Simulation(stage.supplies).is_timely(_due(stage, {}, bins), queue)

    upper_bound = 1
    while not is_enough(upper_bound):
        upper_bound *= 2
        if upper_bound > MAX_ADDED_PROCESSES:
            return None
    count = bisect_left(range(upper_bound), True, lo=upper_bound // 2, key=is_enough)  # noqa: FBT003 - the value to find
    return count + sum(pool.processes for pool in pools if queue in pool.queues)
