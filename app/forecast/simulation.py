"""Simulates how long runs wait for one kind of places. Pure.

A day may have millions of runs, so this moves numbers of equal runs instead of single ones. It therefore only
approximates the order and the reserve of `app.dispatch.places`. `processors` applies the rule itself to CPU-bound runs.
"""

import heapq
import itertools
import math
from collections import defaultdict, deque
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter

from app.schedules import policies

START_TOLERANCE = policies.START_TOLERANCE.total_seconds()
"""Seconds, because this module computes with numbers."""

BIN = 5
"""Seconds in which runs count as due together. Shorter waits are not reported."""

NEGLIGIBLE = 1.0
"""Seconds for which runs may use free places without being simulated."""

TURN = 2.5
"""Seconds for which a place executes short runs of one line, before the places are shared again."""

RESOLUTION = 0.25
"""Seconds within which places count as becoming free together."""

GROWTH_INTERVAL = 1.0
"""Seconds between two steps of a growing pool."""

MAX_STEPS = 150_000
"""Turns of lines after which the remaining work is only spread evenly, so that a permanent overload is cheap."""


@dataclass(kw_only=True, eq=False)
class Supply:
    """The places of the workers that serve the same queues."""

    queues: frozenset[str]
    maximum: int
    minimum: int
    growth: float = 0.0
    """Places that are added per second while runs wait."""
    cooldown: float = 0.0
    """Seconds after which unused places are removed again."""
    reserve: int = 0
    """Places that each resource and priority may have although none is free."""
    is_shared: bool = False
    """Whether these further places slow all runs down, as on processors."""
    size: float = 0
    busy: float = 0
    used_at: float = -math.inf
    grows_at: float = math.inf


@dataclass(kw_only=True, eq=False)
class Line:
    """Similar runs, and their waits by the minute of their slot."""

    queue: str
    resource: Hashable
    priority: int
    room: float = math.inf
    """The most places for its resource."""
    load: float = 1.0
    """The share of its time in which a run needs a core."""
    longest: dict[int, float] = field(default_factory=dict)
    late: dict[int, float] = field(default_factory=dict)
    waiting: deque["Due"] = field(default_factory=deque)
    runs: float = 0
    """The number of waiting runs."""
    given: float = 0
    last_turn: int = 0
    was_full: bool = False
    """Whether runs have waited while their resource had all its places."""


@dataclass(slots=True)
class Due:
    """Runs that are due together, and the seconds for which each holds a place."""

    slot: int
    line: Line
    runs: float
    seconds: float


@dataclass
class _Flow:
    """Places among which work is divided evenly."""

    places: float
    free_at: float
    ends: list[tuple[float, float]] = field(default_factory=list)
    """The end and the number of the long runs that have left places free, and so delay no other run."""
    held: float = 0

    def add(self, due: Due) -> float:
        """Return the wait of the last of these runs."""
        start = max(self.free_at, due.slot)
        while self.ends and self.ends[0][0] <= start:
            self.held -= heapq.heappop(self.ends)[1]
        if due.seconds > BIN and start - due.slot <= START_TOLERANCE and self.held + due.runs < self.places:
            heapq.heappush(self.ends, (start + due.seconds, due.runs))
            self.held += due.runs
            return start - due.slot
        self.free_at = start + due.runs * due.seconds / self.places
        return self.free_at - due.seconds - due.slot


class _LateError(Exception):
    """Ends a simulation at the first late run."""


