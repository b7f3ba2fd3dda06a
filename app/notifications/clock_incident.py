"""The incident that opens while PostgreSQL's clock disagrees with the clock of every beat.

The incident belongs to a system task, which is paused for as long as the clocks disagree. So the incident is shown,
notified and closed like the incident of any other paused task.
"""

from datetime import datetime
from uuid import UUID

from sqlalchemy import bindparam, update
from sqlalchemy.orm import Session
from sqlalchemy.sql.dml import ReturningUpdate

from app import db
from app.enums import IncidentKind, TaskState
from app.messages import CLOCK
from app.models import Task
from app.monitoring import clocks, incidents
from app.monitoring.incidents import Problem
from app.tasks.system import system_tasks


def update_incident(session: Session, now: datetime) -> bool:
    """Open the incident if the clock is wrong, and close it if the clock is right. Return whether something changed."""
    if not clocks.is_wrong(session, now):
        return bool(db.execute(session, _RESUME, {"now": now}).all())
    system_tasks.register(
        session,
        now,
        CLOCK,
        has_slots=False,
        description="Paused while PostgreSQL's clock disagrees with the clock of every beat.",
        target=CLOCK,
        schedule={"type": "now"},
    )
    reason = clocks.describe(now)
    paused_values = {"state": TaskState.PAUSED, "note": reason, "auto_pause_reason": reason, "updated_at": now}
    paused = session.execute(_update_state(TaskState.COMPLETED).values(paused_values)).all()
    incidents.report(session, IncidentKind.PAUSED, [Problem(task_id=row.id, note=reason) for row in paused])
    return bool(paused)


def _update_state(old_state: TaskState) -> ReturningUpdate[tuple[UUID]]:
    """Return the statement that moves the system task out of this state."""
    return update(Task).where(Task.name == CLOCK, Task.target == CLOCK, Task.state == old_state).returning(Task.id)


_RESUME = _update_state(TaskState.PAUSED).values(
    state=TaskState.COMPLETED, note=None, auto_pause_reason=None, updated_at=bindparam("now")
)
