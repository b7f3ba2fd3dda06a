"""Queries for tasks and their targets."""

import contextlib
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from sqlalchemy import (
    ARRAY,
    ColumnElement,
    Text,
    Uuid,
    any_,
    bindparam,
    case,
    false,
    func,
    literal,
    literal_column,
    select,
    true,
)
from sqlalchemy.dialects.postgresql import distinct_on
from sqlalchemy.orm import Session, aliased

from app import db, errors, models, settings
from app.enums import Health, IncidentKind, TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Incident, Target, Task
from app.monitoring.nodes import TARGET_TTL
from app.queries import obstacles, pagination
from app.queries.health import HEALTH_TABLE, STATUS, TaskHealth, from_row
from app.queries.matching import letter_case, task_search, task_terms
from app.queries.pagination import Order, Page
from punctual.execution import project_targets, signatures

MAX_SORTED = 1_000
"""Maximum number of incidents whose tasks are sorted by urgency."""

ORDERS = {
    "newest": Order(column=Task.created_at, ascending=False, parse=pagination.parse_time),
    "next": Order(column=Task.next_run_at, ascending=True, parse=pagination.parse_time),
    "name": Order(column=Task.name, ascending=True, parse=str),
}

HEALTH: ColumnElement[str] = literal_column(STATUS, Text)

USUAL_STATE = {
    Health.HEALTHY: TaskState.ACTIVE,
    Health.PAUSED: TaskState.PAUSED,
    Health.FINISHED: TaskState.COMPLETED,
}
"""The state of tasks with each health that needs no open incident."""

_WITH_INCIDENTS = func.array(select(Incident.task_id).where(Incident.closed_at.is_(None)).scalar_subquery())

HAS_INCIDENT = Task.id == func.any(_WITH_INCIDENTS)
"""It uses an array of ids, because with `IN` PostgreSQL may compute the health of all tasks first."""

_AVAILABLE = Target.last_seen_at > func.now() - TARGET_TTL
_PATTERN = func.regexp_replace(Task.target, rf"({project_targets.START})[^_.][^.]*$", r"\1*")
_OF_TASK = select(func.bool_or(_AVAILABLE)).where(Target.name.in_([Task.target, _PATTERN]))
_DETAIL = (
    select(Task, _OF_TASK.label("is_available"), HEALTH_TABLE)
    .join_from(Task, HEALTH_TABLE, true())
    .where(Task.id == bindparam("task_id"), Task.state != TaskState.DELETED)
)


@dataclass(frozen=True, kw_only=True)
class ListedTask:
    """A task with its health. `health` is None if the task is deleted."""

    task: Task
    health: TaskHealth | None


@dataclass(frozen=True, kw_only=True)
class TaskDetail(ListedTask):
    """A task with its health, and whether a live worker offers its target."""

    target_available: bool | None
    """None for system tasks and targets of apps that are not connected, because workers do not announce these."""


@dataclass(frozen=True, kw_only=True)
class TargetDetail:
    """A target, and whether a live worker offers it."""

    target: Target
    available: bool


def task(session: Session, task_id: UUID) -> Task:
    """Return a task that is not deleted. May raise NotFound."""
    task_ = session.scalars(select(Task).where(Task.id == task_id, Task.state != TaskState.DELETED)).one_or_none()
    if task_ is None:
        raise errors.NotFound("There is no such task.")
    return task_


def find_task(session: Session, task_id: UUID) -> Task:
    """Return a task even if it is deleted, because its runs can still be read. May raise NotFound."""
    task_ = session.get(Task, task_id)
    if task_ is None:
        raise errors.NotFound("There is no such task.")
    return task_


def id_by_key(session: Session, key: str) -> UUID:
    """Return the id of the task with this id or name. May raise NotFound."""
    with contextlib.suppress(ValueError, errors.NotFound):
        return task(session, UUID(key)).id
    return id_by_name(session, key)


def id_by_name(session: Session, name: str) -> UUID:
    """Return the id of the task with this name, see `ids_by_name`. May raise NotFound."""
    ids = ids_by_name(session, [name])
    if not ids:
        raise errors.NotFound("There is no such task.")
    return ids[name]


def ids_by_name(session: Session, names: Collection[str]) -> dict[str, UUID]:
    """Return the ids of the tasks with these names.

    A name refers to the active or paused task, or else to the newest completed one.
    """
    is_in_use = models.is_in_use(Task)
    query = select(Task.name, Task.id).where(Task.name.in_(names), is_in_use | models.is_completed(Task))
    newest = query.ext(distinct_on(Task.name)).order_by(Task.name, is_in_use.desc(), Task.created_at.desc())
    return dict(session.execute(newest).all())


