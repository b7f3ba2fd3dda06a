"""Runs chores in turn. A chore is a function `step() -> TurnResult` that handles one bounded batch.

Every beat runs all chores, and `SKIP LOCKED` keeps the beats out of each other's way. A chore that fails is logged and
tried again at its next turn.

Most chores rarely have work. So one query checks many kinds of work at once, and a chore that needs one of them runs
only if the query has found it.
"""

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from app import clock, db
from app.broker import publisher
from app.process import liveness
from app.telemetry import metrics, outages

FIND_INTERVAL, IDLE_INTERVAL = 0.5, 1.0
"""Seconds until the next search for work: FIND_INTERVAL if the last search found work, IDLE_INTERVAL if it found
none."""

IDLE_AFTER = 60.0

log = logging.getLogger(__name__)


class TurnResult(NamedTuple):
    """The result of a chore's turn."""

    work: int = 0
    """The number of items, such as runs or incidents, that the turn handled."""
    more: bool = False
    """Whether there is more to do, so that the next turn does not wait for the chore's usual interval."""


@dataclass(kw_only=True)
class Chore:
    """A function that does the chore's work, and how often it runs."""

    name: str
    interval: float
    step: Callable[[], TurnResult]
    max_share: float = 1.0
    """The largest share of time that the chore may use while it has more to do. A low share keeps less urgent chores,
    such as reports about late runs, from delaying the others."""
    required_work: str | None = None
    """The kind of work, see `beat.chores.work`, that must exist for the chore to run. A chore without it always
    runs."""
    idle_interval: float | None = None
    """A longer interval for the time in which the chore has done nothing for IDLE_AFTER seconds."""
    worked_at: float = field(default_factory=clock.monotonic)
    next_at: float = 0.0
    outage: outages.Outage = field(default_factory=lambda: outages.Outage(log))


class ChoreThread(threading.Thread):
    """Runs some chores in turn, with its own publisher. `find` is None if no chore has `required_work`."""

    def __init__(
        self, name: str, publisher: publisher.Publisher, find: Callable[[], set[str]] | None, chores: Sequence[Chore]
    ) -> None:
        super().__init__(name=name, daemon=True)
        self.publisher = publisher
        self.find = find or set
        self.started_at = clock.monotonic()
        self.stopping = threading.Event()
        self.work: set[str] = set()
        """The kinds of work that the last search found."""
        self.search = Chore(name="find_work", interval=FIND_INTERVAL, step=self.find_work)
        self.all = [self.search, *chores] if find else list(chores)
        metrics.start_chores_at_zero(*(chore.name for chore in self.all))

    def run(self) -> None:
        """Run due chores until stopped."""
        with db.reserve_lookups():
            while not self.stopping.is_set():
                liveness.mark(self.name)
                for chore in self.all:
                    if clock.monotonic() >= chore.next_at and self.has_work(chore) and not self.stopping.is_set():
                        self.turn(chore)
                next_at = min(chore.next_at for chore in self.all if self.has_work(chore))
                self.stopping.wait(max(0.0, next_at - clock.monotonic()))
        self.publisher.close()

    def stop(self) -> None:
        self.stopping.set()

    def has_work(self, chore: Chore) -> bool:
        return chore.required_work is None or chore.required_work in self.work

    def turn(self, chore: Chore) -> None:
        """Run a chore once and schedule its next turn: soon if there is more to do, else after its interval."""
        done, started = TurnResult(), clock.monotonic()
        liveness.mark(chore.name)
        with chore.outage.log_errors(f"chore {chore.name}"), metrics.measure_turn(chore.name):
            done = chore.step()
        metrics.CHORE_WORK.labels(chore.name).inc(done.work)
        now = clock.monotonic()
        if done.work:
            chore.worked_at = now
        if done.more:
            chore.next_at = now + (now - started) * (1 / chore.max_share - 1)
        elif chore.idle_interval and now > chore.worked_at + IDLE_AFTER:
            chore.next_at = self._next_turn(now, chore.idle_interval)
        else:
            chore.next_at = self._next_turn(now, chore.interval)

    def _next_turn(self, now: float, interval: float) -> float:
        """Return when an interval ends, rounded down to whole seconds since the start, or to whole shorter intervals.

        So the threads of a beat keep waking up together. After a pause, a turn takes twice the CPU time.
        """
        step = min(interval, 1.0)
        return self.started_at + (now + interval - self.started_at) // step * step

    def find_work(self) -> TurnResult:
        """Find out which of the other chores have work."""
        self.work = set()  # stays empty if PostgreSQL is unavailable, because no chore can work then
        self.work = self.find()
        self.search.interval = FIND_INTERVAL if self.work else IDLE_INTERVAL
        return TurnResult()


def batch_result(work: int, limit: int) -> TurnResult:
    """Return the result of a batch that could hold `limit` items. If the batch was full, there may be more to do."""
    return TurnResult(work, more=work >= limit)
