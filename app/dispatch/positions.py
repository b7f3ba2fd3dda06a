"""The only module that writes the position of a task: where it stands in its schedule.

The tasks must be new or locked. `planning` computes positions, and these steps store them.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Boolean, DateTime, Integer, Text, Uuid, case, cast, literal_column, update
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session

from app import db
from app.dispatch import planning
from app.enums import TaskState
from app.models import Task, TaskLike
from app.schedules import history

START: Mapping[str, Any] = {
    "next_run_at": None,
    "last_run_at": None,
    "run_count": 0,
    "skips": None,
    "slot_history": None,
    "calendar_version": None,
    "calendar_fired_until": None,
}
"""The columns of a position, with their values for a new task."""


def move_to(task: TaskLike, slot: datetime | None) -> None:
    """Set the next slot. None means that no slot is left."""
    task.next_run_at = slot


def note_fired(task: Task, slot: datetime | None, *, runs: int) -> None:
    """Set the latest fired slot, and count runs toward `max_runs`."""
    task.last_run_at = slot
    task.run_count += runs


def restart_count(task: Task) -> None:
    """Let `max_runs` count from now."""
    task.run_count = 0


def set_back(task: Task, now: datetime) -> None:
    """Return a task to the present, after it was fired by a clock that was ahead."""
    if planning.history_of(task).position > now:
        task.slot_history = task.calendar_fired_until = None
    task.next_run_at = planning.timetable(task, now).next_after(now) or task.next_run_at
    task.last_run_at = now


def set_skips(task: TaskLike, skips: dict[str, Any] | None) -> None:
    task.skips = skips or None


def remember(task: TaskLike, past: history.History) -> None:
    """Store the original times that must outlast an edit."""
    task.slot_history = history.encode(past)


def enter_calendar(task: TaskLike, version: datetime | None) -> None:
    """Start to follow a version of a calendar, or no calendar."""
    task.calendar_version = version
    task.calendar_fired_until = None


def follow_calendar(task: Task, now: datetime) -> None:
    """Carry a task over the edits of its calendar. A completed task gets no slot."""
    present = planning.current(task, now)
    values = {name: getattr(present, name) for name in planning.Replanned.COLUMNS}
    if task.state == TaskState.COMPLETED:
        del values["next_run_at"]
    for name, value in values.items():
        setattr(task, name, value)


def advance(
    session: Session,
    plans: Sequence[planning.Plan],
    run_counts: Mapping[UUID, int],
    last_slots: Mapping[UUID, datetime],
) -> None:
    """Set the next slots of all planned tasks with one statement."""
    if not plans:
        return
    values = db.table_values(
        "planned",
        id=(plan.task.id for plan in plans),
        next_run_at=(plan.next_run_at(run_counts[plan.task.id]) for plan in plans),
        last_run_at=(last_slots.get(plan.task.id, plan.task.last_run_at) for plan in plans),
        new_runs=(run_counts[plan.task.id] for plan in plans),
        has_ended=(plan.has_ended(run_counts[plan.task.id]) for plan in plans),
    )
    _ADVANCE(values, session)


def save_replanned(session: Session, tasks: Sequence[Any]) -> None:
    """Store the results of `planning.current` for locked tasks."""
    if not tasks:
        return
    values = db.table_values(
        "replanned",
        id=(task.id for task in tasks),
        slot=(task.next_run_at for task in tasks),
        skips=(json.dumps(task.skips) if task.skips else None for task in tasks),
        history=(task.slot_history for task in tasks),
        version=(task.calendar_version for task in tasks),
        fired_until=(task.calendar_fired_until for task in tasks),
    )
    db.execute(session, _SAVE_REPLANNED, values)


_planned = db.parameter_table(
    "planned",
    id=Uuid(),
    next_run_at=DateTime(timezone=True),
    last_run_at=DateTime(timezone=True),
    new_runs=Integer(),
    has_ended=Boolean(),
)
_ADVANCE = db.DriverStatement(
    update(Task)
    .where(Task.id == _planned.c.id)
    .values(
        next_run_at=_planned.c.next_run_at,
        last_run_at=_planned.c.last_run_at,
        run_count=Task.run_count + _planned.c.new_runs,
        state=case((_planned.c.has_ended, literal_column("'completed'")), else_=Task.state),
    )
)

_TIME = DateTime(timezone=True)
_replanned = db.parameter_table(
    "replanned", id=Uuid(), slot=_TIME, skips=Text(), history=Text(), version=_TIME, fired_until=_TIME
)
# A new version makes the beat that owns the task write its Redis entry again.
_SAVE_REPLANNED = (
    update(Task)
    .where(Task.id == _replanned.c.id)
    .values(
        next_run_at=_replanned.c.slot,
        version=Task.version + case((Task.next_run_at.is_distinct_from(_replanned.c.slot), 1), else_=0),
        skips=cast(_replanned.c.skips, JSONB),
        slot_history=_replanned.c.history,
        calendar_version=_replanned.c.version,
        calendar_fired_until=_replanned.c.fired_until,
    )
)
