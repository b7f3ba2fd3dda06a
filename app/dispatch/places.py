"""Decides whether a run may start now, for the pool and the event loops. Reads no database and no clock.

A run needs a place, and room in its resource: its host, or else its target. A fifth of the places is a reserve, which
no host, target, priority or slot can take whole. See docs/explanation/decisions/workers.md.

The forecast calls `PoolPlaces` for CPU-bound runs, and approximates the rule for all others.
"""

import heapq
import itertools
import math
from abc import ABC, abstractmethod
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from app.messages import COMMAND, LineKey
from app.monitoring import bottlenecks
from punctual.execution import project_targets

RESERVE = 0.2

PART_SIZE = 0.1
"""The share of the reserve that is kept for each of these: resources that answer, slots, targets and priorities."""

QUICK_SHARE, OTHER_SHARE = 0.5, 0.05
"""The share of the free reserve that one resource may hold."""

GROUP_SHARE = 0.2
"""The share of the free places in its part of the reserve that one slot, target or priority may hold."""

SLOW_AFTER = 1.0
"""Seconds for one run from which its resource counts as slow."""

FORGET_AFTER = 5.0
"""Seconds after its last run at which a resource no longer counts as quick."""

MAX_ANSWERING = 20_000
"""The most answering resources that an event loop remembers. Any client can add one, by calling another host."""

LONG_RUN = 5.0
"""Seconds after which a run that computes no longer keeps the next one waiting."""

MIN_COMPUTING_LOAD = 0.75
"""The load from which a target counts as computing."""

RESERVED_LOAD = 2
"""The further load that a pool accepts for short targets and higher priorities, when other targets must wait."""

MIN_POOL_WITH_SPARE = 10
"""The size from which a pool keeps its last affordable process for another target or priority."""


def ordinary(places: int) -> int:
    """Return how many of an executor's places one flood can take."""
    return places - int(places * RESERVE)


def reserve_for_one(ordinary_places: int) -> int:
    """Return about how many places a further slow resource gets while floods have taken all ordinary ones."""
    return math.ceil(ordinary_places / (1 - RESERVE) * RESERVE * OTHER_SHARE)


def permitted_load(cores: float, load: float) -> float:
    """Return the total load up to which a further short run with this load may start.

    The load of a run is the share of its time in which it needs a core. Runs that also wait may exceed the cores,
    because they do not take turns evenly.
    """
    return cores * (2 - load)


def resource_name(line: LineKey) -> str:
    """Return the resource of a line. The functions of projects share that of commands."""
    return line.resource or (COMMAND if project_targets.split(line.target) else line.target)


@dataclass(eq=False)
class _Part:
    """Some of the places, and how many of them each group of runs holds."""

    free: int
    held: dict[Hashable, int] = field(default_factory=dict)

    def admits(self, group: Hashable, share: float) -> bool:
        return self.held.get(group, 0) < self.free * share

    def add(self, group: Hashable, count: int) -> None:
        self.free -= count
        if held := self.held.pop(group, 0) + count:
            self.held[group] = held


class Place(NamedTuple):
    resource: str
    priority: int
    number: int
    part: _Part
    group: Hashable


_Vacancy = tuple[_Part, Hashable]
"""A part with a free place, and the group for which a run counts in it."""


