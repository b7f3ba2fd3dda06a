"""The periods of a chain: the slots of its first task, or that task's runs if its slots are unknown."""

from collections import deque
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import NamedTuple
from uuid import UUID

from app import schedules
from app.dispatch.planning import MICROSECOND
from app.enums import IN_USE, TaskState
from app.pipelines import reading, times
from app.pipelines.rows import (
    ChangeRow,
    TaskRow,
    Timed,
)
from app.runs import retention
from app.schedules import timezones
from app.schedules.calendars import working_days

MAX_ENTRIES = 500
"""The latest entries of a task in the audit log that are searched for its changes."""

MAX_RUNS = 200
"""The latest runs of a task that are searched for its scheduled ones."""


class Column(NamedTuple):
    """A period. Its times have no jitter."""

    start: datetime
    end: datetime


class History(NamedTuple):
    """The changes of a task's schedule and state, newest first."""

    task: TaskRow
    changes: Sequence[ChangeRow] = ()

    @property
    def moved_at(self) -> datetime | None:
        """The last change of its schedule."""
        return next((change.at for change in self.changes if change.has_schedule), None)

    @property
    def scheduled_since(self) -> datetime:
        """The time before which its slots are unknown."""
        since = self.moved_at or self.task.created_at
        if self.task.calendar_days:
            return max(since, working_days.decode(self.task.calendar_days).changed_at)
        return since

    def state_at(self, time: datetime) -> str:
        later = [change.state for change in self.changes if change.state and change.at > time]
        return later[-1] if later else self.task.state


def read_histories(ask: reading.AskShard, tasks: Collection[TaskRow]) -> dict[UUID, History]:
    questions = {task.id: (task.id, task.created_at, MAX_ENTRIES) for task in tasks}
    changes = reading.read_each(ask, _CHANGES, questions.values())
    return {task.id: History(task, changes[questions[task.id]]) for task in tasks}


def find(ask: reading.AskShard, history: History, now: datetime, until: datetime, count: int) -> list[Column]:
    """Return the last periods of a first task that began by `until`, and the next one if it is known."""
    task = history.task
    question = (task.id, until + task.jitter, MAX_RUNS if times.has_series(task) else 2 * count)
    runs = [run for run in reading.read_each(ask, _RUNS, [question])[question] if not times.is_repeat(run)]
    manual = {times.time_of(run, None) for run in runs if times.is_manual(run.scheduled_for)}
    starts = {times.time_of(run, None) for run in runs} - manual
    following = [task.next_run_at] if task.next_run_at and task.next_run_at > until else []
    if times.has_series(task):
        with suppress(*times.SCHEDULE_ERRORS):
            slots, following = _slots(history, now, until, count)
            # a run that a calendar has moved keeps its jitter
            starts |= {slot for slot in slots if not any(slot <= start <= slot + task.jitter for start in starts)}
    # a manual run belongs to the period in which it was started, if there is one
    first = min(starts, default=timezones.MAX_TIME) if times.has_series(task) else timezones.MAX_TIME
    starts |= {start for start in manual if start < first}
    past = sorted(start for start in starts if start <= until)[-count:]
    found = []
    for start, end in pairwise([*past, *following, timezones.MAX_TIME]):
        # the next column may begin several periods later, as after a backfill
        is_on_schedule = start >= (history.moved_at or start) or end == timezones.MAX_TIME
        found.append(Column(start, min(end, _end_of(task, start)) if is_on_schedule else end))
    return found[: len(past) + len(following[:1])]


def _end_of(task: TaskRow, start: datetime) -> datetime:
    """Return the end of a period. It ends even if its task has ended, because later waits do not accept it."""
    with suppress(*times.SCHEDULE_ERRORS):
        if times.has_series(task):
            return replace(timetable(task, start), ends_at=None).next_after(start) or timezones.MAX_TIME
    return timezones.MAX_TIME


def _slots(history: History, now: datetime, until: datetime, count: int) -> tuple[list[datetime], list[datetime]]:
    """Return the last slots of the present schedule whose runs are still kept, and the next two slots."""
    task = history.task
    table = timetable(task, now)
    following = []
    if task.state in IN_USE and (first := table.next_after(until)):
        following = [first, *filter(None, [table.next_after(first)])]
    if task.state == TaskState.COMPLETED:
        until = min(until, task.last_run_at or task.created_at)
    since = max(history.scheduled_since, retention.runs_kept_since(now, task.target) or timezones.MIN_TIME)
    span = timedelta(seconds=count)
    while True:  # a timetable only goes forward
        slots = deque(table.between(max(since, until - span), until), maxlen=count)
        if len(slots) == count or until - span <= since:
            return list(slots), following
        span *= 2


def timetable(task: TaskRow, now: datetime) -> schedules.Timetable:
    """Return the slots of a task within its bounds, without jitter."""
    return replace(times.timetable(task, now), jitter=timedelta(0), starts_at=task.starts_at, ends_at=task.ends_at)


def slot_in(history: History, table: schedules.Timetable | None, column: Column) -> datetime | None:
    """Return the first slot that another chain has in a period, if that is known."""
    if table is None:
        return None
    with suppress(*times.SCHEDULE_ERRORS):
        slot = table.next_after(max(column.start - MICROSECOND, history.scheduled_since))
        if slot and slot < column.end:
            return slot
    return None


_CHANGES = reading.Statement[ChangeRow](f"""
    SELECT position, at, before ? 'schedule' AS has_schedule, before ->> 'state' AS state
    FROM {reading.WANTED.format("integer")} (task, created_at, number, position), LATERAL (
        SELECT id, at, before FROM public.audit WHERE subject_id = CAST(task AS text) ORDER BY id DESC LIMIT number
    ) AS entry
    WHERE before ?| ARRAY['schedule', 'state']
    ORDER BY entry.id DESC
""")  # noqa: S608 - constants

_RUNS = reading.Statement[Timed](f"""
    SELECT position, run.* FROM {reading.WANTED.format("integer")} (task, until, number, position), LATERAL (
        SELECT scheduled_for, planned_for FROM public.runs WHERE task_id = task AND scheduled_for <= until
        ORDER BY scheduled_for DESC LIMIT number
    ) AS run
""")  # noqa: S608 - constants
