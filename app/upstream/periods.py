"""Decides which runs of an awaited task count for a wait. Reads no database and no clock.

The first task of a chain gives the period, because a downstream task has no run until its upstream run has ended.
The schedule proves that a run is the latest due one. The runs alone cannot, because a paused task gets none.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from app import errors, schedules
from app.dispatch import planning
from app.enums import Reason, RunState, Trigger
from app.schedules import timezones
from app.schedules.calendars import working_days
from app.upstream import awaited
from punctual import schedule_types

SCHEDULE_ERRORS = (errors.Invalid, errors.TooSlow, ValueError, OverflowError)
"""The errors of a stored schedule whose slots cannot be computed."""

MIN_CALENDAR_MOVE = timedelta(hours=23)
"""A calendar moves a slot by whole days, and a day may have 23 hours."""

RECORDING_DELAY = timedelta(minutes=1)
"""A run may still cause an overlap for so long after its end, because its outcome is recorded later."""


def is_manual(slot: datetime) -> bool:
    """Return whether a slot is that of a manual run. Its downstream runs share it."""
    return bool(slot.microsecond % 1000)


def is_repeat(run: Any) -> bool:
    """Return whether a run, or one before it in its chain, repeats a scheduled run with other arguments."""
    return is_manual(run.scheduled_for) and not is_manual(run.planned_for or run.scheduled_for)


def time_of(run: Any, first: Any | None) -> datetime:
    """Return the time for which a run waits: its slot without jitter, but on the day to which a calendar moved it.

    `first` is the first task of the wait's chain. Only a repeat needs it.
    """
    slot: datetime = run.scheduled_for
    planned: datetime = run.planned_for or slot
    if first and is_repeat(run) and (open_slots := timetable(first, planned).open_slots):
        return open_slots.slot_of(planned) or planned
    return planned if is_manual(slot) or timedelta(0) <= slot - planned < MIN_CALENDAR_MOVE else slot


def has_slots(task: Any) -> bool:
    return schedule_types.of(task.schedule).has_slots


def has_series(task: Any) -> bool:
    """Return whether the schedule of a task computes all its slots."""
    return schedule_types.of(task.schedule).slots is schedule_types.Slots.SERIES


def timetable(task: Any, at: datetime) -> schedules.Timetable:
    """Return the slots of a task without its bounds, so that the last success of an ended task does not last."""
    calendar = working_days.decode(task.calendar_days) if task.calendar_days else None
    schedule = schedules.parse(task.schedule, now=at)
    return schedules.Timetable(
        task_id=task.id, schedule=schedule, jitter=task.jitter, calendar=calendar, limit=planning.MAX_TIME
    )


@dataclass(eq=False, kw_only=True)
class Period:
    """The part of an awaited task's schedule that a wait looks at."""

    name: str
    task_id: UUID
    first: Any
    """The first task of its chain."""
    at: datetime
    """See `time_of`."""
    previous_end: datetime
    """When the previous run of the wait ended. It begins the period of a task that has no further slots."""
    opened_at: datetime = timezones.MAX_TIME
    """When the wait's run was recorded or retried. From then until `previous_end`, runs count for the previous one."""
    shares_start: bool = False
    """Whether one manual run has started both the wait and this task. Its slot is `at`, and earlier runs are old."""
    earliest: datetime | None = None
    """Set for a past period if the schedule has changed since. The last run after this time then counts."""
    due_by: datetime = field(init=False)
    """The latest slot that is due for the wait. It is after `at` if jitter delays it, or if it is the only slot."""
    end: datetime = field(init=False)
    """The next slot. A manual run after it belongs to the next period."""
    next_slots: dict[datetime, datetime | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.due_by = self.at
        if self.gap:
            self.end = self.at + self.gap
            return
        table = timetable(self.first, self.at)
        slot = table.next_after(self.at)
        if slot and (awaited.runs_once(self.first) or table.nominal(slot) <= self.at):
            self.due_by, slot = slot, table.next_after(slot)
        self.end = slot or timezones.MAX_TIME

    @property
    def gap(self) -> timedelta | None:
        """The interval of a first task with `from_end`, whose timetable does not know its slots."""
        schedule = self.first.schedule
        return timedelta(seconds=schedule["every"]) if schedule_types.of(schedule).counts_from_end else None

    def includes(self, run: Any) -> bool:
        """Return whether no further slot was due for the wait after this run."""
        slot: datetime = run.scheduled_for
        if self.earliest:
            return self.earliest < slot < self.end
        if self.gap:
            return slot < self.end and _was_open(run, self.at - self.gap)
        if slot not in self.next_slots:
            self.next_slots[slot] = timetable(self.first, self.at).next_after(slot)
        if following := self.next_slots[slot]:
            return following > self.due_by and slot < self.end
        return slot >= self.previous_end or self.at <= slot < self.opened_at or awaited.runs_once(self.first)

    def choose(self, runs: Sequence[Any]) -> list[Any]:
        """Return those runs of the first task that count. `runs` are the nearest ones, by slot."""
        return _with_repeats(self._choose_originals(runs), runs)

    def _choose_originals(self, runs: Sequence[Any]) -> list[Any]:
        manual = [run for run in runs if self._is_repair(run)]
        if self.shares_start:
            return [run for run in manual if run.scheduled_for >= self.at]
        scheduled = [run for run in runs if run.trigger != Trigger.MANUAL]
        due = [run for run in scheduled if run.scheduled_for <= self.due_by]
        if due and self.includes(due[-1]):
            return (_overlapped(due[-1], runs) or [due[-1]]) + manual
        # a later run replaces the slot that an outage has missed, or that `from_end` has moved
        later = [run for run in scheduled if run.scheduled_for > self.due_by]
        return [run for run in later if run.missed or (self.gap and self.includes(run))] + manual

    def choose_downstream(self, first_runs: Sequence[Any], runs: Sequence[Any]) -> list[Any]:
        """Return those runs of the awaited task that count, given the chosen runs of the first task."""
        slots = {run.scheduled_for for run in first_runs}
        if self.shares_start:
            slots.add(self.at)
        return _with_repeats([run for run in runs if run.scheduled_for in slots or self._is_repair(run)], runs)

    def _is_repair(self, run: Any) -> bool:
        return run.trigger == Trigger.MANUAL and not run.planned_for and self.includes(run)


def _overlapped(due: Any, runs: Sequence[Any]) -> list[Any]:
    """Return the runs for which a slot was skipped, without those that had ended, such as yesterday's."""
    if due.reason != Reason.OVERLAP:
        return []
    earlier = [run for run in runs if run.scheduled_for < due.scheduled_for]
    return [run for run in earlier if _was_open(run, due.scheduled_for - RECORDING_DELAY)]


def _was_open(run: Any, time: datetime) -> bool:
    return run.finished_at is None or run.finished_at > time


def _with_repeats(chosen: Sequence[Any], runs: Sequence[Any]) -> list[Any]:
    """Add the retries with other arguments of the chosen runs. They count whenever they were started."""
    times = {run.planned_for or run.scheduled_for for run in chosen}
    return [*chosen, *(run for run in runs if run.trigger == Trigger.MANUAL and run.planned_for in times)]


def decisive(runs: Sequence[Any]) -> Any | None:
    """Return the latest success among the runs that count, or else the latest run."""
    return max(runs, key=lambda run: (run.state == RunState.SUCCEEDED, run.scheduled_for), default=None)