def task_detail(session: Session, task_id: UUID) -> TaskDetail:
    """Return a task that is not deleted. May raise NotFound."""
    row = session.execute(_DETAIL, {"task_id": task_id, "task_ids": [task_id]}).one_or_none()
    if row is None:
        raise errors.NotFound("There is no such task.")
    task_, is_available = row.Task, row.is_available
    is_unannounced = is_available is None and settings.load().external_queue(task_.target) is not None
    return TaskDetail(
        task=task_,
        health=from_row(session, row),
        target_available=None if is_unannounced or task_.target.startswith(SYSTEM_PREFIX) else bool(is_available),
    )


def tasks(  # noqa: PLR0913 - one for each option
    session: Session,
    *,
    state: TaskState | None = None,
    health: Health | None = None,
    cannot_run: bool | None = None,
    hide_finished: bool = False,
    hidden: Collection[UUID] = (),
    name_starts: Collection[str] = (),
    order: str = "newest",
    limit: int,
    after: str | None,
    **filters: Any,
) -> Page[Task]:
    """Return tasks in one of ORDERS, with the filters of `task_filter`.

    Deleted tasks are included only if `state` is `deleted`.
    """
    query = select(Task).where(Task.state == state if state else Task.state != TaskState.DELETED)
    candidates = task_terms.candidates(session, **filters)
    query = query.where(task_filter(**filters), candidates.include())
    if hidden:
        query = query.where(Task.id.not_in(hidden))
    if name_starts:
        query = query.where(_starts_with(name_starts, has_few_candidates=candidates.are_few))
    if health:
        query = query.where(_frequent(literal(str(health)) == HEALTH))
        query = query.where(Task.state == USUAL_STATE[health] if health in USUAL_STATE else HAS_INCIDENT)
    if state == TaskState.PAUSED or health == Health.PAUSED:
        query = query.where(_among_paused(session))
    if cannot_run is not None:
        is_blocked = obstacles.cannot_run(session)
        query = query.where(is_blocked if cannot_run else ~is_blocked)
    if order == "next":
        query = query.where(Task.next_run_at.is_not(None))
        query = query if state else query.where(Task.state == TaskState.ACTIVE)
    if hide_finished:
        if not candidates.are_few and filters.get("ids") is None:
            # finished tasks may be nearly all, so the page comes from the index of tasks in use, and from incidents
            in_use = pagination.following(query.where(models.is_in_use(Task)), ORDERS[order], Task.id, after)
            first_ids = in_use.with_only_columns(Task.id).limit(limit + 1).correlate(None).scalar_subquery()
            query = query.where(Task.id == func.any(func.array_cat(func.array(first_ids), _WITH_INCIDENTS)))
        query = query.where(HEALTH != Health.FINISHED)
    return pagination.page(session, query, ORDERS[order], Task.id, limit, after)


def _starts_with(starts: Collection[str], *, has_few_candidates: bool) -> ColumnElement[bool]:
    """Return the condition that the name of a task starts with one of these texts."""
    length = min(map(len, starts))
    heads = literal(list({start[:length] for start in starts}), ARRAY(Text))
    # PostgreSQL hashes the heads, so most names need one comparison instead of one for each text
    has_head = func.left(Task.name, length) == any_(heads)
    has_start = has_head & Task.name.bool_op("^@")(any_(literal(list(starts), ARRAY(Text))))
    if has_few_candidates:
        return _frequent(has_start)
    # the index of names has no range for a prefix in most locales, but it is much smaller than the table
    names = select(Task.name).where(Task.state != TaskState.DELETED, has_start).correlate(None)
    return Task.name == func.any(func.array(names.scalar_subquery()))


def _among_paused(session: Session) -> ColumnElement[bool]:
    """Return a condition that all paused tasks meet, and that lets PostgreSQL look them up if they are few.

    After a maintenance, the statistics still promise many, so it would read all tasks in the order of the list.
    """
    paused = select(Task.id).where(Task.state == TaskState.PAUSED).order_by(Task.created_at).correlate(None)
    if db.execute(session, paused.offset(task_terms.MAX_CANDIDATES).limit(1), {}).first():
        return true()
    return Task.id == func.any(func.array(paused.scalar_subquery()))


