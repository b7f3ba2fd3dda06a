"""The successful runs of a queue's canaries, which prove that the queue had workers."""

from datetime import datetime

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import models
from app.enums import RunState, TaskState
from app.messages import ASYNC_CANARY, CANARY
from app.models import Run, Task

IS_CANARY = (models.is_system(Task), Task.target.in_([CANARY, ASYNC_CANARY]), Task.state == TaskState.ACTIVE)


def has_run(session: Session, queue: str, since: datetime) -> bool:
    """Return whether a canary that was sent to this queue since then has succeeded.

    Workers have then received all messages that were in the queue before it.
    """
    return last_slot(session, queue, since) is not None


def last_slot(session: Session, queue: str, since: datetime) -> datetime | None:
    """Return the slot of the last canary of this queue that has succeeded since then."""
    succeeded = select(Run.scheduled_for).join(Task, Task.id == Run.task_id).where(*IS_CANARY, Task.queue == queue)
    succeeded = succeeded.where(Run.state == RunState.SUCCEEDED, Run.scheduled_for >= since)
    return max(session.scalars(succeeded), default=None)
