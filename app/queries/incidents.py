"""Queries for incidents: newest first, and by cause."""

from dataclasses import dataclass
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ColumnElement, Integer, Select, Text, bindparam, case, cast, exists, func, select, true
from sqlalchemy.dialects.postgresql import aggregate_order_by
from sqlalchemy.orm import Session, aliased

from app import shards
from app.enums import TASK_SUBJECTS, WITHOUT_TASK, Health, IncidentKind, Notified, TaskState
from app.models import Incident, Task
from app.queries import pagination
from app.queries.matching import task_terms
from app.queries.pagination import Order, Page

MAX_INCIDENTS_PER_GROUP = 10
"""Maximum number of incidents that `IncidentGroup` contains."""

NEWEST = Order(column=Incident.opened_at, ascending=False, parse=pagination.parse_time)


@dataclass(frozen=True, kw_only=True)
class IncidentGroup:
    """Incidents that have the same cause."""

    kind: IncidentKind
    cause: str | None
    """None if the cause is unknown. The group then has one incident."""
    tasks: int
    unnotified: int
    """Number of open incidents whose start was not notified."""
    since: datetime
    first_slot: datetime | None
    last_slot: datetime | None
    occurrences: int
    """Number of affected runs or slots."""
    incidents: list[Incident]
    """The first MAX_INCIDENTS_PER_GROUP incidents."""

    @property
    def is_open(self) -> bool:
        return self.incidents[0].closed_at is None


class AffectedTasks(NamedTuple):
    """Tasks with open incidents that have the same health."""

    health: Health
    is_system: bool
    """Whether they are problems of the system instead."""
    number: int


def incidents(
    session: Session,
    *,
    is_open: bool | None = None,
    task_id: UUID | None = None,
    cause: str | None = None,
    limit: int,
    after: str | None,
) -> Page[Incident]:
    """Return open, closed or all incidents, newest first."""
    query = select(Incident)
    if is_open is not None:
        query = query.where(Incident.closed_at.is_(None) if is_open else Incident.closed_at.is_not(None))
    if task_id:
        query = query.where(Incident.task_id == task_id)
    elif not is_open:
        query = query.where(task_terms.candidates(session).include(Incident.task_id))
    if cause:
        query = query.where(Incident.cause == cause)
    return pagination.page(session, query, NEWEST, Incident.id, limit, after)


def incident_groups(
    session: Session, limit: int, resolved_since: datetime | None = None
) -> tuple[list[IncidentGroup], int]:
    """Return incidents by cause, and the number of further groups. The newest failures are first, and paused tasks
    and the system's problems last.

    Return open incidents, or incidents resolved since the given time. The pause of a failing task is left out,
    because the group of its failure shows it.
    """
    query = _group_by_cause(is_open=resolved_since is None)
    rows = session.execute(query, {"limit": limit, "resolved_since": resolved_since}).all()
    shown = select(Incident).where(Incident.id.in_([id_ for row in rows for id_ in row.ids]))
    incidents_by_id = {incident.id: incident for incident in session.scalars(shown)} if rows else {}
    groups = [
        IncidentGroup(
            kind=IncidentKind(row.kind),
            cause=row.cause,
            tasks=row.tasks,
            unnotified=row.unnotified,
            since=row.since,
            first_slot=row.first_slot,
            last_slot=row.last_slot,
            occurrences=row.occurrences,
            incidents=[incidents_by_id[id_] for id_ in row.ids if id_ in incidents_by_id],
        )
        for row in rows
    ]
    return groups, rows[0].groups - len(rows) if rows else 0


def _task_is(state: TaskState) -> ColumnElement[bool]:
    """Return the condition that an incident's task has a state. `IN` would read all tasks in that state."""
    return exists().where(Task.id == Incident.task_id, Task.state == state).correlate(Incident)


