"""Pauses that end by themselves at `resumes_at`."""

import logging
from collections.abc import Sequence
from datetime import datetime
from itertools import groupby

from sqlalchemy import Text, func, literal_column, select
from sqlalchemy.orm import Session

from app import clock, errors
from app.dispatch import planning
from app.enums import TaskState
from app.models import Task
from app.tasks import lifecycle
from app.tasks.pauses import stops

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
            lifecycle.resume_all(session, until - planning.MICROSECOND, tasks, None)
    except (errors.Invalid, errors.TooSlow, ValueError, OverflowError):
        if len(tasks) > 1:
            return sum(_resume(session, [task], until) for task in tasks)
        [task] = tasks
        log.exception("resuming task %s with the slots of its pause, because they cannot be computed", task.id)
        stops.end_pause(task)
        task.version += 1
    return len(tasks)
