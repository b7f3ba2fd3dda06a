"""The slots of one task: its schedule, its calendar, its bounds and its jitter."""

import functools
import hashlib
import itertools
import math
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from uuid import UUID

from app import errors
from app.schedules import definitions, plain_slots, timezones
from app.schedules.calendars import closed_days, working_days
from app.schedules.history import EMPTY, History, Span, times_of
from app.schedules.recurrence import rrule

NO_TASK = UUID(int=0)
"""The task id for a schedule without a task."""

MAX_JITTER = timedelta(hours=1)
"""The highest jitter that a task can have."""

_TICK = timedelta(microseconds=1)
_MILLISECOND = timedelta(milliseconds=1)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, kw_only=True)
class Timetable:
    """A schedule with the bounds of one task.

    The bounds apply to the nominal slot, without jitter. So a slot may be up to `jitter` after `ends_at`.
    """

    task_id: UUID
    schedule: definitions.Schedule
    starts_at: datetime | None = None
    ends_at: datetime | None = None
    jitter: timedelta = timedelta(0)
    calendar: working_days.Calendar | None = None
    """The calendar that the schedule names."""
    history: History = EMPTY
    limit: float = math.inf
    """Seconds of processor time for all methods together. After that they raise TooSlow."""

    def next_after(self, instant: datetime) -> datetime | None:
        """Return the first slot strictly after `instant`, or None."""
        return next(self.upcoming(instant), None)

    def between(self, since: datetime, until: datetime) -> Iterator[datetime]:
        """Yield the slots with since < slot <= until, ascending."""
        return itertools.takewhile(lambda slot: slot <= until, self.upcoming(since))

    def upcoming(self, instant: datetime) -> Iterator[datetime]:
        """Yield all slots after `instant`, ascending."""
        return itertools.dropwhile(lambda slot: slot <= instant, self._slots_after(instant))

    def nominal(self, slot: datetime) -> datetime:
        """Return a slot of this timetable without its jitter."""
        if not self.jitter:
            return slot
        earlier = self._nominal(slot - self._max_delay() - _TICK)
        return max(itertools.takewhile(lambda nominal: nominal <= slot, earlier), default=slot)

    def originals(self, slot: datetime) -> list[datetime]:
        """Return the original times of a slot, ascending. Another instant has none."""
        if self.next_after(slot - _TICK) != slot:
            return []
        nominal = self.nominal(slot)
        if self.open_slots is None:
            return [nominal]
        moves = itertools.takewhile(lambda move: move[0] == nominal, self.open_slots.moves(nominal - _TICK))
        return [original for _, original in moves]

    def planned_for(self, slot: datetime) -> datetime | None:
        """Return the latest original time of a slot that nobody skips, or None if it equals the slot."""
        return self.planned_times([slot]).get(slot)

    def planned_times(self, slots: Sequence[datetime]) -> dict[datetime, datetime]:
        """Return the original times of the slots that jitter or a calendar has moved.

        This reads all slots between the first and the last.
        """
        if not slots:
            return {}
        first, last = min(slots), max(slots)
        latest = self._latest_originals(first - self._max_delay(), last)
        if not latest or min(latest) > first:  # the task had a longer jitter when this slot was set
            latest = self._latest_originals(first - MAX_JITTER, first) | latest
        nominals, planned = list(latest), {}
        for slot in slots:
            position = bisect_right(nominals, slot)
            if not position:
                continue
            nominal = nominals[position - 1]
            if slot - nominal < MAX_JITTER and latest[nominal] != slot:
                planned[slot] = latest[nominal]
        return planned

    def _latest_originals(self, first: datetime, last: datetime) -> dict[datetime, datetime]:
        """Map each nominal slot from `first` to `last` to its latest original time that nobody skips."""
        if self.open_slots and self.open_slots.schedule.moves_slots:
            moves = self.open_slots.moves(first - _TICK)
        else:
            moves = ((slot, slot) for slot in self._without_jitter(first - _TICK))
        latest: dict[datetime, datetime] = {}
        for nominal, original in itertools.takewhile(lambda move: move[0] <= last, moves):
            if nominal not in latest or original not in self.history.skips:
                latest[nominal] = original
        return latest

    def slot_of(self, original: datetime) -> datetime | None:
        """Return the slot of an original time, or None if it has none."""
        nominal = self.open_slots.slot_of(original) if self.open_slots else original
        slot = nominal and replace(self, starts_at=nominal).next_after(nominal - _TICK)
        return slot if slot and original in self.originals(slot) else None

    def history_at(self, position: datetime) -> History:
        """Return the history after the task has passed all slots up to a position."""
        if self.open_slots:
            return self.open_slots.history_at(position)
        over = []
        if isinstance(self.schedule, definitions.WithCalendar):
            over.append(Span(self.history.position, position, times_of(self.schedule)))
        return self.history.advanced(position, over, [])

    @functools.cached_property
    def open_slots(self) -> closed_days.OpenSlots | None:
        """The schedule with its calendar, or None if it has none."""
        if self.calendar is None or not isinstance(self.schedule, definitions.WithCalendar):
            return None
        return closed_days.OpenSlots(schedule=self.schedule, days=self.calendar.days, history=self.history)

    @property
    def is_endless(self) -> bool:
        """Whether only a calendar can leave this timetable without slots."""
        if isinstance(self.schedule, definitions.Rrule):
            parts = rrule.compile_rule(self.schedule).parts
            return self.ends_at is None and parts.count is None and parts.until is None
        return self.ends_at is None and isinstance(self.schedule, definitions.Cron | definitions.Interval)

    def _slots_after(self, instant: datetime) -> Iterator[datetime]:
        if not self.jitter:
            yield from self._within_bounds(self._nominal(instant))
            return
        # Jitter may move a nominal slot from before `instant` to after it, so start with earlier nominal slots.
        nominal = self._nominal(max(instant, timezones.MIN_TIME) - self._max_delay())
        current, copy = itertools.tee(nominal)
        next_slots = itertools.chain(itertools.islice(copy, 1, None), itertools.repeat(None))
        pairs = zip(current, next_slots, strict=False)
        for slot, next_slot in itertools.takewhile(lambda pair: self._is_before_end(pair[0]), pairs):
            yield slot + self._jitter_of(slot, next_slot)

    def _nominal(self, since: datetime) -> Iterator[datetime]:
        if self.starts_at is not None:
            since = max(since, max(self.starts_at, timezones.MIN_TIME) - _TICK)
        slots = self._without_jitter(since)
        return slots if self.limit == math.inf else self._limited(slots)

    def _without_jitter(self, since: datetime) -> Iterator[datetime]:
        return self.open_slots.after(since) if self.open_slots else self._without_calendar(since)

    def _without_calendar(self, since: datetime) -> Iterator[datetime]:
        slots = plain_slots.nominal_slots(self.schedule, since)
        if not self.history.over or not isinstance(self.schedule, definitions.WithCalendar):
            return slots
        times = times_of(self.schedule)  # an earlier calendar may have moved coming times into the past
        return (slot for slot in slots if not self.history.is_over(slot, times))

    def _limited(self, slots: Iterator[datetime]) -> Iterator[datetime]:
        for slot in slots:
            if time.thread_time() > self._deadline:
                raise errors.TooSlow
            yield slot

    @functools.cached_property
    def _deadline(self) -> float:
        """The processor time of this thread at which `limit` is reached. Other processes do not influence it."""
        return time.thread_time() + self.limit

    def _within_bounds(self, slots: Iterator[datetime]) -> Iterator[datetime]:
        return itertools.takewhile(self._is_before_end, slots)

    def _is_before_end(self, slot: datetime) -> bool:
        return self.ends_at is None or slot <= self.ends_at

    def _max_delay(self) -> timedelta:
        """Return the maximum delay of a slot: the jitter, or the gap to the next slot if that is shorter."""
        gap = None if self.calendar else constant_gap(self.schedule)
        return self.jitter if gap is None else min(self.jitter, gap)

    def _jitter_of(self, slot: datetime, next_slot: datetime | None) -> timedelta:
        """Return the jitter of a slot in whole milliseconds, less than the gap to the next slot.

        It depends only on the task and the nominal slot, so it is the same in every process. The gap ignores `ends_at`,
        so that a change of the bounds never moves a slot.
        """
        max_jitter = self.jitter if next_slot is None else min(self.jitter, next_slot - slot)
        seed = self.task_id.bytes + ((slot - _EPOCH) // _TICK).to_bytes(8, "big", signed=True)
        fraction = int.from_bytes(hashlib.sha256(seed).digest()[:8], "big")
        return (max_jitter // _MILLISECOND * fraction >> 64) * _MILLISECOND


def constant_gap(schedule: definitions.Schedule) -> timedelta | None:
    """Return the gap between slots if it is constant, or None."""
    match schedule:
        case definitions.Interval():
            return schedule.every
        case definitions.Rrule():
            return rrule.compile_rule(schedule).constant_gap
        case _:
            return None
