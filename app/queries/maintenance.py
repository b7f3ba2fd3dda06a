"""The maintenances in progress. A maintenance consists of the tasks that were paused all at once, with one note."""

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import ColumnElement, Text, func, literal_column, select
from sqlalchemy.orm import Session

from app import db, models
from app.enums import TaskState
from app.models import Task
from app.queries.bounds import AtLeast
from app.queries.health import TaskHealth, health
from app.queries.matching import task_terms

MAX_LISTED = 5
"""Maximum number of maintenances to return."""

MAX_COUNTED = 1_000
"""Maximum number of tasks to count, because every page shows these numbers."""

# Both must be literals, so that a prepared statement can use `ix_tasks_maintenance`.
_IS_IN_MAINTENANCE = Task.maintenance.is_not(None) & (Task.state == literal_column(f"'{TaskState.PAUSED}'", Text))
_NOTE_KEY = func.left(Task.note, literal_column("200"))

_ANY_TASK = select(Task.id).where(_IS_IN_MAINTENANCE).order_by(_NOTE_KEY).limit(1)


@dataclass(frozen=True, kw_only=True)
class Maintenance:
    """The tasks of a maintenance that the actor may see."""

    note: str
    tasks: int
    until: datetime | None
    catches_up: bool
    """Whether the catch-up policies decide about the missed slots. Otherwise these are skipped."""
    health: TaskHealth
    """The health of one of the tasks. It names who paused it, and when."""


def maintenances(session: Session) -> list[Maintenance]:
    """Return the maintenances by their notes. If there is none, this reads only an empty index."""
    if db.execute(session, _ANY_TASK, {}).first() is None:  # without the ORM, which would add the actor's restrictions
        return []
    is_visible = _IS_IN_MAINTENANCE & task_terms.candidates(session).include()
    first_task = select(Task.id, Task.note, Task.resumes_at, Task.maintenance, _NOTE_KEY.label("key"))
    first_task = first_task.where(is_visible).order_by(_NOTE_KEY).limit(1)
    found: list[Maintenance] = []
    key = ""
    while len(found) < MAX_LISTED and (task := session.execute(first_task.where(key < _NOTE_KEY)).first()):
        key = task.key
        found.append(
            Maintenance(
                note=task.note,
                tasks=_count(session, is_visible & in_maintenance(task.note)),
                until=task.resumes_at,
                catches_up=task.maintenance == "last",
                health=health(session, [task.id])[task.id],
            )
        )
    return found


def in_maintenance(note: str) -> ColumnElement[bool]:
    return _IS_IN_MAINTENANCE & (note[:200] == _NOTE_KEY) & (Task.note == note)


def count_active(session: Session) -> int:
    """Return the number of active tasks, without system tasks."""
    is_active = (Task.state == TaskState.ACTIVE) & ~models.is_system(Task)
    return _count(session, is_active & task_terms.candidates(session).include())


def _count(session: Session, condition: ColumnElement[bool]) -> int:
    first = select(Task.id).where(condition).limit(MAX_COUNTED + 1).subquery()
    number = session.scalars(select(func.count()).select_from(first)).one()
    return AtLeast(MAX_COUNTED) if number > MAX_COUNTED else number
