"""The entries of a source in one shard: their states, their runs and their removal."""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Any

from sqlalchemy import Select, exists, select, update
from sqlalchemy.orm import Session

from app import errors
from app.enums import CLAIMABLE, SentBy, TaskState
from app.models import Run, SourceEntry, Task
from app.tasks import bulk, chains, extra_runs, lifecycle

DISABLED_NOTE = "Disabled in the app."
RELEASED_NOTE = "The app's own scheduler has taken over again."

_COUNT = SourceEntry.count_offset + Task.run_count
_IS_EDITED = SourceEntry.task_version != Task.version


def describe(session: Session, source: str, *, only_news: bool, limit: int | None = None) -> list[dict[str, Any]]:
    """Return the states of the entries. With `only_news`, only those with new runs or with edits in Punctual."""
    query = select(
        SourceEntry.key,
        Task.name,
        SourceEntry.digest,
        _IS_EDITED.label("is_edited"),
        SourceEntry.is_static,
        SourceEntry.is_missing,
        Task.last_run_at,
        _COUNT.label("total_run_count"),
        (SourceEntry.written_count == _COUNT).label("is_written"),
        (Task.state == TaskState.DELETED).label("is_deleted"),
    )
    query = query.join(Task, Task.id == SourceEntry.task_id).where(SourceEntry.source == source)
    if only_news:
        # the app's scheduler needs its one-time entry until it has sent the call
        is_unsent = exists().where(Run.task_id == Task.id, Run.finished_at.is_(None), Run.state.in_(CLAIMABLE))
        must_wait = (Task.state == TaskState.COMPLETED) & (Task.sent_by == SentBy.APP) & is_unsent
        query = query.where(_IS_EDITED | (SourceEntry.written_count != _COUNT), ~must_wait)
    return [row._asdict() for row in session.execute(query.limit(limit))]


def note_written(session: Session, source: str, counts: Mapping[str, int]) -> None:
    """Record the counts of runs that the app has stored."""
    if counts:
        for entry in session.scalars(select(SourceEntry).where(*_among(source, counts))):
            entry.written_count = counts[entry.key]


def note_missing(session: Session, source: str, keys: Collection[str]) -> None:
    """Mark entries that a suspicious reading lacks. They lose the mark when they are saved again."""
    if keys:
        # a deleted task stays among the news, so that its entry is removed
        statement = update(SourceEntry).where(Task.id == SourceEntry.task_id, Task.state != TaskState.DELETED)
        statement = statement.where(*_among(source, keys)).values(is_missing=True, task_version=Task.version)
        session.execute(statement.execution_options(synchronize_session=False))


def remove(session: Session, now: datetime, source: str, keys: Collection[str]) -> dict[str, str]:
    """Delete the tasks of entries. Return the problems by key."""
    problems = {}
    for entry, task in session.execute(locked(source, keys)).all() if keys else ():
        try:
            if task.state != TaskState.DELETED:
                chains.require_unfollowed(session, [task.id])
                lifecycle.delete_all(session, now, [task])
            session.delete(entry)
        except errors.Conflict as exc:
            problems[entry.key] = f"it was deleted in the app, so its task is paused. {exc.message}"
            if task.state == TaskState.ACTIVE:
                lifecycle.pause_all(session, now, [task], DISABLED_NOTE)
            entry.task_version, entry.digest, entry.is_enabled = task.version, "", False
    return problems


def start_due(session: Session, now: datetime, source: str, due: Mapping[str, datetime]) -> None:
    """Start a run of each entry whose own `is_due` has agreed at the given time, by the app's clock."""
    for entry, task in session.execute(locked(source, due)).all() if due else ():
        # a request is repeated if its response was lost
        if task.last_run_at is not None and task.last_run_at >= due[entry.key]:
            continue
        if task.state == TaskState.ACTIVE:
            extra_runs.run(session, now, task.id, None, None)
            task.run_count += 1
        task.last_run_at = due[entry.key]


def pause_released(session: Session, now: datetime, source: str) -> bool:
    """Pause some tasks, because the app's own scheduler sends their calls again. Return whether more are left."""
    of_source = select(SourceEntry.task_id).where(SourceEntry.source == source)
    # also the tasks of a maintenance or a timed pause, which would resume by themselves
    may_run = (Task.state == TaskState.ACTIVE) | Task.maintenance.is_not(None) | Task.resumes_at.is_not(None)
    query = select(Task).where(Task.id.in_(of_source), Task.state.in_([TaskState.ACTIVE, TaskState.PAUSED]), may_run)
    tasks = session.scalars(query.order_by(Task.id).limit(bulk.MAX_BULK).with_for_update()).all()
    lifecycle.pause_all(session, now, tasks, RELEASED_NOTE)
    return len(tasks) == bulk.MAX_BULK


def locked(source: str, keys: Collection[str]) -> Select[SourceEntry, Task]:
    """Return a query for entries with their tasks, which it locks in the order of their ids."""
    query = select(SourceEntry, Task).join(Task, Task.id == SourceEntry.task_id).where(*_among(source, keys))
    return query.order_by(Task.id).with_for_update(of=Task)


def _among(source: str, keys: Collection[str]) -> tuple[Any, ...]:
    return SourceEntry.source == source, SourceEntry.key.in_(list(keys))
