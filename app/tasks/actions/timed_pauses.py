"""Pauses that end by themselves at `resumes_at`."""

import logging
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from itertools import groupby
from typing import Any

from sqlalchemy import Text, func, literal_column, select, true
from sqlalchemy.orm import Session

from app import clock, errors, queries, shards
from app.dispatch import planning
from app.enums import IN_USE, TaskState
from app.models import Task
from app.tasks.pauses import pausing, stops
from app.tasks.timing import chains, one_time

BATCH = 500

STEP = 50
"""Tasks to resume together before the time of the transaction is checked again."""

IS_DUE = (Task.state == literal_column(f"'{TaskState.PAUSED}'", Text)) & (Task.resumes_at <= func.statement_timestamp())
"""Selects the tasks whose pause is over."""

log = logging.getLogger(__name__)


def resume_due(session: Session) -> tuple[int, bool]:
    """Resume the tasks whose pause is over. Return their number, and whether there may be more.

    Each task resumes as of the end of its pause. So a slot at that time or later is fired, however late this is called.
    """
    due = select(Task).where(IS_DUE).order_by(Task.resumes_at).limit(BATCH)
    tasks = session.scalars(due.with_for_update(skip_locked=True)).all()
    end = clock.monotonic() + planning.BATCH_TIME
    count = 0
    steps = groupby(enumerate(tasks), lambda each: (each[1].resumes_at, each[0] // STEP))
    for (until, _), step in steps:
        if clock.monotonic() > end:
            return count, True
        assert until is not None
        count += _resume(session, [task for _, task in step], until)
    return count, count == BATCH


def _resume(session: Session, tasks: Sequence[Task], until: datetime) -> int:
    """Resume tasks. A task whose slots cannot be computed becomes active as it is, so that firing reports it."""
    try:
        with session.begin_nested():
            for note in {task.next_maintenance for task in tasks}:
                covered = [task for task in tasks if task.next_maintenance == note and task.resumes_at == until]
                _end_pauses(session, until, covered, _find_maintenance(session, note, until) if note else None)
    except (errors.Invalid, errors.TooSlow, ValueError, OverflowError):
        if len(tasks) > 1:
            return sum(_resume(session, [task], until) for task in tasks)
        [task] = tasks
        log.exception("resuming task %s with the slots of its pause, because they cannot be computed", task.id)
        stops.end_pause(task)
        task.version += 1
    return len(tasks)


def _end_pauses(session: Session, until: datetime, tasks: Sequence[Task], maintenance: Any | None) -> None:
    end = until - planning.MICROSECOND
    if maintenance is None:
        pausing.resume_all(session, end, tasks, None)
        return
    # Resuming first skips the slots of the task's own pause. But it would start the only run of a one-time task.
    one_time_ids = chains.find_one_time(session, [task for task in tasks if task.predecessor_id])
    recurring = [task for task in tasks if task.id not in one_time_ids and not one_time.has_one_slot(task, end)]
    pausing.resume_all(session, end, recurring, None)
    pausing.pause_all(session, end, [task for task in tasks if task.state in IN_USE], *maintenance)


def _find_maintenance(session: Session, note: str, until: datetime) -> Any | None:
    """Return the note, end and `from` of a maintenance that outlasts this time. Other shards may have all its tasks."""
    query = select(Task.note, Task.resumes_at, Task.maintenance).where(queries.in_maintenance(note)).limit(1)
    query = query.where(func.coalesce(Task.resumes_at > until, true()))
    found = session.execute(query).first()
    if found is None:
        with suppress(errors.Unavailable):  # another shard must not extend the pauses of this one
            found = next(filter(None, shards.ask_each(session, lambda each: each.execute(query).first())), None)
    return found
