"""Closes incidents at the request of a person. Only paging services are notified, to close their alerts."""

from datetime import datetime
from uuid import UUID

from sqlalchemy import ColumnElement, select
from sqlalchemy.orm import Session

from app import errors
from app.access import audit_log
from app.enums import Action, IncidentKind, Notified, Resolution, TaskState
from app.models import Incident, Task
from punctual import schedule_types

MAX_DISMISSED = 5_000
"""Maximum number of incidents to dismiss in one transaction."""

ONGOING = (
    "This incident ends when a run succeeds or the task resumes."
    " Only late and missed runs, and failures of a finished task or of one without a schedule, can be dismissed."
)

_HAS_NO_SLOTS = Task.schedule["type"].astext.in_(schedule_types.names(lambda each: not each.has_slots))

# Nobody should have to repeat a job by hand only to end its incident.
_IS_PAST = (
    Incident.kind.in_([IncidentKind.LATE, IncidentKind.MISSED])
    | (Task.state == TaskState.COMPLETED)
    | ((Incident.kind == IncidentKind.FAILED) & _HAS_NO_SLOTS)
)


def dismiss(session: Session, now: datetime, incident_id: UUID) -> Incident:
    """Dismiss an incident, unless it is already closed. Raise NotFound, or Conflict if its problem still exists."""
    dismiss_matching(session, now, Incident.id == incident_id)
    incident = session.get(Incident, incident_id)
    if incident is None:
        raise errors.NotFound("There is no such incident.")
    if incident.closed_at is None:
        raise errors.Conflict(ONGOING)
    return incident


def dismiss_matching(session: Session, now: datetime, condition: ColumnElement[bool]) -> int:
    """Dismiss the matching incidents that are about past events. Return their number."""
    query = select(Incident, Task).join(Task, Task.id == Incident.task_id)
    query = query.where(condition, Incident.closed_at.is_(None), _IS_PAST)
    # in the order of task ids, as in `incidents.report`, so that the two cannot deadlock
    rows = session.execute(query.order_by(Incident.task_id).limit(MAX_DISMISSED).with_for_update(of=Incident)).all()
    for incident, _ in rows:
        incident.closed_at = incident.changed_at = now
        incident.resolution = Resolution.DISMISSED
        incident.notify_pending = incident.notified == Notified.OPENED
    changes = [(None, {"incident": incident.kind}) for incident, _ in rows]
    audit_log.record(session, now, Action.DISMISS, [task for _, task in rows], changes)
    return len(rows)
