"""Decides which runs of an awaited task count for a wait. Reads no database and no clock.

The first task of a chain gives the period, because a downstream task has no run until its upstream run has ended.
The schedule proves that a run is the latest due one. The runs alone cannot, because a paused task gets none.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property

from app.enums import Catchup, Reason, RunState, Trigger
from app.pipelines import awaited, times
from app.pipelines.rows import (
    RunRow,
    TaskRow,
)
from app.schedules import timezones

RECORDING_DELAY = timedelta(minutes=1)
"""A run may still cause an overlap for so long after its end, because its outcome is recorded later."""


@dataclass(eq=False, kw_only=True)
class Period:
    """The part of an awaited task's schedule that a wait looks at. Creating it may raise `times.SCHEDULE_ERRORS`."""

    tasks: awaited.Tasks
    task: TaskRow
    own: TaskRow | None
    """The first task of the wait's chain. None if the wait was deleted."""
    ahead: timedelta | None
    wait_time: datetime
    """See `times.time_of`."""
    previous_time: datetime
    """The slot of the wait's previous run. It counts if the wait's schedule has no series."""
    previous_end: datetime
    """When the previous run of the wait ended. It begins the period of a task that has no further slots."""
    opened_at: datetime = timezones.MAX_TIME
    """When the wait's run was recorded or retried. From then until `previous_end`, runs count for the previous one."""
    shares_start: bool = False
    """Whether one manual run has started both the wait and this task. Its slot is `at`, and earlier runs are old."""
    earliest: datetime | None = None
    """Set for a past period if the schedule has changed since. The last run after this time then counts."""
    first: TaskRow = field(init=False)
    """The first task of the awaited chain."""
    at: datetime = field(init=False)
    """See `times.looks_at`."""
    due_by: datetime = field(init=False)
    """The latest slot that is due for the wait. It is after `at` if jitter delays it, or if it is the only slot."""
    end: datetime = field(init=False)
    """The next slot. A manual run after it belongs to the next period."""
    all_after: datetime | None = field(init=False, default=None)
    """Set if each slot has its own work: the `due_by` of the previous wait. All later runs count, not only the last."""
    next_slots: dict[datetime, datetime | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.first = self.tasks.first_of(self.task)
        self.at = self.wait_time if self.shares_start else self._look_from(self.wait_time)
        self.due_by, self.end = self._span(self.at)
        if self.first.catchup_policy == Catchup.ALL and times.recurs(self.first) and not self.shares_start:
            previous = self.own and times.previous_start(self.own, self.wait_time)
            self.all_after, _ = self._span(self._look_from(previous or self.previous_time))

    def _look_from(self, time: datetime) -> datetime:
        return times.looks_at(self.first, self.own, time, self.ahead) if self.own else time

    def _span(self, at: datetime) -> tuple[datetime, datetime]:
        """Return `due_by` and `end`."""
        if self.gap:
            return at, at + self.gap
        table = times.timetable(self.first, at)
        slot = table.next_after(at)
        if slot and (awaited.runs_once(self.first) or table.nominal(slot) <= at):
            return slot, table.next_after(slot) or timezones.MAX_TIME
        return at, slot or timezones.MAX_TIME

    @property
    def gap(self) -> timedelta | None:
        return times.gap_from_end(self.first)

    @property
    def due_at(self) -> datetime:
        """The time from which the wait's timeout counts. A one-time task may be due in a year, so it does not count."""
        is_distant = self.due_by - self.at > (times.MAX_AHEAD if self.ahead is None else self.ahead)
        return self.at if is_distant and awaited.runs_once(self.first) else self.due_by

    @cached_property
    def chain(self) -> list[TaskRow]:
        """The task and the tasks before it, nearest first."""
        return list(self.tasks.chain_of(self.task))

    def includes(self, run: RunRow) -> bool:
        """Return whether no further slot was due for the wait after this run."""
        slot = run.scheduled_for
        if self.earliest:
            return self.earliest < slot < self.end
        if self.gap:
            return slot < self.end and _was_open(run, self.at - self.gap)
        if slot not in self.next_slots:
            self.next_slots[slot] = times.timetable(self.first, self.at).next_after(slot)
        if following := self.next_slots[slot]:
            return following > self.due_by and slot < self.end
        return slot >= self.previous_end or self.at <= slot < self.opened_at or awaited.runs_once(self.first)

    def choose(self, runs: Sequence[RunRow]) -> list[RunRow]:
        """Return those runs of the first task that count. `runs` are the nearest ones, by slot."""
        return _with_repeats(self._choose_originals(runs), runs)

    def _choose_originals(self, runs: Sequence[RunRow]) -> list[RunRow]:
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

    def choose_downstream(self, first_runs: Sequence[RunRow], runs: Sequence[RunRow]) -> list[RunRow]:
        """Return those runs of the awaited task that count, given the chosen runs of the first task."""
        slots = {run.scheduled_for for run in first_runs}
        if self.shares_start:
            slots.add(self.at)
        return _with_repeats([run for run in runs if run.scheduled_for in slots or self._is_repair(run)], runs)

    def _is_repair(self, run: RunRow) -> bool:
        return run.trigger == Trigger.MANUAL and not run.planned_for and self.includes(run)


def _overlapped(due: RunRow, runs: Sequence[RunRow]) -> list[RunRow]:
    """Return the runs for which a slot was skipped, without those that had ended, such as yesterday's."""
    if due.reason != Reason.OVERLAP:
        return []
    earlier = [run for run in runs if run.scheduled_for < due.scheduled_for]
    return [run for run in earlier if _was_open(run, due.scheduled_for - RECORDING_DELAY)]


def _was_open(run: RunRow, time: datetime) -> bool:
    return run.finished_at is None or run.finished_at > time


def _with_repeats(chosen: Sequence[RunRow], runs: Sequence[RunRow]) -> list[RunRow]:
    """Add the retries with other arguments of the chosen runs. They count whenever they were started."""
    times = {run.planned_for or run.scheduled_for for run in chosen}
    return [*chosen, *(run for run in runs if run.trigger == Trigger.MANUAL and run.planned_for in times)]


def decisive(runs: Sequence[RunRow]) -> RunRow | None:
    """Return the latest success among the runs that count, or else the latest with nothing to do, or the latest."""
    return max(runs, key=lambda run: (run.state == RunState.SUCCEEDED, run.is_done, run.scheduled_for), default=None)