class Simulation:
    def __init__(self, supplies: Sequence[Supply]) -> None:
        self.supplies = supplies
        self.by_queue: dict[str, list[Supply]] = {}
        for supply in supplies:
            for queue in supply.queues:
                self.by_queue.setdefault(queue, []).append(supply)
        self.now = self.last_slot = 0.0
        self.next_slot = math.inf
        self.waiting: dict[Line, None] = {}
        self.held: dict[Hashable, float] = defaultdict(float)
        """The places of each resource, and of each pair of resource and priority."""
        self.ends: list[tuple[float, int, Supply, Line, float]] = []
        self.numbers = itertools.count(1)
        self.steps = 0
        self.watched_queue: str | None = None

    def is_timely(self, due: Iterable[Due], queue: str) -> bool:
        """Return whether no run of a queue is late. In an overload, this takes far fewer steps than `play`."""
        self.watched_queue = queue
        try:
            self.play(due)
        except _LateError:
            return False
        return True

    def play(self, due: Iterable[Due]) -> None:
        """Note the waits of these runs in their lines. They are sorted by slot, and all places are free at first."""
        slots = itertools.groupby(due, attrgetter("slot"))
        later: Iterable[Due] = ()
        for slot, together in slots:
            self._advance(slot)
            if self.steps > MAX_STEPS:
                later = itertools.chain(together, (each for _, rest in slots for each in rest))
                break
            self._arrive(slot, together)
        self._advance(math.inf)
        left = sorted((each for line in self.waiting for each in line.waiting), key=attrgetter("slot"))
        self._spread(itertools.chain(left, later))

    def _note(self, due: Due, wait: float, late: float) -> None:
        if wait < BIN:
            return
        line, minute = due.line, due.slot // 60
        line.longest[minute] = max(line.longest.get(minute, 0.0), round(wait, 6))
        line.late[minute] = line.late.get(minute, 0.0) + late
        if line.queue == self.watched_queue and line.longest[minute] > START_TOLERANCE:
            raise _LateError

    def _arrive(self, slot: int, together: Iterable[Due]) -> None:
        self.now = self.last_slot = slot
        self._release(slot)
        for supply in self.supplies:
            if slot > supply.used_at + supply.cooldown:
                supply.size = max(supply.minimum, min(supply.size, supply.busy))
        spare_time = 0.0 if self.waiting else NEGLIGIBLE
        for each in together:
            line = each.line
            if line.queue not in self.by_queue:
                self._note(each, math.inf, each.runs)
                continue
            supply = self.by_queue[line.queue][0]
            free = min(supply.size - supply.busy, line.room - self.held[line.resource])
            if free > 0 and (seconds := math.ceil(each.runs / free) * each.seconds) <= spare_time:
                spare_time -= seconds
                continue
            line.waiting.append(each)
            line.runs += each.runs
            self.waiting[line] = None

    def _advance(self, until: float) -> None:
        """Start waiting runs as places become free."""
        self.next_slot = until
        while self.waiting and self.steps <= MAX_STEPS:
            for supply in self.supplies:
                self._serve(supply)
            grows_at = min(supply.grows_at for supply in self.supplies)
            ends_at = self.ends[0][0] if self.ends else math.inf
            if min(grows_at, ends_at) >= until:
                return
            if grows_at < ends_at:
                self.now = grows_at
            else:
                self.now = self._release(min(ends_at + RESOLUTION, until))

    def _release(self, until: float) -> float:
        """Free the places whose runs end by then. Return the mean of these ends."""
        total = count = 0.0
        while self.ends and self.ends[0][0] <= until:
            end, _, supply, line, places = heapq.heappop(self.ends)
            if 2 * supply.busy >= supply.size:
                supply.used_at = end
            self._hold(supply, line, -places)
            total += end * places
            count += places
        return total / count if count else until

    def _hold(self, supply: Supply, line: Line, places: float) -> None:
        supply.busy += places
        self.held[line.resource] += places
        self.held[line.resource, line.priority] += places

    def _serve(self, supply: Supply) -> None:
        if self.now >= supply.grows_at:
            supply.size = min(supply.maximum, supply.size + math.ceil(supply.growth * GROWTH_INTERVAL))
            supply.used_at, supply.grows_at = self.now, math.inf
        lines = [line for line in self.waiting if line.queue in supply.queues]
        if not lines:
            supply.grows_at = math.inf
            return
        shares = self._share(supply, lines)
        slowdown = max(1.0, supply.busy / supply.maximum) if supply.is_shared else 1.0
        for line, places in shares.items():
            if not places:
                continue
            newest = (line.given + places) // 2 - line.given // 2 if len(line.waiting) > 1 else 0
            line.given += places
            unused = self._start(supply, line, -1, newest, slowdown) if newest else 0
            unused = self._start(supply, line, 0, places - newest + unused, slowdown)
            self._hold(supply, line, -unused)
            if not line.waiting:
                del self.waiting[line]
            elif self.held[line.resource] >= line.room:
                line.was_full = True
        waiting = sum(line in self.waiting for line in lines)
        self.steps += waiting
        if waiting and supply.size < supply.maximum:
            supply.grows_at = min(supply.grows_at, self.now + GROWTH_INTERVAL)
        else:
            supply.grows_at = math.inf

    def _share(self, supply: Supply, lines: Sequence[Line]) -> dict[Line, float]:
        """Give the free places: by priority, then to the resource that has the fewest, then in turn."""
        shares = dict.fromkeys(lines, 0.0)

        def give(line: Line, most: float) -> bool:
            """Return whether the line can use further places."""
            usable = min(line.runs - shares[line], line.room - self.held[line.resource])
            if (places := min(most, usable)) > 0:
                shares[line] += places
                line.last_turn = next(self.numbers)
                self._hold(supply, line, places)
            return usable > most

        if sum(line.runs for line in lines) <= supply.size - supply.busy:
            for line in lines:
                give(line, line.runs)
            return shares
        turns = [(-line.priority, self.held[line.resource], line.last_turn, rank) for rank, line in enumerate(lines)]
        heapq.heapify(turns)
        while turns and (free := supply.size - supply.busy) > 0:
            *_, rank = heapq.heappop(turns)
            line = lines[rank]
            if give(line, math.ceil(free / (1 + len(turns)))):
                heapq.heappush(turns, (-line.priority, self.held[line.resource], line.last_turn, rank))
        for line in lines:
            give(line, supply.reserve - self.held[line.resource, line.priority])
        return shares

    def _start(self, supply: Supply, line: Line, end: int, places: float, slowdown: float) -> float:
        """Start runs from one end of a line, several in turn in each place. Return the unused places."""
        # long after the last slot, every waiting run is late, and longer turns save steps
        turn = min(self.next_slot - self.now, max(TURN, (self.now - self.last_slot) / 10))
        # the last runs are left to whichever places become free first
        sharing = max(places, min(line.room, sum(each.size for each in self.by_queue[line.queue])))
        while places and line.waiting:
            due = line.waiting[end]
            seconds = due.seconds * slowdown
            used = min(places, due.runs)
            rounds = max(1, min(turn // seconds, due.runs // sharing))
            wait = self.now - due.slot
            timely_rounds = min(rounds, max(0, (START_TOLERANCE - wait) // seconds + 1))
            self._note(due, wait + (rounds - 1) * seconds, (rounds - timely_rounds) * used)
            heapq.heappush(self.ends, (self.now + rounds * seconds, next(self.numbers), supply, line, used))
            places -= used
            line.runs -= rounds * used
            due.runs -= rounds * used
            if not due.runs:
                del line.waiting[end]
        return places

    def _spread(self, due: Iterable[Due]) -> None:
        """Estimate waits in the order of the slots, as if any work could be divided among all places."""
        flows: dict[Hashable, _Flow] = {}
        for each in due:
            line, supplies = each.line, tuple(self.by_queue.get(each.line.queue, ()))
            wait = 0.0 if supplies else math.inf
            for key, places in ((supplies, sum(supply.maximum for supply in supplies)), (line.resource, line.room)):
                if 0 < places < math.inf:
                    if key not in flows:
                        flows[key] = _Flow(places, self.now)
                    wait = max(wait, flows[key].add(self._as_flow(each)))
            self._note(each, wait, each.runs if wait > START_TOLERANCE else 0)

    def _as_flow(self, due: Due) -> Due:
        return due
