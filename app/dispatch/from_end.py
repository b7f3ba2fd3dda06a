"""Intervals that count from the end of the last run.

Nothing happens when a run ends, so no lost ending can stop a task. It always has a next slot, which is the earliest
possible one. When that is due, the beat reads the last end, and either fires the slot or moves it.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, errors, schedules
from app.db import run_conditions
from app.dispatch import planning, positions
from app.enums import Catchup, Overlap
from app.models import TaskLike
from app.runs import transitions
from app.schedules import policies
from punctual import schedule_types

RECENT_RUNS = 20
"""Number of latest slots among which the last end is found. No index has the time at which a run ended."""

SKIP_ERROR = "Its times count from the end of each run, so none can be skipped. Pause the task until a time instead."
BACKFILL_ERROR = "Its times count from the end of each run, so there are none to backfill. Run the task instead."


def check(task: TaskLike) -> None:
    """Raise Invalid if a task with `from_end` has a setting that needs fixed slots."""
    if not schedule_types.of(task.schedule).counts_from_end:
        return
    problems: dict[str, Any] = {}
    if task.jitter:
        problems["jitter"] = ["An interval from the end of each run has no jitter. Remove it."]
    if task.overlap != Overlap.SKIP:
        problems["overlap"] = ["With an interval from the end of each run, runs never overlap. Choose skip."]
    if task.catchup_policy != Catchup.LATEST:
        problems["catchup"] = {"policy": ["An interval from the end of each run misses no runs. Choose latest."]}
    if problems:
        raise errors.Invalid(errors=problems)


def plan_all(session: Session, now: datetime, due: Sequence[TaskLike]) -> list[planning.Plan]:
    """Plan due, locked tasks with `from_end`."""
    if not due:
        return []
    ends = _find_ends(session, now, [task.id for task in due])
    return [_plan(task, now, ends.get(task.id)) for task in due]


def retime(session: Session, now: datetime, locked: Sequence[TaskLike]) -> None:
    """Set the next slots of tasks with `from_end` after an edit or a pause. A first slot stays, unless it is over."""
    tasks = [task for task in locked if schedule_types.of(task.schedule).counts_from_end and task.next_run_at]
    if not tasks:
        return
    ends = _find_ends(session, now, [task.id for task in tasks])
    for task in tasks:
        assert task.next_run_at is not None
        earliest = [now, task.starts_at or now, schedules.parse_time(task.schedule["anchor"])]
        earliest.append(ends[task.id] + _every(task) if task.id in ends else task.next_run_at)
        positions.move_to(task, _round_up(max(earliest)))
        positions.set_skips(task, None)


def _plan(task: TaskLike, now: datetime, end: datetime | None) -> planning.Plan:
    assert task.next_run_at is not None
    slot = task.next_run_at
    if end is not None:
        slot = max(slot, _round_up(end + _every(task)))
    due = []
    if slot <= now and _is_before_end(task, slot):
        due = policies.apply_expires([policies.DueSlot(slot)], task.expires, now)
        slot = _round_up(now + _every(task))
    return planning.Plan(task, due, slot if _is_before_end(task, slot) else None)


def _find_ends(session: Session, now: datetime, task_ids: list[UUID]) -> dict[UUID, datetime]:
    """Return when the last run of each task ended. An open run ends now at the earliest."""
    # open runs first, because a run that ends between the two statements would otherwise be in neither result
    open_tasks = transitions.open_tasks(session, task_ids)
    rows = db.execute(session, _LAST_ENDS, {"task_ids": task_ids})
    ends = {row.id: row.ended_at for row in rows if row.ended_at is not None}
    return ends | dict.fromkeys(open_tasks, now)


def _every(task: TaskLike) -> timedelta:
    return timedelta(seconds=task.schedule["every"])


def _is_before_end(task: TaskLike, slot: datetime) -> bool:
    return task.ends_at is None or slot <= task.ends_at


def _round_up(time: datetime) -> datetime:
    """Round up to a millisecond, because only manual runs have finer slots."""
    return time + timedelta(microseconds=-time.microsecond % 1000)


_LAST_ENDS = text(f"""
    SELECT id, (
        SELECT max(finished_at) FILTER (WHERE state <> 'skipped' OR {run_conditions.IS_DONE})
        FROM (
            SELECT finished_at, state, reason FROM runs WHERE task_id = wanted.id
            ORDER BY scheduled_for DESC LIMIT {RECENT_RUNS}
        ) AS recent
    ) AS ended_at
    FROM unnest(CAST(:task_ids AS uuid[])) AS wanted (id)
""")  # noqa: S608 - a constant
