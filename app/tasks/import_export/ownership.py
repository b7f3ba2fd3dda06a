"""Who may take over an existing task. `apply`, `import` and the schedules of apps share this rule.

A task belongs to the app whose entry it follows, or else to its label `owner`. Only a task without either is free.
An entry also gets the task that was imported from it, see `app.schedule_sync.earlier_tasks`.
"""

from collections.abc import Collection
from uuid import UUID

from sqlalchemy import ARRAY, Uuid, any_, literal, select
from sqlalchemy.orm import Session

from app.models import SourceEntry, Task

LABEL = "owner"
"""The label of tasks that are declared elsewhere, with the name of their declaration."""


def find_sources(session: Session, tasks: Collection[Task]) -> dict[UUID, str]:
    """Return the source of each task that follows an entry."""
    if not tasks:
        return {}
    ids = literal([task.id for task in tasks], ARRAY(Uuid))
    query = select(SourceEntry.task_id, SourceEntry.source).where(SourceEntry.task_id == any_(ids))
    return dict(session.execute(query).all())


def refusals(session: Session, tasks: Collection[Task], claimant: str) -> dict[UUID, str]:
    """Return the reason for each task that belongs to somebody else."""
    sources = find_sources(session, tasks)
    reasons = {}
    for task in tasks:
        owner = sources.get(task.id) or task.labels.get(LABEL)
        if not owner or owner == claimant:
            continue
        if task.id in sources:
            reasons[task.id] = f"This task belongs to the schedule of the app {owner}. Use another name."
        else:
            reasons[task.id] = f"This task has the owner {owner}. Remove its label {LABEL}, or use another name."
    return reasons