_IS_CURRENT = case(
    (Incident.subject.in_(WITHOUT_TASK), Incident.due_resolution.is_(None)),
    else_=~_task_is(TaskState.DELETED) & ((Incident.kind != IncidentKind.PAUSED) | _task_is(TaskState.PAUSED)),
)
"""Whether an open incident still applies. It is closed a moment after its problem or pause has ended."""


@cache
def _group_by_cause(*, is_open: bool) -> Select[Any]:
    failure = aliased(Incident)
    is_failing = exists().where(
        failure.task_id == Incident.task_id, failure.kind == IncidentKind.FAILED, failure.closed_at.is_(None)
    )
    ids = func.array_agg(aggregate_order_by(Incident.id, Incident.opened_at, Incident.id))
    tasks = func.count(Incident.task_id.distinct())
    is_last = func.bool_and(_task_is(TaskState.PAUSED) | Incident.subject.in_(WITHOUT_TASK))
    is_unnotified = Incident.closed_at.is_(None) & (
        Incident.notify_pending | Incident.notified.is_distinct_from(Notified.OPENED)
    )
    since = func.min(Incident.opened_at)
    return (
        select(
            Incident.kind,
            Incident.cause,
            tasks.label("tasks"),
            func.count().filter(is_unnotified).label("unnotified"),
            since.label("since"),
            func.min(Incident.scheduled_for).label("first_slot"),
            func.max(Incident.last_slot).label("last_slot"),
            func.sum(Incident.occurrences).label("occurrences"),
            ids[1:MAX_INCIDENTS_PER_GROUP].label("ids"),
            func.count().over().label("groups"),
        )
        .where(Incident.closed_at.is_(None) if is_open else Incident.closed_at > bindparam("resolved_since"))
        .where(_IS_CURRENT if is_open else true())
        .where((Incident.kind != IncidentKind.PAUSED) | ~is_failing)
        .group_by(Incident.kind, Incident.cause, case((Incident.cause.is_(None), cast(Incident.id, Text))))
        .order_by(is_last, Incident.kind != IncidentKind.FAILED, func.max(Incident.opened_at).desc())
        .limit(bindparam("limit", type_=Integer()))
    )


def affected_tasks(session: Session) -> list[AffectedTasks]:
    """Return the number of tasks with open incidents."""
    rows = session.execute(_count_affected_tasks())
    return [AffectedTasks(Health(health), is_system, number) for health, is_system, number in rows]


@cache
def _count_affected_tasks() -> Select[str, bool, int]:
    """Return a query that reads only incidents and the index of inactive tasks, because every page needs it."""
    is_paused, is_completed = _task_is(TaskState.PAUSED), _task_is(TaskState.COMPLETED)
    is_failing = func.bool_or(Incident.kind == IncidentKind.FAILED)
    health = case(
        (is_paused, Health.PAUSED),
        (is_failing, Health.FAILING),
        (is_completed, Health.FINISHED),
        else_=Health.LATE,
    )
    is_system = func.bool_or(Incident.subject.not_in(TASK_SUBJECTS))
    tasks = select(health.label("health"), is_system.label("is_system"))
    columns = tasks.where(Incident.closed_at.is_(None), _IS_CURRENT).group_by(Incident.task_id).subquery().c
    groups = (columns.health, columns.is_system)
    return select(*groups, func.count()).group_by(*groups)


@shards.reads_everywhere
def shared_causes(session: Session, task_id: UUID) -> dict[str, int]:
    """Return the causes of a task's open incidents, and how many other tasks each of them affects."""
    is_open = Incident.closed_at.is_(None)
    own_causes = select(Incident.cause).where(is_open, Incident.task_id == task_id)
    others = select(Incident.cause, func.count(Incident.task_id.distinct())).where(
        is_open, Incident.cause.in_(own_causes)
    )
    rows = session.execute(others.where(Incident.task_id != task_id).group_by(Incident.cause))
    return {cause: number for cause, number in rows if cause}