def tasks_with_problems(session: Session, limit: int, blocked: Collection[UUID] = (), **filters: Any) -> list[Task]:
    """Return failing tasks, the `blocked` ones, then paused and late ones with open incidents, by `task_filter`.

    If there are more than MAX_SORTED incidents, failures and the latest ones are preferred.
    """
    incidents = select(Incident.task_id).where(Incident.closed_at.is_(None))
    incidents = incidents.order_by(Incident.kind != IncidentKind.FAILED, Incident.opened_at.desc()).limit(MAX_SORTED)
    # an array of ids, as in HAS_INCIDENT
    blocked_ids = literal(list(blocked), ARRAY(Uuid()))
    has_problem = Task.id == func.any(func.array_cat(func.array(incidents.scalar_subquery()), blocked_ids))
    of_health = case({Health.FAILING: 1, Health.PAUSED: 3, Health.LATE: 4}, value=HEALTH)
    urgency = func.least(of_health, case((Task.id == func.any(blocked_ids), 2)))
    query = select(Task).where(Task.state != TaskState.DELETED, task_filter(**filters), has_problem)
    query = query.where(urgency.is_not(None)).order_by(urgency, Task.name, Task.id)
    return list(session.scalars(query.limit(limit)))


def search(session: Session, limit: int, **filters: Any) -> list[UUID] | None:
    """Return the tasks with the filters of `task_filter`, or None if there may be more than `limit`.

    Searching may read all tasks, so queries that follow can use the result instead of searching again.
    """
    candidates = task_terms.candidates(session, **filters)
    if (candidates.number or 0) > limit:
        return None
    ids = session.scalars(select(Task.id).where(task_filter(**filters), candidates.include()).limit(limit + 1)).all()
    return list(ids) if len(ids) <= limit else None


def task_filter(  # noqa: PLR0913 - one for each filter
    *,
    q: str | None = None,
    search: str | None = None,
    due_with: str | None = None,
    cause: str | None = None,
    ids: Collection[UUID] | None = None,
    target: str | None = None,
    queue: str | None = None,
    label: Collection[tuple[str, str]] = (),
    note: str | None = None,
    maintenance: str | None = None,
) -> ColumnElement[bool]:
    """Return the SQL condition for these filters. System tasks are excluded unless `target` is given.

    `due_with` is the name of a task with the same schedule, and `cause` that of an open incident. A task must have
    every key and value in `label`. `maintenance` is the note of a maintenance.
    """
    condition: ColumnElement[bool] = true() if target else ~models.is_system(Task)
    if q:
        condition &= _frequent(letter_case.contains(Task.name + "\n" + Task.description, [q]))
    if search:
        condition &= _frequent(task_search.matches(search))
    if due_with:
        other = aliased(Task)
        schedule = select(other.schedule.op("-")(literal("anchor", Text)).op("-")(literal("starts", Text)))
        condition &= Task.schedule.op("@>")(
            schedule.where(other.name == due_with, models.is_in_use(other)).scalar_subquery()
        )
    if cause:
        condition &= Task.id.in_(select(Incident.task_id).where(Incident.cause == cause, Incident.closed_at.is_(None)))
    if ids is not None:
        condition &= Task.id.in_(select(func.unnest(literal(ids, ARRAY(Uuid())))))
    for column, wanted in ((Task.target, target), (Task.queue, queue), (Task.note, note)):
        if wanted:
            condition &= column == wanted
    for key, value in label:  # not as one object, which would keep only the last value of a repeated key
        condition &= _frequent(Task.labels.contains({key: value}))
    if maintenance:
        condition &= (Task.note == maintenance) & Task.maintenance.is_not(None)
    return condition


def _frequent(condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Make PostgreSQL expect half of the rows to match, so that it stops at a full page instead of sorting them all."""
    return func.coalesce(condition, false())


def has_tasks(session: Session) -> bool:
    """Return whether there is a task, even a deleted one, that is not a system task."""
    return bool(session.scalar(select(select(Task.id).where(~models.is_system(Task)).exists())))


def targets(session: Session) -> list[TargetDetail]:
    """Return all targets that workers have offered, by name."""
    rows = session.execute(select(Target, _AVAILABLE).order_by(Target.name))
    return [TargetDetail(target=_unwrapped(target), available=available) for target, available in rows]


def _unwrapped(target: Target) -> Target:
    """Return an unsaved copy with the parameters behind the target's decorators, if it has any."""
    wrapped = signatures.find_wrapped(target.parameters)
    if wrapped is None:
        return target
    values = {column.name: getattr(target, column.name) for column in Target.__table__.columns}
    parameters = wrapped["parameters"]
    if not wrapped["is_certain"]:  # a decorator may supply any of them
        parameters = [each | {"default": each["default"] or "..."} for each in parameters]
    return Target(**values | {"parameters": parameters})
