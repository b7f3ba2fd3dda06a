"""The entries of a source in one shard: their states, their runs and their removal."""

from collections.abc import Collection, Mapping
from datetime import datetime
from itertools import chain
from typing import Any

from sqlalchemy import Select, case, exists, select, true, update
from sqlalchemy.orm import Session

from app import db, errors, models, shards
from app.access import actors
from app.dispatch import positions, wakeup
from app.enums import CLAIMABLE, DisabledReason, SentBy, TaskState
from app.models import Run, SourceEntry, Task
from app.runs import transitions
from app.schedule_sync import unsent_runs
from app.tasks import lifecycle
from app.tasks.actions import bulk
from app.tasks.pauses import pausing
from app.tasks.timing import chains

POSTPONED = 0
"""The `task_version` of an entry that the app must send again once the last run of its task has started."""

_REMOVED = "removed"
"""The digest of an entry that the app has deleted. Any release replaces it if the entry returns."""

IS_REMOVED = SourceEntry.digest == _REMOVED

_HAS_OPEN_RUN = exists().where(Run.task_id == Task.id, Run.finished_at.is_(None))
HAS_UNSTARTED_RUN = _HAS_OPEN_RUN.where(Run.state.in_(CLAIMABLE))

_COUNT = SourceEntry.count_offset + Task.run_count
_IS_EDITED = SourceEntry.task_version != Task.version

_IS_WRITTEN = case((SourceEntry.written_count == _COUNT, true()), else_=unsent_runs.EXIST)
"""The app has nothing to store yet. After a rollback, its own scheduler would skip a stored run that was never sent."""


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
        _IS_WRITTEN.label("is_written"),
        (Task.state == TaskState.DELETED).label("is_deleted"),
    )
    query = query.join(Task, Task.id == SourceEntry.task_id).where(SourceEntry.source == source, ~IS_REMOVED)
    if only_news:
        # the app's scheduler needs its one-time entry until it has sent the call
        needs_start = (Task.sent_by == SentBy.APP) | (SourceEntry.task_version == POSTPONED)
        must_wait = (Task.state == TaskState.COMPLETED) & needs_start & HAS_UNSTARTED_RUN
        query = query.where(_IS_EDITED | ~_IS_WRITTEN, ~must_wait)
    return [row._asdict() for row in session.execute(query.limit(limit))]


def are_all_visible(session: Session, source: str) -> bool:
    """Return whether a source has tasks, and the actor may see them all, in every shard."""
    actor = actors.current(session)
    query = select(Task.queue, Task.labels).join(SourceEntry, SourceEntry.task_id == Task.id)
    query = query.where(SourceEntry.source == source).distinct()
    # without the ORM, which hides tasks outside the key's restriction
    rows = list(chain(*shards.ask_each(session, lambda each: db.execute(each, query, {}).all())))
    return bool(rows) and all(actor is None or actor.can_see(row.queue, row.labels) for row in rows)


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
    """Delete the tasks of these entries and of earlier removed ones. Return the problems by key.

    A task with open runs is only disabled until they have ended, because a sent call does not depend on its entry.
    """
    finished = select(SourceEntry.key).join(Task, Task.id == SourceEntry.task_id)
    finished = finished.where(SourceEntry.source == source, IS_REMOVED, ~_HAS_OPEN_RUN).limit(bulk.MAX_BULK)
    keys = [*keys, *session.scalars(finished)]
    if not keys:
        return {}
    rows = session.execute(locked(source, keys)).all()
    # after the lock, because a beat may have fired a task until then
    busy = set(session.scalars(select(Task.id).where(Task.id.in_(task.id for _, task in rows), _HAS_OPEN_RUN)))
    problems = {}
    for entry, task in rows:
        if task.state == TaskState.DELETED:
            session.delete(entry)
            continue
        try:
            chains.require_unfollowed(session, [task.id])
        except errors.Conflict as exc:
            problems[entry.key] = f"it was deleted in the app, so its task is paused. {exc.message}"
            _keep_disabled(session, now, entry, task, digest="")
            continue
        if task.id in busy:
            _keep_disabled(session, now, entry, task, digest=_REMOVED)
        else:
            lifecycle.delete_all(session, now, [task])
            session.delete(entry)
    return problems


def _keep_disabled(session: Session, now: datetime, entry: SourceEntry, task: Task, *, digest: str) -> None:
    pausing.disable_all(session, now, [task], DisabledReason.APP)
    entry.task_version, entry.digest, entry.is_enabled = task.version, digest, False


def start_due(session: Session, now: datetime, source: str, due: Mapping[str, datetime]) -> None:
    """Start a run of each entry whose own `is_due` has agreed at the given time, by the app's clock."""
    for entry, task in session.execute(locked(source, due)).all() if due else ():
        # a request is repeated if its response was lost
        if task.last_run_at is not None and task.last_run_at >= due[entry.key]:
            continue
        runs = 0
        if task.state == TaskState.ACTIVE:
            run = transitions.record_manual(session, now, task, None, None, started_by=source)
            wakeup.send(session, task.bucket, run.id)
            runs = 1
        positions.note_fired(task, due[entry.key], runs=runs)


def pause_released(session: Session, now: datetime, source: str) -> bool:
    """Disable some tasks, because the app's own scheduler sends their calls again. Return whether more are left."""
    of_source = select(SourceEntry.task_id).where(SourceEntry.source == source)
    query = select(Task).where(Task.id.in_(of_source), models.is_in_use(Task), Task.disabled_reason.is_(None))
    tasks = session.scalars(query.order_by(Task.id).limit(bulk.MAX_BULK).with_for_update()).all()
    pausing.disable_all(session, now, tasks, DisabledReason.RELEASED)
    # afterwards, because a beat may have fired these tasks until they were locked
    return len(tasks) == bulk.MAX_BULK or unsent_runs.give_back(session, now, source)


def locked(source: str, keys: Collection[str]) -> Select[SourceEntry, Task]:
    """Return a query for entries with their tasks, which it locks in the order of their ids."""
    query = select(SourceEntry, Task).join(Task, Task.id == SourceEntry.task_id).where(*_among(source, keys))
    return query.order_by(Task.id).with_for_update(of=Task)


def _among(source: str, keys: Collection[str]) -> tuple[Any, ...]:
    return SourceEntry.source == source, SourceEntry.key.in_(list(keys))
