"""The incidents about problems of the system. They have no task, but a name and a stable ID in the task's columns.

Their kind is `paused`. They open, reopen, close and notify like all other incidents.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from uuid import NAMESPACE_OID, UUID, uuid5

from sqlalchemy import ColumnElement, exists, literal_column, select, update
from sqlalchemy.orm import Session

from app import db, models, shards
from app.enums import GRAVE_SUBJECTS, IncidentKind, IncidentSubject, Resolution, TaskState
from app.models import Incident, Task
from app.monitoring import incidents, nodes, releases
from app.problems import kinds
from app.problems.problem import Problem

BATCH = 500
"""Maximum number of problems that one transaction changes."""

SHARD_BITS = 16
"""The lowest bits of an ID, which decide the shard that a request or a split chooses for it."""

IS_OPEN_PAUSE = Incident.closed_at.is_(None) & (Incident.kind == literal_column("'paused'"))  # as in its index

IS_OLD_CARRIER = models.is_system(Task) & Task.target.in_(releases.OLD_CARRIERS) & (Task.state != TaskState.DELETED)


def is_open(*subjects: IncidentSubject) -> ColumnElement[bool]:
    return exists().where(IS_OPEN_PAUSE, Incident.subject.in_(subjects))


def current(session: Session, *subjects: IncidentSubject, limit: int | None = None) -> dict[str, Problem]:
    """Return the problems that were last set for these subjects, by name."""
    found = {}
    for incident in _open_incidents(session, subjects, limit):
        if incident.due_resolution is None:
            row, name = kinds.OF_SUBJECT[IncidentSubject(incident.subject)], incident.task_name
            found[name] = replace(row, name=name, message=incident.note or "", remedy=incident.remedy or "")
    return found


def set_current(
    session: Session, found: Iterable[Problem], *subjects: IncidentSubject, expired: Collection[str] = ()
) -> int:
    """Report the problems that these subjects have now, and end their other ones. Return the number of changes.

    Each name has one incident, which notifies again only for a graver subject, and never for another wording.
    The problems named in `expired` end without a message, because nothing has shown their repair.
    """
    wanted = {problem.name: problem for problem in found}
    differences = _contents(wanted.values()) ^ _contents(current(session, *subjects).values())
    changed = set(sorted({name for name, *_ in differences})[:BATCH])
    if not changed or not db.try_lock(session, db.Lock.PROBLEMS) or nodes.has_previous_beat(session):
        return 0
    known = {incident.task_name: incident for incident in _open_incidents(session, subjects)}
    news = []
    for name in changed & wanted.keys():
        problem, incident = wanted[name], known.get(name)
        if incident is None or incident.due_resolution or incident.subject != problem.subject:
            task_id = incident.task_id if incident else _stable_id(name)
            news.append(incidents.Problem(task_id=task_id, name=name, subject=problem.subject))
    for other in incidents.report(session, IncidentKind.PAUSED, news):
        incidents.change_subject(session, IncidentKind.PAUSED, [other], notifies=other.subject in GRAVE_SUBJECTS)
    for incident in _open_incidents(session, subjects):
        if incident.task_name not in changed:
            continue
        if present := wanted.get(incident.task_name):
            incident.note, incident.remedy, incident.due_resolution = present.message, present.remedy, None
        elif incident.due_resolution is None:
            incident.due_resolution = Resolution.EXPIRED if incident.task_name in expired else Resolution.RECOVERED
    return len(changed)


def delete_old_carriers(session: Session, now: datetime) -> int:
    """Delete the tasks that 0.9.0 has paused for its problems, once its beats are gone. Their incidents continue."""
    if nodes.has_previous_beat(session):
        return 0
    values = {"state": TaskState.DELETED, "note": None, "auto_pause_reason": None, "updated_at": now}
    return db.execute(session, update(Task).where(IS_OLD_CARRIER).values(values), {}).rowcount


def _contents(found: Iterable[Problem]) -> set[tuple[str, IncidentSubject | None, str, str]]:
    return {(problem.name, problem.subject, problem.message, problem.remedy) for problem in found}


def _open_incidents(
    session: Session, subjects: Sequence[IncidentSubject], limit: int | None = None
) -> Sequence[Incident]:
    """Put contacts last, because thousands may fail together."""
    query = select(Incident).where(IS_OPEN_PAUSE, Incident.subject.in_(subjects)).limit(limit)
    query = query.order_by(Incident.subject == IncidentSubject.CONTACT, Incident.task_name)
    return session.scalars(query.execution_options(populate_existing=True)).all()


def _stable_id(name: str) -> UUID:
    return UUID(int=uuid5(NAMESPACE_OID, name).int >> SHARD_BITS << SHARD_BITS | shards.current())
