"""Decides which waiting runs of an event loop may start, so that no host or target can take all places.

Each run needs a resource: its host, or else its target. A fifth of the places is a reserve, of which a resource gets
only a small share, unless it has just proved to be quick. So there is room even while dozens of hosts hang.
"""

import bisect
import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

Run = TypeVar("Run")

RESERVE = 0.2

QUICK_SHARE, OTHER_SHARE = 0.5, 0.05
"""The share of the free reserve that one resource may hold."""

SLOW_AFTER = 1.0
"""Seconds of executing or waiting from which the resource of a run counts as slow."""

OFFER_LIFETIME = 2.0
"""Seconds after an offer of the sweep for which a resource counts as having an overflow."""

FORGET_AFTER = 5.0
"""Seconds after its last run at which a resource is forgotten."""


@dataclass
class _Resource(Generic[Run]):
    running: dict[Run, float] = field(default_factory=dict)
    """When each run got its place, oldest first."""
    waiting: deque[tuple[Run, float]] = field(default_factory=deque)
    preloaded: deque[tuple[Run, float]] = field(default_factory=deque)
    """Preloaded slots that are due, and when they expire, by priority. The broker has ordered only the other runs."""
    last_duration: float | None = None
    last_end: float = -math.inf
    recent_ends: int = 0
    """Runs that have ended since the last call of `wanted`."""
    offered_at: float = -math.inf

    @property
    def demand(self) -> int:
        return len(self.waiting) + len(self.preloaded)

    def is_slow(self, now: float) -> bool:
        oldest = min(next(iter(self.running.values()), now), self.waiting[0][1] if self.waiting else now)
        return max(now - oldest, self.last_duration or 0) > SLOW_AFTER


class Places(Generic[Run]):
    """The places of one event loop. Times are arguments, on the monotonic clock."""

    def __init__(
        self, limit: int, room: Callable[[str, Collection[float]], int], priority: Callable[[Run], int]
    ) -> None:
        """`room` returns how many more runs a resource itself permits, given the starts of its running ones."""
        self.free = limit
        self.reserve = int(limit * RESERVE)
        self.room = room
        self.priority = priority
        self.resources: dict[str, _Resource[Run]] = defaultdict(_Resource)
        self.awaited: dict[str, _Resource[Run]] = {}
        """The resources with waiting runs."""

    def add(self, run: Run, name: str, now: float) -> None:
        self.awaited.setdefault(name, self.resources[name]).waiting.append((run, now))

    def add_preloaded(self, run: Run, name: str, until: float) -> None:
        preloaded = self.awaited.setdefault(name, self.resources[name]).preloaded
        if preloaded and self.priority(run) > self.priority(preloaded[-1][0]):
            bisect.insort(preloaded, (run, until), key=lambda each: -self.priority(each[0]))
        else:
            preloaded.append((run, until))

    def expire(self, now: float) -> list[Run]:
        """Remove and return the preloaded slots that got no place in time."""
        expired = []
        for resource in self.awaited.values():
            expired += [run for run, until in resource.preloaded if until <= now]
            resource.preloaded = deque(each for each in resource.preloaded if each[1] > now)
        self.awaited = {name: resource for name, resource in self.awaited.items() if resource.demand}
        return expired

    def assign(self, now: float) -> tuple[list[Run], list[Run]]:
        """Return the runs that get a place, and the overflow of slow resources. Others continue to wait here.

        The runs of quick resources keep their messages, because one worker could otherwise fetch a whole burst.
        """
        chosen: list[Run] = []
        overflow: list[Run] = []
        for name, resource in tuple(self.awaited.items()):
            for run in self._take(resource, self._places(name, self.free, now), now):
                chosen.append(run)
                resource.running[run] = now
                self.free -= 1
            if resource.is_slow(now):
                overflow += [run for run, _ in resource.waiting]
                resource.waiting.clear()
            if not resource.demand:
                del self.awaited[name]
        return chosen, overflow

    def release(self, run: Run, name: str, now: float) -> None:
        resource = self.resources[name]
        resource.last_duration, resource.last_end = now - resource.running.pop(run), now
        resource.recent_ends += 1
        self.free += 1

    def withdraw(self, run: Run, name: str) -> None:
        """Free the place of a run that did not start, and so does not show how quick its resource is."""
        del self.resources[name].running[run]
        self.free += 1

    def wanted(self, priorities: Mapping[str, int], now: float) -> dict[str, int]:
        """Return how many runs to fetch from the overflow of these resources: by priority, then by few places."""

        def order(name: str) -> tuple[int, int, float]:
            return -priorities[name], len(self.resources[name].running), self.resources[name].last_end

        counts, free = {}, self.free
        for name in sorted(priorities, key=order):
            resource, places = self.resources[name], self._places(name, free, now)
            free -= places
            # a quick resource will free about as many places again before the next call
            expected = 0 if resource.is_slow(now) else min(resource.recent_ends, self.reserve + 1)
            resource.recent_ends, resource.offered_at = 0, now
            if (count := places + expected - len(resource.waiting)) > 0:
                counts[name] = count
        return counts

    def forget_unused(self, now: float) -> None:
        for name, resource in tuple(self.resources.items()):
            if not (resource.running or resource.demand) and now - resource.last_end > FORGET_AFTER:
                del self.resources[name]

    def _take(self, resource: _Resource[Run], count: int, now: float) -> list[Run]:
        """Remove and return the next runs. A preloaded slot comes first only if no recorded run has its priority."""
        waiting, preloaded = resource.waiting, resource.preloaded
        if now - resource.offered_at < OFFER_LIFETIME and resource.is_slow(now):
            preloaded = deque()  # otherwise newer slots would take every place, and the overflow would never start
        taken: list[Run] = []
        if preloaded and count:
            highest = max((self.priority(run) for run, _ in waiting), default=-math.inf)
            while len(taken) < count and preloaded and self.priority(preloaded[0][0]) > highest:
                taken.append(preloaded.popleft()[0])
        while len(taken) < count and (waiting or preloaded):
            taken.append((waiting or preloaded).popleft()[0])
        return taken

    def _places(self, name: str, free: int, now: float) -> int:
        resource = self.resources[name]
        is_quick = resource.last_duration is not None and not resource.is_slow(now)
        share = math.ceil(min(free, self.reserve) * (QUICK_SHARE if is_quick else OTHER_SHARE))
        places = max(free - self.reserve, share - len(resource.running))
        return max(0, min(places, self.room(name, resource.running.values()))) if places > 0 else 0
