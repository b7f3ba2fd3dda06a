"""Keeps any number of groups in little memory, and limits the time that is spent on them. Pure."""

import json
import zlib
from collections.abc import Iterable, Iterator

from app import clock
from app.forecast.groups import Group

PART_SIZE = 5_000
"""Groups that are compressed together. Other threads wait while one part is encoded or decoded."""

GROUP_SECONDS = 0.0002
"""Seconds that each group adds to a `Budget`, so that only slow schedules exhaust it, and not many quick ones."""


class Spool:
    """Groups that can be iterated several times. Compressed, each takes about 20 bytes instead of 700."""

    def __init__(self, groups: Iterable[Group] = ()) -> None:
        self.parts: list[bytes] = []
        self.rest: list[Group] = []
        self.extend(groups)

    def extend(self, groups: Iterable[Group]) -> None:
        for group in groups:
            self.rest.append(group)
            if len(self.rest) == PART_SIZE:
                self.parts.append(zlib.compress(json.dumps(self.rest).encode(), 1))
                self.rest = []

    def __iter__(self) -> Iterator[Group]:
        for part in self.parts:
            yield from map(Group._make, json.loads(zlib.decompress(part)))
        yield from self.rest


class Budget:
    """The time for computing the slots of groups."""

    def __init__(self, seconds: float) -> None:
        self.deadline = clock.monotonic() + seconds
        self.skipped_tasks = 0

    def admit(self, groups: Iterable[Group]) -> Iterator[Group]:
        """Yield groups until the time is over, and count the tasks of the others."""
        for group in groups:
            if clock.monotonic() > self.deadline:
                self.skipped_tasks += group.tasks
                continue
            self.deadline += GROUP_SECONDS
            yield group
