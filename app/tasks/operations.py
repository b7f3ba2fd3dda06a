"""The operations on a task that return warnings. REST, the web UI and Celery calls only parse, call these, and answer.

Each function takes a session and `now`, and never commits. Pausing and deleting need only `pausing` and `lifecycle`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.orm import Session

from app import errors
from app.models import Run, Task
from app.tasks import lifecycle, locking
from app.tasks.actions import bulk_retries, extra_runs, restoring
from app.tasks.import_export import definitions
from app.tasks.pauses import pausing
from app.tasks.warnings import argument_warnings, consequences, losses, task_warnings

Fields = Mapping[str, Any]


@dataclass(frozen=True)
class Saved:
    """A task that was just saved, with the warnings about it."""

    task: Task
    warnings: list[str]


@dataclass(frozen=True)
class Started:
    """A run that was just started, with the warnings about its own arguments, and its effects on a pipeline."""

    run: Run
    argument_warnings: list[str]
    effects: consequences.OfRun

    @property
    def warnings(self) -> list[str]:
        return self.argument_warnings + self.effects.warnings


def create(session: Session, now: datetime, fields: Fields) -> Saved:
    return with_warnings(session, now, lifecycle.create(session, now, fields))


def create_many(session: Session, now: datetime, items: Sequence[Fields]) -> list[Saved]:
    tasks = lifecycle.create_many(session, now, items)
    warnings = task_warnings.of_tasks(session, now, tasks)
    return [Saved(task, warnings[task.id]) for task in tasks]


def change(session: Session, now: datetime, task_id: UUID, fields: Fields, *, version: int | None = None) -> Saved:
    """Change the given fields of a task. Raise the errors of `lifecycle.change`."""
    task = locking.lock(session, task_id, version, changes=fields)
    before = losses.remember(task, fields, is_complete=False)
    lifecycle.change(session, now, task_id, fields)
    return with_warnings(session, now, task, before)


def put(session: Session, now: datetime, name: str, item: Fields, *, version: int | None = None) -> tuple[Saved, bool]:
    """Create the task of this name or replace its definition. Return the task and whether it is new.

    Raise PreconditionFailed, Invalid, Conflict or Forbidden.
    """
    if item["name"] not in {None, name}:
        raise errors.Invalid(errors={"name": ["Must equal the name in the URL. To rename a task, use PATCH."]})
    item = {**item, "name": name}
    task = definitions.lock_name(session, name, version)
    if task is None:
        return create(session, now, item), True
    before = losses.remember(task, item, is_complete=True)
    definitions.replace(session, now, item, task)
    return with_warnings(session, now, task, before), False


def restore(
    session: Session, now: datetime, task_id: UUID, earlier: int | None, *, version: int | None = None
) -> Saved:
    """Bring back a deleted task, or its `earlier` version. Raise the errors of `locking.lock` and `restoring`."""
    task = locking.lock(session, task_id, version, allows_deleted=True)
    before = losses.remember(task, {}, is_complete=True)
    restoring.restore(session, now, task, earlier)
    return with_warnings(session, now, task, before)


def resume(
    session: Session,
    now: datetime,
    task_id: UUID,
    since: pausing.Since | None,
    *,
    version: int | None = None,
    keep_pause: bool = False,
) -> Saved:
    task = pausing.resume(session, now, task_id, since, version=version, keep_pause=keep_pause)
    return with_warnings(session, now, task)


def with_warnings(session: Session, now: datetime, task: Task, before: losses.Before | None = None) -> Saved:
    warnings = task_warnings.of_tasks(session, now, [task], before={task.id: before} if before else None)
    return Saved(task, warnings[task.id])


def run(session: Session, now: datetime, task_id: UUID, arguments: Fields, *, shown: Task | None = None) -> Started:
    """Start a run now. The `args` and `kwargs` of `arguments` replace those of the task, unless they are None."""
    new_run = extra_runs.run(session, now, task_id, arguments.get("args"), arguments.get("kwargs"), shown=shown)
    return _started(session, now, new_run)


def retry(session: Session, now: datetime, run_id: UUID, arguments: Fields, *, tag: str | None = None) -> Started:
    """Retry a run, or repeat it with other `arguments`."""
    return _started(session, now, bulk_retries.retry_one(session, now, run_id, **arguments, tag=tag))


def _started(session: Session, now: datetime, new_run: Run) -> Started:
    return Started(new_run, argument_warnings.of_run(session, new_run), consequences.of_run(session, new_run, now))
