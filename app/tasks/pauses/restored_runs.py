"""The open runs of a backup, which `punctual restore --hold` holds until their tasks are resumed."""

from sqlalchemy import case, null, select, tuple_, update
from sqlalchemy.orm import Session

from app.db import run_conditions
from app.enums import OPEN, Overlap, RunState, Wait
from app.models import Run, Task
from app.tasks.pauses import stops

BATCH = 500

_IS_RESUMED = select(~stops.IS_PAUSED).where(Task.id == Run.task_id).scalar_subquery()

IS_DUE = run_conditions.in_state(*OPEN) & run_conditions.waits_for(Wait.RESUME) & _IS_RESUMED
"""Selects the held runs whose tasks are no longer paused."""


def release(session: Session) -> int:
    """Hand the runs of resumed tasks to the chores that send them. Return their number."""
    due = select(Run.id, Run.scheduled_for).where(IS_DUE).order_by(Run.scheduled_for).limit(BATCH)
    keys = [tuple(row) for row in session.execute(due.with_for_update(skip_locked=True))]
    if not keys:
        return 0
    overlap = select(Task.overlap).where(Task.id == Run.task_id).scalar_subquery()
    takes_turns = Run.retry_respects_overlap.is_(True) | (run_conditions.can_overlap(Run) & (overlap != Overlap.ALLOW))
    # The hold has replaced the earlier reason to wait. If that no longer applies, its chore sends the run at once.
    waits_for = case(
        (Run.state != RunState.PENDING, null()),
        (takes_turns, Wait.RUN),
        (Run.limit.is_not(None), Wait.LIMIT),
    )
    released = update(Run).where(tuple_(Run.id, Run.scheduled_for).in_(keys)).values(waits_for=waits_for)
    session.execute(released.execution_options(synchronize_session=False))
    return len(keys)
