"""Shares the free places of a worker among the lines of a backlog. Reads no database and no clock."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter

from app.dispatch.sweep import MAX_COUNT, Line, Share
from app.messages import LineKey

MAX_REMEMBERED = 10_000
"""Lines whose turns are remembered. Any client can add one, by calling another host."""


class Shares:
    """Higher priorities go first. Then targets get equal shares, and the two ends of each line take turns."""

    def __init__(self) -> None:
        self.turns = itertools.count(1)
        self.last_turns: dict[LineKey, int] = {}
        self.places_given = Counter[LineKey]()

    def choose(
        self, lines: Sequence[Line], places: int, size: Callable[[Line], int], busy: Iterable[str] = ()
    ) -> dict[Line, Share]:
        """Share these places, each for `size` runs. `busy` has the target of each place that is taken already."""
        if len(self.last_turns) > MAX_REMEMBERED:
            self.last_turns.clear()
            self.places_given.clear()
        occupied = Counter(busy)
        shares: dict[Line, Share] = {}
        for _, equals in itertools.groupby(sorted(lines, key=lambda line: -line.priority), attrgetter("priority")):
            waiting = list(equals)
            while places > 0 and waiting:
                line = min(waiting, key=lambda line: (occupied[line.target], self.last_turns.get(line.key, 0)))
                share = shares[line] = self._add_place(line, shares.get(line) or Share(0, size=size(line)))
                occupied[line.target] += 1
                places -= 1
                if line.runs < MAX_COUNT and line.runs <= share.places * share.size:
                    waiting.remove(line)
        return shares

    def _add_place(self, line: Line, share: Share) -> Share:
        key = line.key
        is_for_newest = self.places_given[key] % 2
        self.places_given[key] += 1
        self.last_turns[key] = next(self.turns)
        return share._replace(places=share.places + 1, newest=share.newest + is_for_newest)
