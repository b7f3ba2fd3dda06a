"""Divides the overdue lines of many hosts among event loops, so that these do not all pull for the same few runs."""

import math
import time
import zlib
from collections.abc import Sequence
from typing import Any, NamedTuple

from app import db
from app.dispatch.sweep import MAX_COUNT, Line
from app.monitoring import nodes

MIN_DIVIDED = 32
"""Lines from which they are divided. Every loop pulls from all of a few lines, because any other may be full."""

RANKS_INTERVAL = 1.0
"""Seconds between two readings of the workers, while lines are divided."""


class Rank(NamedTuple):
    """The position of a worker among those of a queue, or of a loop in its worker."""

    position: int = 0
    total: int = 1


class Division:
    """One worker's view of the division. If workers disagree for a moment, a line is only pulled twice or later."""

    def __init__(self) -> None:
        self.ranks: dict[str, Rank] = {}
        """The rank of this worker in each of its queues."""
        self.read_at = -math.inf

    def update(self, worker: str, lines: Sequence[Line]) -> None:
        """Read the other workers, if these lines must be divided."""
        if len(lines) < MIN_DIVIDED or time.monotonic() < self.read_at + RANKS_INTERVAL:
            return
        names: dict[str, list[str]] = {}
        with db.lookups() as session:
            for node in nodes.accepting_workers(session, db.now(session)):
                for queue in node.details["queues"]:
                    names.setdefault(queue, []).append(node.name)
        self.ranks = {queue: Rank(own.index(worker), len(own)) for queue, own in names.items() if worker in own}
        self.read_at = time.monotonic()

    def for_loop(self, lines: Sequence[Line], loop: Rank) -> list[list[Any]]:
        """Return the key and the runs of each line, and whether it is the turn of this loop."""
        return [[*line.key, line.runs, len(lines) < MIN_DIVIDED or self._has_turn(line, loop)] for line in lines]

    def _has_turn(self, line: Line, loop: Rank) -> bool:
        if line.runs >= MAX_COUNT or not line.resource:
            return True
        worker = self.ranks.get(line.queue, Rank())
        # the lots change each second, so that no line keeps waiting for a full or frozen loop
        lot = zlib.crc32(f"{int(line.now.timestamp())} {line.resource}".encode())
        return lot % worker.total == worker.position and lot // worker.total % loop.total == loop.position
