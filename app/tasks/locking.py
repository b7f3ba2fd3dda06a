"""The first and the last step of each change of a task: its lock, and its new version."""

from collections.abc import Collection
from datetime import datetime
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors
from app.dispatch import wakeup
from app.enums import TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Task
from app.tasks.timing import chains


def lock(
    session: Session,
    task_id: UUID,
    version: int | None = None,
    *,
    allows_deleted: bool = False,
    changes: Collection[str] = (),
) -> Task:
    """Lock a task for a client's change. Raise NotFound, PreconditionFailed, or Forbidden for a system task.

    `changes` are the fields that will change.
    """
    if "name" in changes or "schedule" in changes:
        chains.lock_with_followers(session, task_id)
    query = select(Task).where(Task.id == task_id)
    if not allows_deleted:
        query = query.where(Task.state != TaskState.DELETED)
    task = session.scalars(query.with_for_update()).one_or_none()
    if task is None:
        raise errors.NotFound("There is no such task.")
    if task.target.startswith(SYSTEM_PREFIX):
        raise errors.Forbidden("This is a system task of Punctual. It cannot be changed or run by hand.")
    if version is not None and version != task.version:
        raise errors.PreconditionFailed
    return task


def mark_changed(session: Session, task: Task, now: datetime, *, keeps_auto_pause: bool = False) -> None:
    """Give a task a new version, and wake the beat that writes it to Redis."""
    task.version += 1
    task.updated_at = now
    if not keeps_auto_pause:
        task.auto_pause_reason = None
    wakeup.send(session, task.bucket)
