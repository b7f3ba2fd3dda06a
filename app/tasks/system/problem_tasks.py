"""Incidents about problems that belong to no task of a user.

Each belongs to a system task, which is paused for as long as the problem lasts. So the incident has the kind `paused`,
and closes like that of any other paused task. By default, its subject is the target without the prefix.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime

from sqlalchemy import exists, select, update
from sqlalchemy.orm import Session

from app import models
from app.enums import GRAVE_SUBJECTS, IncidentKind, IncidentSubject, TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Incident, Task
from app.monitoring import incidents
from app.tasks.system import system_tasks

BATCH = 25
"""Maximum number of changes in one transaction. Each needs several statements."""

_SUBJECTS = {f"{SYSTEM_PREFIX}{subject}": subject for subject in IncidentSubject}

MAY_HAVE_INCIDENT = exists().where(Incident.closed_at.is_(None), Incident.kind == IncidentKind.PAUSED)


def subject_of(target: str) -> IncidentSubject | None:
    """Return the subject if the tasks of this target only carry an incident."""
    return _SUBJECTS.get(target)


def without(tasks: Iterable[Task]) -> list[Task]:
    """Leave out the system tasks that only carry an incident."""
    return [task for task in tasks if subject_of(task.target) is None]


def reasons_of(session: Session, target: str) -> dict[str, str | None]:
    """Return the present problem of each system task of a target, by its name."""
    is_ours = models.is_system(Task) & (Task.target == target) & (Task.state != TaskState.DELETED)
    return dict(session.execute(select(Task.name, Task.note).where(is_ours)).all())


def update_all(
    session: Session,
    now: datetime,
    reasons: Mapping[str, str],
    *,
    target: str,
    description: str,
    subject: IncidentSubject | None = None,
) -> int:
    """Pause the system task of each name in `reasons`, and end the pauses of the target's other tasks.

    Return the number of changes. If it is BATCH, more may be left.
    """
    noted = reasons_of(session, target)
    changes = 0
    changed = [name for name in reasons.keys() | noted.keys() if reasons.get(name) != noted.get(name)]
    for name in sorted(changed)[:BATCH]:  # sorted, so that two beats cannot deadlock
        reason = reasons.get(name)
        fields = {"description": description, "target": target, "schedule": {"type": "now"}}
        task_id = system_tasks.register(session, now, name, has_slots=False, **fields)  # type: ignore[arg-type]
        state = TaskState.PAUSED if reason else TaskState.COMPLETED
        statement = update(Task).where(Task.id == task_id, Task.note.is_distinct_from(reason))
        statement = statement.values(state=state, note=reason, auto_pause_reason=reason, updated_at=now)
        if session.scalar(statement.returning(Task.id)) is None:  # another beat was first
            continue
        changes += 1
        if reason:
            problem = incidents.Problem(task_id=task_id, subject=subject or _SUBJECTS[target], note=reason)
            others = incidents.report(session, IncidentKind.PAUSED, [problem])
            incidents.change_subject(session, IncidentKind.PAUSED, others, notifies=problem.subject in GRAVE_SUBJECTS)
    return changes
