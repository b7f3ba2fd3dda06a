"""System tasks: canaries and notifications.

They are fired, executed and recorded like all other tasks, but clients cannot create, change or delete them.
"""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import models, schemas
from app.dispatch import positions
from app.enums import TaskState
from app.messages import DEFAULT_QUEUE, SYSTEM_PREFIX
from app.models import Task
from app.tasks.fields import columns

_SCHEMA = schemas.TaskSchema()


def register(
    session: Session, now: datetime, name: str, queue: str = DEFAULT_QUEUE, *, has_slots: bool = True, **fields: Any
) -> UUID:
    """Create a system task unless one with this name exists. Return its id.

    `fields` have the format of the API, without the reserved name and queue. With `has_slots=False` the task only has
    runs that are started by hand.

    Its target does not need to be offered by a worker yet. If two beats register the same task, the second waits for
    the first. No wake-up is sent, because beats may not publish to Redis. The owner of the bucket finds the task at its
    next tick.
    """
    assert name.startswith(SYSTEM_PREFIX), name
    task = columns.new(session, now, schemas.load(_SCHEMA, fields) | {"name": name, "queue": queue})
    task.created_by = task.limit = None  # it does not belong to the key whose request needed it first
    if not has_slots:
        task.state = TaskState.COMPLETED
        positions.move_to(task, None)
    row = columns.table_row(vars(task))
    created: UUID | None = session.scalar(insert(Task).values(row).on_conflict_do_nothing().returning(Task.id))
    existing = select(Task.id).where(Task.name == name, models.is_system(Task), Task.state != TaskState.DELETED)
    return created or session.scalars(existing).one()
