"""How many due tasks a beat fires together, and how it continues after each batch."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from enum import Enum

from app.dispatch import batching
from app.schedules import policies

INITIAL_SIZE = 1000
"""Tasks in the first batch of a burst."""

MIN_SIZE, MAX_SIZE = 250, 4000

TIME_LIMIT, TIME_LIMIT_ABOVE_INITIAL = 2.0, 0.5
"""Approximate limits for the seconds that firing one batch may take. TIME_LIMIT applies to batches of up to
INITIAL_SIZE tasks, TIME_LIMIT_ABOVE_INITIAL to larger ones.

A batch must be fired before the beat's leases expire and before the transaction times out.
"""

RETRY_DELAY = 0.02
"""Seconds before tasks that could not be fired are tried again."""

MAX_REST = 0.05
"""The most seconds that a beat rests after it fired a few tasks."""


class BatchSizer:
    """Chooses how many due tasks to fire together.

    Larger batches cost less per task, because much of the time for firing a batch does not depend on its size. So the
    size doubles as long as the larger batch is expected to stay within its time limit.
    """

    def __init__(self) -> None:
        self._size = INITIAL_SIZE
        self._unrecorded = False

    def next(self) -> int:
        """Return the size of the next batch: MIN_SIZE if the last batch failed, because it may have been too large."""
        if self._unrecorded:
            self._size = MIN_SIZE
        self._unrecorded = True
        return self._size

    def record(self, fired: int, seconds: float) -> None:
        """Adapt to the time that firing the last batch took."""
        self._unrecorded = False
        if not fired:
            self._size = INITIAL_SIZE  # the next burst may consist of other tasks, which take longer to fire
        elif seconds > _time_limit(self._size):
            self._size = max(MIN_SIZE, self._size // 2)
        elif fired > self._size // 2 and 2 * seconds < _time_limit(2 * self._size):
            self._size = min(MAX_SIZE, 2 * self._size)


def _time_limit(size: int) -> float:
    return TIME_LIMIT if size <= INITIAL_SIZE else TIME_LIMIT_ABOVE_INITIAL


class BusyPeriod:
    """The time in which a beat fires one batch after the other, without catching up."""

    def __init__(self) -> None:
        self._period: tuple[datetime, datetime] | None = None
        """Its start, and the end of the last batch. One value, because another thread reads it."""

    def record(self, started_at: datetime, ended_at: datetime, *, has_more: bool) -> None:
        """Note a batch that has succeeded."""
        if has_more and ended_at - started_at <= policies.START_TOLERANCE:
            self._period = (self.since(ended_at) or started_at, ended_at)
        else:
            self._period = None

    def since(self, now: datetime) -> datetime | None:
        """Return its start, or None if the beat has caught up. A long gap between batches is an outage, and ends it."""
        period = self._period
        if period is None or now - period[1] > policies.START_TOLERANCE:
            return None
        return period[0]


class Action(Enum):
    """How a beat continues."""

    FIRE_MORE = "fire more"
    """A burst is due: fire the next batch at once."""
    REST = "rest"
    """Few tasks were due: rest, so that tasks which fall due meanwhile are fired together."""
    RETRY = "retry"
    """Some tasks could not be fired yet: try again soon."""
    WAIT = "wait"
    """Nothing is due: wait for the next entry."""


@dataclass(frozen=True)
class Decision:
    """How a beat continues, and after how many seconds."""

    action: Action
    delay: float = 0.0


def after_batch(size: int, next_run_at: Collection[datetime | None], seconds: float, now: datetime) -> Decision:
    """Decide how to continue after a batch of `size` due tasks. Firing them took `seconds`.

    `next_run_at` holds the next slot of each task that PostgreSQL let this beat fire. A task is missing if another
    process had locked it. If this machine's clock is ahead of PostgreSQL's, a task may not be due yet in PostgreSQL,
    and its next slot is at or before `now`.
    """
    if len(next_run_at) < size or any(slot and slot <= now for slot in next_run_at):
        return Decision(Action.RETRY, RETRY_DELAY)
    if size < batching.MIN_RUNS:
        # The rest leaves processor time to the workers. A beat that falls behind has larger batches, so it rests less
        # often.
        return Decision(Action.REST, min(seconds / 2, MAX_REST))
    return Decision(Action.FIRE_MORE)


def when_idle(next_at: datetime | None, now: datetime) -> Decision:
    """Decide how long to wait for the next entry, if there is one."""
    return Decision(Action.WAIT, (next_at - now).total_seconds() if next_at else float("inf"))


def extend_rest(decision: Decision, slots: Collection[datetime | None], now: datetime) -> Decision:
    """Extend a rest until the earliest of the next slots, which saves a wake-up just to read the entries."""
    if decision.action is not Action.REST:
        return decision
    waiting = when_idle(min(filter(None, slots), default=None), now)
    return waiting if waiting.delay > decision.delay else decision
