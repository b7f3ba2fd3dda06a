"""Applies a calendar to a schedule: the slots of a closed day are left out, or move to a working day.

A day is a local day of the schedule's time zone. A moved slot keeps its local time.
"""

import functools
import heapq
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, datetime, time
from zoneinfo import ZoneInfo

from app.enums import OnClosed
from app.schedules import definitions, plain_slots, timezones
from app.schedules.calendars import working_days
from app.schedules.history import KEEP, History, Span, times_of
from app.schedules.timezones import DAY, SECOND

MAX_SEARCH = 1_000
"""The search ends after it has found this many days in a row whose slots are all left out."""

_COMPARED_SLOTS = 24


def move(rule: definitions.WithCalendar, days: working_days.WorkingDays, day: date) -> date | None:
    """Return the day on which the slots of a day regularly run, or None."""
    if rule.working_day:
        return days.of_month(day, rule.working_day)
    if rule.on_closed == OnClosed.SKIP:
        return day if days.is_open(day) else None
    return days.nearest(day, 1 if rule.on_closed == OnClosed.NEXT else -1)


@dataclass(frozen=True, kw_only=True)
class OpenSlots:
    """The slots of a schedule with a calendar."""

    schedule: definitions.Cron | definitions.Rrule
    days: working_days.WorkingDays
    history: History

    def after(self, since: datetime) -> Iterator[datetime]:
        """Yield the slots strictly after `since`, ascending."""
        return (slot for slot, _ in itertools.groupby(slot for slot, _ in self.moves(since)))

    def moves(self, since: datetime) -> Iterator[tuple[datetime, datetime]]:
        """Yield each slot strictly after `since` with each of its original times, ascending."""
        since = min(max(since, timezones.MIN_TIME - SECOND), timezones.MAX_TIME)
        first_day = self._day_of(since)
        for target, sources in self._sources_by_target(first_day):
            if target < first_day:
                continue
            for slot, original in heapq.merge(*(self._moves_to(target, source, since) for source in sources)):
                if slot > since and not self.history.is_over(original, self._times):
                    yield slot, original

    def slot_of(self, original: datetime) -> datetime | None:
        """Return the slot of an original time, or None if it is left out. It need not be a time of the schedule."""
        local = self._local_times(original)[0]
        target = self._target(original, local)
        if target is None:
            return None
        return original if target == local.date() else self._instant(target, local)

    def closed_days(self, since: datetime, until: datetime) -> Iterator[tuple[datetime, datetime | None]]:
        """Yield the first slot of each closed day, and the slot that it moves to, if one of them is in the period."""
        if self.schedule.working_day:  # its slots move whether their days are closed or not
            return
        for day in self._days_with_slots(self._first_source(self._day_of(since))):
            if self._earliest_target(day) > self._day_of(until):
                return
            if self.days.is_open(day):
                continue
            for original in self._originals(day, self._start_of(day) - SECOND):
                slot = self.slot_of(original)
                if since < (slot or original) <= until:
                    yield original, slot
                    break

    def first_across_months(self, since: datetime, months: int) -> tuple[date, date] | None:
        """Return the days of the first run within some months whose `planned_for` is in another month than its slot."""
        first = self._day_of(since).replace(day=1)
        for _ in range(months if self.schedule.on_closed != OnClosed.SKIP else 0):
            first = working_days.month_of(first)[-1] + DAY
            edge = first - DAY if self.schedule.on_closed == OnClosed.NEXT else first
            target = self._move(edge)
            if target is None or target == edge:
                continue
            moves = self.moves(max(since, self._end_of(target - DAY)))
            for slot, pairs in itertools.islice(itertools.groupby(moves, key=lambda pair: pair[0]), _COMPARED_SLOTS):
                if self._day_of(slot) != target:
                    break
                planned = self._day_of(max(original for _, original in pairs))
                if planned.month != target.month:
                    return planned, target
        return None

    def history_at(self, position: datetime) -> History:
        """Return the history after the task has passed all slots up to a position."""
        start = max(self.history.position, position - KEEP)
        near_start, near_end = self._days_around(self._day_of(start)), self._days_around(self._day_of(position))
        over, waiting = [], []
        if near_start[-1] + DAY < near_end[0]:
            over.append(Span(self._end_of(near_start[-1]), self._end_of(near_end[0] - DAY), self._times))
        for day in sorted({*near_start, *near_end, *self._waiting_days}):
            for span in self._divide(day, start, position):
                slot = self.slot_of(span.until)
                if slot is not None and slot <= position:
                    over += [span._replace(times=self._times)] if slot > start else []
                elif self.schedule.working_day or (self._postpones and span.until <= position):
                    waiting.append(span)
        return self.history.advanced(position, over, [span for span in waiting if span.until > position - KEEP])

    def _days_around(self, day: date) -> list[date]:
        """Return the days whose slots may move onto a day or across it."""
        if self.schedule.working_day:
            return working_days.month_of(day)
        reach = working_days.MAX_MOVE + DAY
        before = self.days.nearest(day - DAY, -1) or day - reach
        after = self.days.nearest(day + DAY, 1) or day + reach
        return [before + number * DAY for number in range(1, (after - before).days)]

    def _divide(self, day: date, *positions: datetime) -> list[Span]:
        """Divide a day into spans whose slots all lie on the same side of each position.

        This costs the same for a schedule with one time as for one with thousands. All times are whole seconds.
        """
        first, last = self._end_of(day - DAY), self._end_of(day)
        cuts = {first, last, *(end for span in self.history.waiting for end in (span.after, span.until))}
        for position in positions:
            second = position.replace(microsecond=0)
            cuts |= {second, self._instant(day, timezones.to_local(second, self._zone))}
        return [Span(*ends) for ends in itertools.pairwise(sorted(cut for cut in cuts if first <= cut <= last))]

    @functools.cached_property
    def _zone(self) -> ZoneInfo:
        return ZoneInfo(self.schedule.timezone)

    @functools.cached_property
    def _times(self) -> str:
        return times_of(self.schedule)

    @property
    def _postpones(self) -> bool:
        return self.schedule.on_closed == OnClosed.NEXT or self.schedule.working_day is not None

    @functools.cached_property
    def _waiting_days(self) -> set[date]:
        """The days with original times that must not move before the position of the last edit."""
        days: set[date] = set()
        for span in self.history.waiting if self._postpones else ():
            first, last = self._day_of(span.after + SECOND), self._day_of(span.until)
            days.update(first + number * DAY for number in range((last - first).days + 1))
        return days

    def _sources_by_target(self, first_day: date) -> Iterator[tuple[date, list[date]]]:
        """Yield the days that may have slots in their order, each with the days that these slots come from."""
        pending: dict[date, list[date]] = {}
        fruitless = 0
        moves_back = self.schedule.on_closed == OnClosed.PREVIOUS or self.schedule.working_day is not None
        for source in self._days_with_slots(self._first_source(first_day), prefers_open=not self.schedule.moves_slots):
            earliest = self._earliest_target(source)
            for target in sorted(day for day in pending if day < earliest):
                yield target, pending.pop(target)
            targets = self._possible_targets(source)
            fruitless = 0 if targets else fruitless + 1
            if fruitless >= MAX_SEARCH or earliest > self.days.last_open:
                break
            for target in targets:
                pending.setdefault(target, []).append(source)
            if not moves_back and source in pending:  # no later day moves to this one
                for target in sorted(day for day in pending if day <= source):
                    yield target, pending.pop(target)
        yield from sorted(pending.items())

    def _days_with_slots(self, day: date, *, prefers_open: bool = False) -> Iterator[date]:
        """Yield the days of the schedule from `day` on. `prefers_open` leaves out some closed ones, to save time."""
        while True:
            if prefers_open:
                day = self.days.nearest(day, 1) or day + working_days.MAX_MOVE
            slot = next(plain_slots.nominal_slots(self.schedule, self._start_of(day) - SECOND), None)
            if slot is None:
                return
            day = max(day, self._day_of(slot))  # some zones have set their clocks back across midnight
            yield day
            day += DAY

    def _first_source(self, target: date) -> date:
        """Return the first day whose slots may fall on `target` or later."""
        if not self._postpones:
            return target
        waiting = [day for day in self._waiting_days if max(self._possible_targets(day), default=date.min) >= target]
        return min([self._days_around(target)[0], *waiting])

    def _earliest_target(self, source: date) -> date:
        """Return the first day on which the slots of `source` or of a later day may fall."""
        if self.schedule.working_day:
            return source.replace(day=1)
        if self.schedule.on_closed == OnClosed.PREVIOUS:
            return self._move(source) or source
        return source

    def _possible_targets(self, source: date) -> set[date]:
        regular = self._move(source)
        if regular is None:
            return set()
        if source not in self._waiting_days:
            return {regular}
        day = self._day_of(self.history.position)
        return {regular, *filter(None, (self._postpone(regular, day), self._postpone(regular, day + DAY)))}

    def _move(self, day: date) -> date | None:
        return move(self.schedule, self.days, day)

    def _postpone(self, regular: date, earliest: date) -> date | None:
        day = self.days.nearest(max(regular, earliest), 1)
        return day if day and day - regular <= working_days.MAX_MOVE else None

    def _target(self, original: datetime, local: datetime) -> date | None:
        """Return the day on which an original time runs, or None."""
        regular = self._move(local.date())
        if regular is None or not self._postpones or not self.history.is_waiting(original):
            return regular
        day = self._day_of(self.history.position)
        has_passed = (original if day == local.date() else self._instant(day, local)) <= self.history.position
        return self._postpone(regular, day + DAY if has_passed else day)

    def _moves_to(self, target: date, source: date, since: datetime) -> Iterator[tuple[datetime, datetime]]:
        """Yield the slots on `target` that come from the day `source`, with their original times.

        Some may be before `since`.
        """
        start = self._start_of(source)
        if target == source:
            start = max(start, since)
        elif target == self._day_of(since):
            start = self._instant(source, timezones.to_local(since, self._zone).replace(microsecond=0))
        is_divided = source in self._waiting_days
        latest = None
        for original in self._originals(source, start - SECOND):
            if target == source:
                if not is_divided or self.slot_of(original) == original:
                    yield original, original
                continue
            for local in self._local_times(original):
                is_repeated = latest is not None and local <= latest  # the clock was set back
                if not is_repeated and (not is_divided or self._target(original, local) == target):
                    latest = local
                    yield self._instant(target, local), original

    def _originals(self, day: date, since: datetime) -> Iterator[datetime]:
        end = self._start_of(day + DAY)
        slots = itertools.takewhile(lambda slot: slot < end, plain_slots.nominal_slots(self.schedule, since))
        start = self._start_of(day)
        return itertools.dropwhile(lambda slot: slot < start, slots)

    def _local_times(self, slot: datetime) -> list[datetime]:
        """Return the local times that a slot stands for. At the end of a gap of the clock, these are in the gap."""
        local, before = timezones.to_local(slot, self._zone), timezones.to_local(slot - SECOND, self._zone)
        if local - before <= SECOND or (fixed := plain_slots.fixed_local_times(self.schedule)) is None:
            return [local]
        times = itertools.takewhile(lambda each: each <= local, fixed(before))
        return [each for each in times if each.date() == local.date()] or [local]

    def _instant(self, day: date, local: datetime) -> datetime:
        return timezones.from_local(datetime.combine(day, local.time()), self._zone)

    def _start_of(self, day: date) -> datetime:
        return timezones.from_local(datetime.combine(day, time()), self._zone)

    def _end_of(self, day: date) -> datetime:
        return self._start_of(day + DAY) - SECOND

    def _day_of(self, instant: datetime) -> date:
        return instant.astimezone(self._zone).date()
