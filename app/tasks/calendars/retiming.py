"""Carries tasks over edits of their calendars, in small batches, and over changes of their schedules.

A task that is due before its turn is planned by the new calendar anyway, see `planning.current`.
"""

import logging
from collections.abc import Hashable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import exists, select, update
from sqlalchemy.orm import Session

from app import clock, errors, models
from app.dispatch import firing, planning, positions, wakeup
from app.enums import TaskState
from app.models import Calendar, Task, TaskLike
from app.schedules import history, policies, replanning
from app.schedules.calendars import working_days
from app.tasks.calendars import calendars
from punctual import schedule_types

BATCH = 250

BATCH_TIME = 0.2
"""Seconds after which a batch takes no further tasks, because beats cannot fire tasks while they are locked."""

IS_IDLE = (Task.state == TaskState.ACTIVE) & Task.calendar_name.is_not(None) & Task.next_run_at.is_(None)
"""Selects the tasks that stay active without a slot, because an edit of their calendar could give them one."""

_UNPLANNABLE = (errors.Invalid, errors.TooSlow, ValueError, OverflowError)

log = logging.getLogger(__name__)


def retime_batch(session: Session, now: datetime) -> int:
    """Correct some tasks of each edited calendar. Return their number."""
    edited = session.execute(select(Calendar.name, Calendar.changed_at).where(Calendar.is_retiming)).all()
    end = clock.monotonic() + BATCH_TIME
    count = 0
    for name, version in edited:
        is_stale = (Task.calendar_name == name) & (Task.calendar_version < version) & models.is_in_use(Task)
        stale = select(*firing.COLUMNS).where(is_stale).order_by(Task.calendar_version)  # by the index
        tasks = session.execute(stale.limit(BATCH).with_for_update(skip_locked=True)).all()
        count += _retime(session, now, tasks, end)
        # A beat may have locked a stale task, and a client may have edited the calendar again.
        is_done = (Calendar.name == name) & (Calendar.changed_at == version) & ~exists().where(is_stale)
        if len(tasks) < BATCH:
            done = select(Calendar.name).where(is_done).with_for_update(skip_locked=True)
            session.execute(update(Calendar).where(Calendar.name.in_(done)).values(is_retiming=False))
        if clock.monotonic() > end:
            break
    return count


def retime_locked(session: Session, now: datetime, task: Task) -> None:
    """Correct a task at once, before a client's change relies on its next slot."""
    if task.calendar_name is None:
        return
    task.calendar_days = calendars.hold(session, task.calendar_name)
    positions.follow_calendar(task, now)


def complete_idle(session: Session, now: datetime, after: UUID | None) -> tuple[int, UUID | None]:
    """Complete the idle tasks of one batch whose last original time has passed.

    Return their number, and the id after which the next batch starts. It is None after the last batch.
    """
    idle = select(*firing.COLUMNS).where(IS_IDLE if after is None else IS_IDLE & (Task.id > after)).order_by(Task.id)
    tasks: Sequence[Any] = session.execute(idle.limit(BATCH).with_for_update(skip_locked=True)).all()
    count = _complete(session, [task for task in tasks if _has_ended(task, now)])
    return count, tasks[-1].id if len(tasks) == BATCH else None


def leave_schedule(task: Task, now: datetime) -> history.History:
    """Return the history of a task whose schedule is about to change. Its due slots must have been fired."""
    try:
        present = planning.current(task, now)
        table = planning.timetable(present, now)
        if table.history is history.EMPTY:
            table = replace(table, history=history.History(position=task.created_at))
        # the slots of a pause end with their schedule
        coming = present.next_run_at if present.next_run_at and present.next_run_at > now else None
        position = max(replanning.position(table, coming, now), task.last_run_at or task.created_at)
        return replanning.leave(table, present.skips, position)
    except _UNPLANNABLE:  # the change may be the repair
        return replace(planning.history_of(task), position=now, waiting=())


def enter_schedule(task: Task, now: datetime, left: history.History | None) -> None:
    """Give a task with a new schedule the result of `leave_schedule`, and find its skipped slots again."""
    if left is None:  # the schedule has not changed
        return
    if schedule_types.of(task.schedule).has_upstream:  # its slots are those of another task
        positions.remember(task, replace(left, skips={}, version=None))
        return
    positions.remember(task, replace(left, origins={}))
    remembered, skips = replanning.enter(planning.timetable(task, now))
    positions.set_skips(task, skips)
    positions.remember(task, remembered)


def follow_jitter(task: Task, now: datetime, previous_jitter: timedelta) -> None:
    """Move the skips of a task to the slots that its new jitter gives their times. Its next slot must be set."""
    if not task.skips or task.jitter == previous_jitter:
        return
    table = replace(planning.timetable(task, now), starts_at=None, ends_at=None)
    previous = replace(table, jitter=previous_jitter)
    skips = {}
    for key, name in (task.skips or {}).items():
        nominal = previous.nominal(datetime.fromisoformat(key))
        slot = replace(table, starts_at=nominal).next_after(nominal - planning.MICROSECOND)
        if slot is None or table.nominal(slot) != nominal:
            continue
        if task.next_run_at and previous.nominal(task.next_run_at) == nominal:
            slot = task.next_run_at  # if a shorter jitter has passed already, the slot is due now
        skips[policies.skip_key(slot)] = name
    positions.set_skips(task, skips)


def _retime(session: Session, now: datetime, locked: Sequence[Any], end: float) -> int:
    shared: dict[Hashable, tuple[dict[str, Any], bool]] = {}
    replanned, ended, buckets = [], [], set()
    for task in locked:
        key = planning.timing(task), task.slot_history, task.calendar_fired_until, task.last_run_at
        if key not in shared:
            shared[key] = _replan(task, now)
        values, has_ended = shared[key]
        replanned.append(planning.Replanned(task, **values))
        if has_ended and task.state == TaskState.ACTIVE:  # only the end of its pause may complete a paused task
            ended.append(task)
        if values["next_run_at"] != task.next_run_at:
            buckets.add(task.bucket)
        if clock.monotonic() > end:
            break
    positions.save_replanned(session, replanned)
    _complete(session, ended)
    for bucket in buckets:
        wakeup.send(session, bucket)
    return len(replanned)


def _replan(task: TaskLike, now: datetime) -> tuple[dict[str, Any], bool]:
    """Return the new columns of a task, and whether the task has ended."""
    try:
        present = planning.current(task, now)
    except _UNPLANNABLE:
        log.exception("cannot compute the next slot of task %s; it keeps the earlier one", task.id)
        assert task.calendar_days is not None
        version = working_days.decode(task.calendar_days).changed_at
        return {"next_run_at": task.next_run_at, "calendar_version": version}, False
    return {name: getattr(present, name) for name in planning.Replanned.COLUMNS}, _has_ended(present, now)


def _has_ended(task: TaskLike, now: datetime) -> bool:
    try:
        present = planning.current(task, now)
        return present.next_run_at is None and not planning.may_get_slots(present, now)
    except _UNPLANNABLE:
        return False


def _complete(session: Session, locked: Sequence[TaskLike]) -> int:
    if locked:
        completed = update(Task).values(state=TaskState.COMPLETED)
        session.execute(completed.where(Task.id.in_(task.id for task in locked)))
    return len(locked)
