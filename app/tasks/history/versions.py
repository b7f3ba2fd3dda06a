"""The definition of a task, and its earlier versions. `restoring` brings a version back."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import delete, select, tuple_
from sqlalchemy.orm import Session

from app import json_values, schemas
from app.access import actors
from app.models import Task, TaskVersion
from app.tasks.history import differences

MAX_VERSIONS = 20
"""Number of earlier versions that a task keeps, so that frequent changes cannot fill the disk."""

RETENTION = timedelta(days=90)
"""Time that a version is kept after it was replaced. It may contain a secret that the task no longer has."""

BATCH = 1_000

SCHEMA = schemas.TaskSchema()
WRITABLE = tuple(name for name, field in SCHEMA.fields.items() if not field.dump_only)
"""The fields of a task that clients may set."""


def definition(task: Task) -> dict[str, Any]:
    """Return the fields that a client would send to create an identical task."""
    dumped = SCHEMA.dump(task)
    return {name: dumped[name] for name in WRITABLE}


def changed_fields(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """Return the names of the fields in which two definitions differ."""
    return [name for name in WRITABLE if not json_values.is_equal(before[name], after[name])]


@contextmanager
def keep_replaced(session: Session, now: datetime, locked: Task) -> Iterator[None]:
    """Keep the definition of a task if the `with` block changes it on behalf of a client."""
    actor = actors.current(session)
    if actor is None:
        yield
        return
    before = definition(locked)
    earlier = TaskVersion(
        task_id=locked.id,
        version=locked.version,
        definition=before,
        predecessor_id=locked.predecessor_id,
        replaced_at=now,
        replaced_by=actor.name,
    )
    yield
    after = definition(locked)
    earlier.replacement = {name: after[name] for name in changed_fields(before, after)}
    if earlier.replacement:
        session.add(earlier)
        _delete_surplus(session, earlier)


def _delete_surplus(session: Session, newest: TaskVersion) -> None:
    session.flush()
    if newest.version <= MAX_VERSIONS:
        return
    of_task = TaskVersion.task_id == newest.task_id
    surplus = select(TaskVersion.version).where(of_task).order_by(TaskVersion.version.desc()).offset(MAX_VERSIONS)
    statement = delete(TaskVersion).where(of_task, TaskVersion.version.in_(surplus))
    session.execute(statement.execution_options(synchronize_session=False))


def of_task(session: Session, task_id: UUID) -> list[TaskVersion]:
    """Return the earlier versions of a task that the actor may see, newest first."""
    query = select(TaskVersion).where(TaskVersion.task_id == task_id).order_by(TaskVersion.version.desc())
    return [version for version in session.scalars(query) if _is_visible(session, version)]


def _is_visible(session: Session, version: TaskVersion) -> bool:
    """Whether the actor could see the task before and after the change. It may have belonged to another team."""
    actor = actors.current(session)
    if actor is None:
        return True
    both_sides = (version.definition, version.definition | version.replacement)
    return all(actor.can_see(side["queue"], side["labels"]) for side in both_sides)


def changes(version: TaskVersion) -> list[differences.Difference]:
    """Return the masked values that changed when a version was replaced."""
    # in the order of the schema, because PostgreSQL sorts the keys of JSON by length
    replacement = {name: version.replacement[name] for name in WRITABLE if name in version.replacement}
    return differences.find(version.definition, replacement)


def delete_old(session: Session, now: datetime) -> int:
    """Delete expired versions. Return their number, up to BATCH."""
    key = (TaskVersion.task_id, TaskVersion.version)
    old = select(*key).where(TaskVersion.replaced_at < now - RETENTION).limit(BATCH)
    statement = delete(TaskVersion).where(tuple_(*key).in_(old)).returning(TaskVersion.version)
    return len(session.execute(statement.execution_options(synchronize_session=False)).all())
