"""Decides which runs of an awaited task count for a wait. Reads no database and no clock.

The first task of a chain gives the period, because a downstream task has no run until its upstream run has ended.
The schedule proves that a run is the latest due one. The runs alone cannot, because a paused task gets none.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from app import schedules
from app.dispatch import planning
from app.enums import Reason, RunState, Trigger
from app.schedules import timezones
from app.schedules.calendars import working_days
from app.upstream import awaited

MIN_CALENDAR_MOVE = timedelta(hours=23)
"""A calendar moves a slot by whole days, and a day may have 23 hours."""


def time_of(run: Any) -> datetime:
    """Return the time for which a run waits: its slot without jitter, but on the day to which a calendar moved it."""
    slot: datetime = run.scheduled_for
    planned: datetime = run.planned_for or slot
    if slot.microsecond % 1000:  # the slot of a manual run, which has an earlier time if it repeats another run
        return planned
    return planned if timedelta(0) <= slot - planned < MIN_CALENDAR_MOVE else slot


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
    due_by: datetime = field(init=False)
    """The latest slot that is due for the wait. It is after `at` if jitter delays it, or if it is the only slot."""
    end: datetime = field(init=False)
    """The next slot. A manual run after it belongs to the next period."""
    next_slots: dict[datetime, datetime | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        table = timetable(self.first, self.at)
        self.due_by = self.at
        slot = table.next_after(self.at)
        if slot and (awaited.runs_once(self.first) or table.nominal(slot) <= self.at):
            self.due_by, slot = slot, table.next_after(slot)
        self.end = slot or timezones.MAX_TIME

    def includes(self, slot: datetime) -> bool:
        """Return whether no further slot was due for the wait after this one."""
        if slot not in self.next_slots:
            self.next_slots[slot] = timetable(self.first, self.at).next_after(slot)
        if following := self.next_slots[slot]:
            return following > self.due_by and slot < self.end
        return slot >= min(self.at, self.previous_end) or awaited.runs_once(self.first)

    def choose(self, runs: Sequence[Any]) -> list[Any]:
        """Return those runs of the first task that count. `runs` are the nearest ones, by slot."""
        manual = [run for run in runs if self._is_repair(run)]
        if any(run.scheduled_for == self.at for run in manual):  # it has started the wait too, so earlier runs are old
            return [run for run in manual if run.scheduled_for >= self.at]
        scheduled = [run for run in runs if run.trigger != Trigger.MANUAL]
        due = [run for run in scheduled if run.scheduled_for <= self.due_by]
        if due and self.includes(due[-1].scheduled_for):
            # if the slot was skipped because an earlier run was still open, that run counts
            return [run for run in due if run.reason != Reason.OVERLAP] + manual
        # after an outage, a later run replaces the missed slot
        return [run for run in scheduled if run.scheduled_for > self.due_by and run.missed] + manual

    def choose_downstream(self, first_runs: Sequence[Any], runs: Sequence[Any]) -> list[Any]:
        """Return those runs of a downstream task that count, given the chosen runs of the first task."""
        slots = {run.scheduled_for for run in first_runs}
        return [run for run in runs if run.scheduled_for in slots or self._is_repair(run)]

    def _is_repair(self, run: Any) -> bool:
        return run.trigger == Trigger.MANUAL and self.includes(run.scheduled_for)


def describe(runs: Sequence[Any]) -> str:
    """Return `succeeded` if one of the runs that count has succeeded, or else the state of the latest one."""
    if any(run.state == RunState.SUCCEEDED for run in runs):
        return RunState.SUCCEEDED
    return str(max(runs, key=lambda run: run.scheduled_for).state) if runs else "no run yet"