class Places(ABC):
    """The order and the reserve, which are the same for every executor. Times are on the monotonic clock."""

    def __init__(self, limit: int, *, has_reserve: bool = True) -> None:
        reserve = limit - ordinary(limit) if has_reserve else 0
        part_size = int(reserve * PART_SIZE)
        self.limit = limit
        self.all = _Part(limit)
        """Counts each place a second time, by resource and priority."""
        self.ordinary = _Part(limit - reserve)
        self.for_resources = _Part(reserve - 4 * part_size)
        self.for_answering, self.for_slots, self.for_targets, self.for_priorities = (_Part(part_size) for _ in range(4))
        self.starts: dict[str, dict[int, float]] = {}
        """When each place of a resource was given, oldest first."""
        self.answering: OrderedDict[str, None] = OrderedDict()
        """The resources whose last run has ended before its timeout."""
        self.numbers = itertools.count()

    @property
    def free(self) -> int:
        return self.all.free

    @property
    def used(self) -> int:
        return self.limit - self.free

    def count(self, name: str) -> int:
        """Return the number of places that a resource has."""
        return len(self.starts.get(name, ()))

    def assign(
        self,
        wanted: Mapping[LineKey, int],
        now: float,
        slot_of: Callable[[LineKey], Hashable] = lambda _: None,
        most: float = math.inf,
    ) -> dict[LineKey, list[Place]]:
        """Give each line up to so many places: by priority, then to the resource that has the fewest, then in turn."""
        lines = wanted if self._is_open_to_all() else self._with_a_chance(wanted, slot_of)
        turns = [(-line.priority, self.count(self._name(line)), 0, rank, line) for rank, line in enumerate(lines)]
        heapq.heapify(turns)
        given = defaultdict(list)
        while turns and self.free > 0 and most > 0:
            priority, count, received, rank, line = heapq.heappop(turns)
            name = self._name(line)
            if count == self.count(name):  # otherwise another line of its resource has had a turn
                vacancy = self._find_vacancy(line, slot_of, now)
                if vacancy is None or not self._has_room(line):
                    continue
                was_open = self._is_open_to_all()
                given[line].append(self._take(line, vacancy, now))
                received += 1
                most -= 1
                if was_open and not self._is_open_to_all():
                    remaining = set(self._with_a_chance(wanted, slot_of))
                    turns = sorted(turn for turn in turns if turn[-1] in remaining)
            if received < wanted[line]:
                heapq.heappush(turns, (priority, self.count(name), received, rank, line))
        return dict(given)

    def withdraw(self, place: Place) -> None:
        """Free a place, and learn nothing about its resource."""
        self.all.add((place.resource, place.priority), -1)
        place.part.add(place.group, -1)
        del self.starts[place.resource][place.number]
        if not self.starts[place.resource]:
            del self.starts[place.resource]

    def _take(self, line: LineKey, vacancy: _Vacancy, start: float) -> Place:
        place = Place(self._name(line), line.priority, next(self.numbers), *vacancy)
        self.all.add((place.resource, place.priority), 1)
        place.part.add(place.group, 1)
        self.starts.setdefault(place.resource, {})[place.number] = start
        return place

    def _find_vacancy(self, line: LineKey, slot_of: Callable[[LineKey], Hashable], now: float) -> _Vacancy | None:
        if self.ordinary.free > 0:
            return self.ordinary, None
        name = self._name(line)
        group = name, line.priority
        share = QUICK_SHARE if self._is_quick(name, now) else OTHER_SHARE
        if not self.all.admits(group, share):
            return None
        if self.for_resources.admits(group, share):
            return self.for_resources, group
        if name in self.answering and self.for_answering.admits(group, share):
            return self.for_answering, group
        return self._find_last_vacancy(slot_of(line), line.target, line.priority)

    def _find_last_vacancy(self, slot: Hashable, target: str, priority: int) -> _Vacancy | None:
        for part, group in ((self.for_slots, slot), (self.for_targets, target), (self.for_priorities, priority)):
            if part.admits(group, GROUP_SHARE):
                return part, group
        return None

    def _is_open_to_all(self) -> bool:
        return self.ordinary.free > 0 or self.for_resources.free > 0

    def _with_a_chance(self, lines: Iterable[LineKey], slot_of: Callable[[LineKey], Hashable]) -> list[LineKey]:
        """Return the lines for which one of the last places may be free, so that thousands of others cost little."""
        find = cache(self._find_last_vacancy)
        answering: Collection[str] = self.answering if self.for_answering.free else ()
        return [
            line for line in lines if self._name(line) in answering or find(slot_of(line), line.target, line.priority)
        ]

    @abstractmethod
    def _name(self, line: LineKey) -> str:
        """Return the resource of a line."""

    @abstractmethod
    def _has_room(self, line: LineKey) -> bool:
        """Return whether the resource of a line permits one more run."""

    @abstractmethod
    def _is_quick(self, name: str, now: float) -> bool: ...


class LoopPlaces(Places):
    """The places of one event loop."""

    def __init__(
        self, limit: int, room: Callable[[str, Collection[float]], int], answer_time: Callable[[str], float | None]
    ) -> None:
        """`room` returns how many more runs a resource itself permits, given the starts of its running ones.

        `answer_time` returns the seconds for which a host keeps its calls waiting, if that is known.
        """
        super().__init__(limit)
        self.room = room
        self.answer_time = answer_time
        self.last_runs: dict[str, tuple[float, float]] = {}
        """The end and the duration of the last run of each recently used resource."""
        self.maximums: dict[str, int] = {}
        """The most places for each resource. It is kept during one `assign`, because `room` may read the memory."""

    def assign(
        self,
        wanted: Mapping[LineKey, int],
        now: float,
        slot_of: Callable[[LineKey], Hashable] = lambda _: None,
        most: float = math.inf,
    ) -> dict[LineKey, list[Place]]:
        self.maximums.clear()
        return super().assign(wanted, now, slot_of, most)

    def release(self, place: Place, now: float, *, has_timed_out: bool = False) -> None:
        """Free the place of a run that has ended."""
        self.last_runs[place.resource] = now, now - self.starts[place.resource][place.number]
        self.withdraw(place)
        self.answering.pop(place.resource, None)
        if not has_timed_out:
            self.answering[place.resource] = None
        if len(self.answering) > MAX_ANSWERING:
            self.answering.popitem(last=False)

    def keeps_place_for(self, line: LineKey) -> bool:
        """Return whether this loop is full, except for a resource that it knows to answer. Other loops may not know."""
        return not self._is_open_to_all() and self.for_answering.free > 0 and resource_name(line) in self.answering

    def forget_unused(self, now: float) -> None:
        for name, (end, _) in tuple(self.last_runs.items()):
            if now - end > FORGET_AFTER:
                del self.last_runs[name]

    def _name(self, line: LineKey) -> str:
        return resource_name(line)

    def _has_room(self, line: LineKey) -> bool:
        name = resource_name(line)
        if name not in self.maximums:
            starts = self.starts.get(name, {}).values()
            self.maximums[name] = len(starts) + self.room(name, starts)
        return self.count(name) < self.maximums[name]

    def _is_quick(self, name: str, now: float) -> bool:
        if name not in self.last_runs:
            return False
        # the duration of a run includes the delay of a busy loop, which is not the fault of its host
        seconds = self.answer_time(name)
        if seconds is None:
            _, duration = self.last_runs[name]
            oldest_start = next(iter(self.starts.get(name, {}).values()), now)
            seconds = max(duration, now - oldest_start)
        return seconds <= SLOW_AFTER


