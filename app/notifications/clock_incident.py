"""The incident that opens while PostgreSQL's clock disagrees with the clock of every beat, or of most machines.

The incident belongs to a system task, which is paused for as long as the clocks disagree. See
`app.tasks.system.problem_tasks`.
"""

from datetime import datetime
from uuid import UUID

from sqlalchemy import bindparam, exists, update
from sqlalchemy.orm import Session
from sqlalchemy.sql.dml import ReturningUpdate

from app import db
from app.enums import IncidentKind, IncidentSubject, NodeKind, TaskState
from app.messages import CLOCK
from app.models import Incident, Task
from app.monitoring import clocks, incidents, nodes
from app.monitoring.incidents import Problem
from app.tasks.system import system_tasks


def update_incident(session: Session, now: datetime) -> bool:
    """Open the incident if the clock is wrong, and close it if the clock is right. Return whether something changed."""
    if clocks.is_wrong(session, now):
        return _open(session, now, IncidentSubject.CLOCK, clocks.describe(now))
    beats = nodes.present(session, NodeKind.BEAT, now)
    if dispute := clocks.find_dispute(beats):
        return _open(session, now, IncidentSubject.DISPUTED_CLOCK, dispute)
    resume = _RESUME
    if beats and clocks.majority_difference(beats) is None:
        # A tie, as while one of three beats restarts, settles no dispute. But it proves that tasks fire again.
        resume = resume.where(~_IS_DISPUTED)
    return bool(db.execute(session, resume, {"now": now}).all())


def _open(session: Session, now: datetime, subject: IncidentSubject, reason: str) -> bool:
    system_tasks.register(
        session,
        now,
        CLOCK,
        has_slots=False,
        description="Paused while PostgreSQL's clock disagrees with the clocks of the beats.",
        target=CLOCK,
        schedule={"type": "now"},
    )
    paused_values = {"state": TaskState.PAUSED, "note": reason, "auto_pause_reason": reason, "updated_at": now}
    paused = session.execute(_update_state(TaskState.COMPLETED).values(paused_values)).all()
    problems = [Problem(task_id=row.id, subject=subject, note=reason) for row in paused]
    incidents.report(session, IncidentKind.PAUSED, problems)
    return bool(paused)


def _update_state(old_state: TaskState) -> ReturningUpdate[tuple[UUID]]:
    """Return the statement that moves the system task out of this state."""
    return update(Task).where(Task.name == CLOCK, Task.target == CLOCK, Task.state == old_state).returning(Task.id)


_IS_DISPUTED = exists().where(
    Incident.task_id == Task.id, Incident.closed_at.is_(None), Incident.subject == IncidentSubject.DISPUTED_CLOCK
)
_RESUME = _update_state(TaskState.PAUSED).values(
    state=TaskState.COMPLETED, note=None, auto_pause_reason=None, updated_at=bindparam("now")
)
