"""Change many tasks at once, chosen by filters. Each call handles a bounded number of tasks."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, Select, false, func, select
from sqlalchemy.orm import Session

from app import clock, db, models, queries
from app.enums import TaskState
from app.models import Task
from app.obstacles import inspection
from app.queries import previews
from app.tasks import lifecycle
from app.tasks.pauses import paused_slots, pausing, stops
from app.tasks.timing import chains
from app.tasks.warnings import consequences

Fields = Mapping[str, Any]

MAX_BULK = 1_000
"""Maximum number of tasks in one transaction. Beats skip these tasks until the transaction ends."""

TIME_LIMIT = 2.0
"""Seconds after which `resume` stops and reports that tasks are left."""

RESUME_STEP = 5
"""Number of followers with backlogs to resume before TIME_LIMIT is checked again."""


@dataclass(frozen=True, kw_only=True)
class BulkResult:
    """How many tasks were changed, and whether matching tasks are left."""

    tasks: int
    more: bool
    warnings: Sequence[str] = ()


@dataclass(frozen=True, kw_only=True)
class DryResult(BulkResult):
    """The tasks that a call would change. `total` includes those that further calls would change."""

    total: int
    items: Sequence[Fields]
    as_of: datetime | None = None


def create_dry(session: Session, now: datetime, items: Sequence[Fields]) -> DryResult:
    """Return the tasks that `lifecycle.create_many` would create, or raise its errors."""
    with db.rolled_back(session):
        created = lifecycle.create_many(session, now, items)
    named = [{"id": None, "name": task.name, "note": None} for task in created]
    return DryResult(tasks=len(named), more=False, total=len(named), items=named)


def pause(
    session: Session,
    now: datetime,
    filters: Fields,
    note: str | None,
    *,
    until: datetime | None = None,
    since: pausing.Since = "now",
    dry_run: bool = False,
) -> BulkResult:
    """Pause active tasks. Tasks that are already paused keep their notes and the ends of their pauses.

    Disabled tasks get the pause too, because their apps may enable them before it ends.
    A pause of all tasks with a note is a maintenance. When it ends, they resume from `since`. A task whose
    pause ends meanwhile joins it.
    """
    pausing.check_until(now, until)
    is_unpaused = (Task.state == TaskState.ACTIVE) | stops.IS_ONLY_DISABLED
    query = _matching(session, filters, TaskState.ACTIVE, is_unpaused)
    if dry_run:
        return _dry_result(session, now, query)
    is_of_all = not any(value for name, value in filters.items() if name not in {"state", "as_of"})
    if note and is_of_all:
        tasks, more = _lock_for_maintenance(session, query, note)
        pausing.pause_all(session, now, tasks, note, until, since)
    else:
        tasks, more = _lock(session, query)
        pausing.pause_all(session, now, tasks, note, until)
    return BulkResult(tasks=len(tasks), more=more)


def _lock_for_maintenance(session: Session, query: Select[Task], note: str) -> tuple[Sequence[Task], bool]:
    """Like `_lock`. Also let the tasks with a timed pause join the maintenance at its end."""
    is_timed = (Task.state == TaskState.PAUSED) & Task.resumes_at.is_not(None) & Task.note.is_distinct_from(note)
    timed = _matching(session, {}, TaskState.PAUSED, is_timed & Task.next_maintenance.is_distinct_from(note))
    timed_ids = session.scalars(timed.with_only_columns(Task.id)).all()
    if not timed_ids:
        return _lock(session, query)
    db.lock_rows(session, Task, queries.task_filter(ids=[*timed_ids, *_first_ids(session, query)]))
    tasks, more = _lock(session, query)
    for task in session.scalars(timed.with_for_update()):
        # a call that pauses no task must not replace the maintenance that has paused them all
        if tasks or task.next_maintenance is None:
            task.next_maintenance = note
    return tasks, more


def change_maintenance(
    session: Session, now: datetime, note: str, until: datetime | None, since: pausing.Since, *, dry_run: bool = False
) -> BulkResult:
    """Change when and how the tasks of a maintenance resume."""
    pausing.check_until(now, until)
    query = _matching(session, {"maintenance": note}, TaskState.PAUSED)
    differs = Task.resumes_at.is_distinct_from(until) | (Task.maintenance != since)
    if dry_run:
        return _dry_result(session, now, query.where(differs))
    tasks, more = _lock(session, query.where(differs))
    pausing.pause_all(session, now, tasks, note, until, since)
    return BulkResult(tasks=len(tasks), more=more)


def resume(
    session: Session, now: datetime, filters: Fields, since: pausing.Since | None, *, dry_run: bool = False
) -> BulkResult:
    """End pauses. Disabled tasks stay disabled."""
    query = _matching(session, filters, TaskState.PAUSED, stops.IS_PAUSED)
    if dry_run:
        return _dry_result(session, now, query)
    tasks, more = _lock(session, query)
    deadline = clock.monotonic() + TIME_LIMIT
    resumed, with_backlogs = [], []
    for task in tasks:
        if clock.monotonic() > deadline:  # counting the slots of a long pause takes long
            break
        catches_up = pausing.catches_up(task, since)
        if catches_up and paused_slots.may_have_backlog(task):
            with_backlogs.append(task)
            continue
        if not catches_up:
            paused_slots.prepare(session, now, task)
        resumed.append(task)
    pausing.resume_all(session, now, resumed, since)
    for first in range(0, len(with_backlogs), RESUME_STEP):
        if resumed and clock.monotonic() > deadline:
            break
        step = with_backlogs[first : first + RESUME_STEP]
        pausing.resume_all(session, now, step, since)
        resumed += step
    more = more or len(resumed) < len(tasks)
    return BulkResult(tasks=len(resumed), more=more, warnings=inspection.summarize(session, resumed))


def delete(session: Session, now: datetime, filters: Fields, *, dry_run: bool = False) -> BulkResult:
    """Delete tasks in any state. Raise Conflict if one of them has a follower that does not match the filters."""
    query = _matching(session, filters, None)
    matching = query.with_only_columns(Task.id).correlate(None)
    if dry_run:
        chains.require_unfollowed(session, matching, spared=matching)
        return _dry_result(session, now, query)
    task_ids = _first_ids(session, query)
    more = len(task_ids) > MAX_BULK
    if more:  # followers first, so that none is left without its predecessor between two calls
        chains.require_unfollowed(session, matching, spared=matching)
        task_ids = find_deletable(session, filters, MAX_BULK)
    tasks, _ = _lock(session, query.where(Task.id.in_(task_ids)))
    lifecycle.delete_all(session, now, tasks)
    chains.require_unfollowed(session, [task.id for task in tasks])
    return BulkResult(tasks=len(tasks), more=more, warnings=consequences.join(consequences.of_deletion(session, tasks)))


def find_deletable(session: Session, filters: Fields, limit: int) -> list[UUID]:
    """Return tasks that `delete` selects, each after all of its followers."""
    query = _matching(session, filters, None).with_only_columns(Task.id)
    unfollowed = find_unfollowed(session, filters, limit)
    if len(unfollowed) == limit:
        return unfollowed
    followed = session.scalars(query.where(chains.has_followers())).all()
    ordered = [*unfollowed, *chains.followers_first(session, followed)]
    return ordered[:limit]


def find_unfollowed(session: Session, filters: Fields, limit: int) -> list[UUID]:
    """Return tasks that `delete` selects, and that have no followers."""
    query = _matching(session, filters, None).with_only_columns(Task.id)
    unfollowed = query.where(~chains.has_followers()).limit(limit)
    return list(session.scalars(unfollowed))


def _matching(
    session: Session, filters: Fields, required_state: TaskState | None, in_state: ColumnElement[bool] | None = None
) -> Select[Task]:
    """Return a query for the tasks that match the filters and are in the required state, or meet `in_state`."""
    conditions = dict(filters)
    state = conditions.pop("state", required_state)
    was_previewed = previews.task_is_unchanged(
        conditions.pop("as_of", None), was_completed=state == TaskState.COMPLETED
    )
    if required_state and state != required_state:
        return select(Task).where(false())
    if state == TaskState.DELETED:
        return select(Task).where(false())
    if in_state is None:
        in_state = Task.state == state if state else Task.state != TaskState.DELETED
    matches = queries.task_filter(**conditions)
    candidates = queries.candidates(session, **conditions)
    return select(Task).where(in_state, ~models.is_system(Task), matches, was_previewed, candidates.include())


def _lock(session: Session, query: Select[Task]) -> tuple[Sequence[Task], bool]:
    """Lock the first tasks of a query. Return them, and whether there are more.

    They are locked in the order of their ids, so that two calls cannot deadlock.
    """
    first_tasks = query.order_by(Task.id).limit(MAX_BULK + 1)
    tasks = session.scalars(first_tasks.with_for_update()).all()
    return tasks[:MAX_BULK], len(tasks) > MAX_BULK


def _first_ids(session: Session, query: Select[Task]) -> Sequence[UUID]:
    """Return the tasks that `_lock` would lock."""
    return session.scalars(query.with_only_columns(Task.id).order_by(Task.id).limit(MAX_BULK + 1)).all()


def _dry_result(session: Session, now: datetime, query: Select[Task]) -> DryResult:
    """Name the tasks that `_lock` would return. It takes no locks, because beats skip locked tasks."""
    named = query.with_only_columns(Task.id, Task.name, Task.note, func.count().over().label("total"))
    rows = session.execute(named.order_by(Task.id).limit(MAX_BULK)).all()
    if not rows:
        return DryResult(tasks=0, more=False, total=0, items=[], as_of=now)
    by_name = sorted(rows, key=lambda row: row.name)
    items = [{"id": row.id, "name": row.name, "note": row.note} for row in by_name]
    total = rows[0].total
    return DryResult(tasks=len(rows), more=total > len(rows), total=total, items=items, as_of=now)
