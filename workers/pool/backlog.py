"""The unclaimed runs for the pool of a worker that is behind. Reads no database and no clock."""

import itertools
import math
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from app import messages
from app.dispatch import batching
from app.dispatch.sweep import MAX_COUNT, OVERDUE_AFTER, Line, Share
from app.messages import LineKey, RunKey

MAX_REMEMBERED = 10_000
"""Lines whose turns are remembered. Any client can add one, by calling another host."""


class Backlog:
    def __init__(self) -> None:
        self.lines: list[Line] = []
        """All lines if a run is overdue, so that fresh runs compete too. Otherwise none."""
        self.pulled_until = datetime.fromtimestamp(0, UTC)
        """Runs that were sent by then are pulled, and their messages are dropped."""
        self.singles: set[LineKey] = set()
        """The lines whose last runs could not share a process. A large batch would lock many of them in vain."""
        self.turns = itertools.count(1)
        self.last_turns: dict[LineKey, int] = {}
        self.places_given = Counter[LineKey]()

    def update(self, lines: Sequence[Line]) -> None:
        is_behind = any(line.first_sent_at <= max(self.pulled_until, line.now - OVERDUE_AFTER) for line in lines)
        self.lines = list(lines) if is_behind else []

    def begin_to_pull(self) -> None:
        """Call this only with room, because a full worker must leave the messages to the others."""
        self.pulled_until = self.lines[0].now

    def covers(self, target: str, key: RunKey) -> bool:
        """Return whether the message of a run is no longer needed."""
        if target in {messages.CANARY, messages.ASYNC_CANARY}:
            return False
        if key.sent_at is None:
            return bool(self.lines) and key.slot <= self.pulled_until
        return key.sent_at <= self.pulled_until

    def count_jobs(self) -> dict[LineKey, int]:
        """Return the processes that the counted runs of each line need."""
        return {line.key: math.ceil(line.runs / self._size(line)) for line in self.lines}

    def wanted(self) -> dict[LineKey, int]:
        """Return the most processes that each line may need. The line with the longest wait for a turn comes first."""
        counted = self.count_jobs()
        lines = sorted(self.lines, key=lambda line: self.last_turns.get(line.key, 0))
        return {line.key: counted[line.key] if line.runs < MAX_COUNT else sys.maxsize for line in lines}

    def share(self, places: Iterable[LineKey]) -> dict[Line, Share]:
        """Note a turn of the lines that have got these places, and return what to pull."""
        if len(self.last_turns) > MAX_REMEMBERED:
            self.last_turns.clear()
            self.places_given.clear()
        lines = {line.key: line for line in self.lines}
        shares = {}
        for key, count in Counter(places).items():
            shares[lines[key]] = Share.alternating(count, self.places_given[key], self._size(lines[key]))
            self.places_given[key] += count
            self.last_turns[key] = next(self.turns)
        return shares

    def _size(self, line: Line) -> int:
        if line.duration is None or line.key in self.singles:
            return 1
        return max(1, batching.max_size(line.duration.total_seconds()))
