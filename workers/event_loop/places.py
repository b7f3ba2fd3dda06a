"""Shares the places of an event loop, so that no host or target can take all of them.

Each run needs a resource: its host, or else its target. A fifth of the places is a reserve, of which a resource gets
only a small share, unless it has just proved to be quick. So there is room even while dozens of hosts hang.
"""

import heapq
import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from app.messages import LineKey

RESERVE = 0.2

QUICK_SHARE, OTHER_SHARE = 0.5, 0.05
"""The share of the free reserve that one resource may hold."""

SLOW_AFTER = 1.0
"""Seconds for one run from which its resource counts as slow."""

FORGET_AFTER = 5.0
"""Seconds after its last run at which a resource is forgotten."""


class Place(NamedTuple):
    resource: str
    number: int


@dataclass
class _Resource:
    running: dict[int, float] = field(default_factory=dict)
    """When each of its places was given, oldest first."""
    last_duration: float | None = None
    last_end: float = -math.inf


def resource_name(line: LineKey) -> str:
    return line.resource or line.target


class Places:
    """The places of one event loop. Times are arguments, on the monotonic clock."""

    def __init__(
        self, limit: int, room: Callable[[str, Collection[float]], int], answer_time: Callable[[str], float | None]
    ) -> None:
        """`room` returns how many more runs a resource itself permits, given the starts of its running ones.

        `answer_time` returns the seconds for which a host keeps its calls waiting, if that is known.
        """
        self.free = limit
        self.reserve = int(limit * RESERVE)
        self.room = room
        self.answer_time = answer_time
        self.resources: dict[str, _Resource] = defaultdict(_Resource)
        self.numbers = itertools.count()

    def assign(self, wanted: Mapping[LineKey, int], now: float) -> dict[LineKey, list[Place]]:
        """Give each line up to so many places: by priority, then to the resource that has the fewest, then in turn."""
        if not self.free:
            return {}
        turns = [(-line.priority, self.count(resource_name(line)), rank, line) for rank, line in enumerate(wanted)]
        heapq.heapify(turns)
        limits: dict[str, tuple[int, float]] = {}
        given = defaultdict(list)
        while turns and self.free:
            priority, _, rank, line = heapq.heappop(turns)
            name = resource_name(line)
            running = self.resources[name].running
            if name not in limits:
                limits[name] = self._limits(name, now)
            most, share = limits[name]
            if len(running) >= most or (self.free <= self.reserve and len(running) >= self.free * share):
                continue
            place = Place(name, next(self.numbers))
            running[place.number] = now
            self.free -= 1
            given[line].append(place)
            if len(given[line]) < wanted[line]:
                heapq.heappush(turns, (priority, len(running), rank, line))
        return dict(given)

    def count(self, name: str) -> int:
        """Return the number of places that a resource has."""
        return len(self.resources[name].running) if name in self.resources else 0

    def release(self, place: Place, now: float) -> None:
        resource = self.resources[place.resource]
        resource.last_duration = now - resource.running.pop(place.number)
        resource.last_end = now
        self.free += 1

    def withdraw(self, place: Place) -> None:
        """Free a place in which no run has started, and which so does not show how quick its resource is."""
        del self.resources[place.resource].running[place.number]
        self.free += 1

    def forget_unused(self, now: float) -> None:
        for name, resource in tuple(self.resources.items()):
            if not resource.running and now - resource.last_end > FORGET_AFTER:
                del self.resources[name]

    def _limits(self, name: str, now: float) -> tuple[int, float]:
        """Return the most places that a resource may have, and its share of the reserve."""
        starts = self.resources[name].running.values()
        share = QUICK_SHARE if self._is_quick(name, now) else OTHER_SHARE
        return len(starts) + self.room(name, starts), share

    def _is_quick(self, name: str, now: float) -> bool:
        resource = self.resources[name]
        if resource.last_duration is None:
            return False
        # the duration of a run includes the delay of a busy loop, which is not the fault of its host
        seconds = self.answer_time(name)
        if seconds is None:
            seconds = max(resource.last_duration, now - next(iter(resource.running.values()), now))
        return seconds <= SLOW_AFTER