@dataclass(frozen=True, kw_only=True)
class PoolBounds:
    """The limits of a pool from its operator and its machine, and the loads of its targets."""

    minimum: int
    """So many processes are open to any run."""
    maximum: int
    is_configured: bool = True
    """Whether the operator has set the maximum. One target may then take all processes."""
    affordable: float = math.inf
    """The size of the largest pool that fits into the machine."""
    bottleneck: str = bottlenecks.MEMORY
    """The advice if that size is reached."""
    cores: int = 1
    max_load: float = math.inf
    """The load of all runs together, with the long ones."""
    loads: Mapping[str, float] = field(default_factory=dict)
    """The load of one run of each target, see `permitted_load`. An unknown target is assumed to compute."""
    short_targets: Collection[str] = ()
    """The targets whose last runs have ended within LONG_RUN."""


class PoolPlaces(Places):
    """The processes that a pool may use at one moment, whether they exist yet or not."""

    def __init__(self, bounds: PoolBounds, busy: Iterable[tuple[LineKey, float]], now: float) -> None:
        """`busy` has the line and the start of each occupied process, oldest first."""
        super().__init__(bounds.maximum, has_reserve=not bounds.is_configured)
        self.bounds = bounds
        self.now = now
        self.load = self.short_load = 0.0
        self.computing_priorities: set[int] = set()
        self.bottleneck = bottlenecks.MAXIMUM if bounds.is_configured else bottlenecks.POOL
        """Why a line has got fewer places than it wanted."""
        for line, start in busy:
            self._take(line, self._find_vacancy(line, lambda _: None, now) or (self.for_resources, None), start)

    def _take(self, line: LineKey, vacancy: _Vacancy, start: float) -> Place:
        load = self.bounds.loads.get(line.target, 1.0)
        self.load += load
        if load >= MIN_COMPUTING_LOAD:
            self.computing_priorities.add(line.priority)
        if self.now - start <= LONG_RUN:
            self.short_load += load
        return super()._take(line, vacancy, start)

    def _name(self, line: LineKey) -> str:
        return line.target

    def _has_room(self, line: LineKey) -> bool:
        bounds = self.bounds
        busy = bounds.maximum - self.free
        if busy < bounds.minimum:
            return True
        held = self.all.held.get((line.target, line.priority), 0)
        leaves_spare = held > 0 and MIN_POOL_WITH_SPARE <= bounds.affordable < bounds.maximum
        if busy + leaves_spare >= bounds.affordable:
            self.bottleneck = bounds.bottleneck
            return False
        load = bounds.loads.get(line.target, 1.0)
        if (held + 1) * load <= 1 and self._may_have_own_core(line, load):
            return True
        if self.short_load + load <= permitted_load(bounds.cores, load) and self.load + load <= bounds.max_load:
            return True
        self.bottleneck = bottlenecks.PROCESSORS
        return False

    def _may_have_own_core(self, line: LineKey, load: float) -> bool:
        """Return whether a target and priority may use one core, even if others use all cores.

        The total is bounded, because dozens of CPU-bound targets would otherwise all reach their timeouts together.
        """
        if load < MIN_COMPUTING_LOAD or line.priority not in self.computing_priorities:
            return True
        permitted = self.bounds.max_load + self.bounds.cores
        if line.target in self.bounds.short_targets or line.priority > min(self.computing_priorities):
            permitted += RESERVED_LOAD
        return self.load + load <= permitted

    def _is_quick(self, name: str, now: float) -> bool:  # noqa: ARG002 - a quick function needs few processes
        return False
