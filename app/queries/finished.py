"""Finds the tasks that finished last."""

from datetime import datetime
from itertools import chain
from typing import Any
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import shards
from app.enums import Health
from app.models import Run, Task
from app.queries.tasks import tasks

MAX_RUNS = 200
"""Number of the newest runs of each shard whose tasks are candidates."""

MAX_COMPARED = 20
"""Number of finished tasks that a shard reads from each of the two kinds of candidates."""


def last_finished(session: Session, limit: int, **filters: Any) -> list[Task]:
    """Return finished tasks with the filters of `task_filter`, the latest first.

    No index has the time at which a task finished. So the candidates are the newest tasks and those of the newest
    runs, and a busy system soon omits a task that was created long ago.
    """
    # not through the views, which would fetch all finished tasks of the other shards
    found = shards.ask_each(session, lambda each: _finished_in_shard(each, filters))
    return sorted(chain.from_iterable(found), key=_finished_at, reverse=True)[:limit]


def _finished_in_shard(session: Session, filters: dict[str, Any]) -> list[Task]:
    ids = _tasks_of_newest_runs(session)
    if filters.get("ids") is not None:
        ids.intersection_update(filters["ids"])
    found: dict[UUID, Task] = {}
    for candidates in (filters, filters | {"ids": list(ids)}):
        page = tasks(session, health=Health.FINISHED, limit=MAX_COMPARED, after=None, **candidates)
        found |= {task.id: task for task in page.items}
    return list(found.values())


def _tasks_of_newest_runs(session: Session) -> set[UUID]:
    # the table instead of the model, because a key's restrictions could read all runs; they apply to the tasks
    runs = Run.__table__.c
    return set(session.scalars(select(runs.task_id).order_by(runs.scheduled_for.desc()).limit(MAX_RUNS)))


def _finished_at(task: Task) -> datetime:
    return max(task.last_run_at or task.updated_at, task.updated_at)
