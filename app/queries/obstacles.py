"""The stored obstacles of active tasks, as far as the session's actor may see them. `app.obstacles` finds them."""

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ColumnElement, Select, Text, false, func, literal_column, select, true
from sqlalchemy.dialects.postgresql import aggregate_order_by
from sqlalchemy.orm import Session

from app import shards
from app.access import actors
from app.enums import Health, TaskState
from app.models import Task, TaskObstacle
from app.monitoring.obstacle import Obstacle
from app.queries.bounds import AtLeast
from app.queries.health import STATUS

MAX_EXAMPLES = 3

MAX_READ = 12_500
"""Tasks that a summary reads in each shard, so that the overview still opens if a million have lost their workers.

It exceeds `task_counts.MAX_COUNTED`, so that no blocked task remains in a count of the healthy ones.
"""


class Example(NamedTuple):
    id: UUID
    name: str


@dataclass(frozen=True, kw_only=True)
class Cause:
    """An obstacle with the number of its tasks, and the first of them by name."""

    obstacle: Obstacle
    count: int
    examples: list[Example]
    since: datetime | None = None

    def __add__(self, other: "Cause") -> "Cause":
        examples = sorted(self.examples + other.examples, key=lambda each: each.name)[:MAX_EXAMPLES]
        since = min(filter(None, [self.since, other.since]), default=None)
        return Cause(obstacle=self.obstacle, count=self.count + other.count, examples=examples, since=since)


def causes(session: Session) -> list[Cause]:
    """Return the obstacles in all shards, those with the most tasks first. Beyond MAX_READ, counts are `AtLeast`."""
    query = by_cause(OF_ACTIVE_TASKS.where(_is_visible(session)).limit(MAX_READ))
    found: dict[Obstacle, Cause] = {}
    for rows in shards.ask_each(session, lambda each: each.execute(query).all()):
        is_cut = sum(row.number for row in rows) == MAX_READ
        for cause in map(read_cause, rows):
            merge(found, replace(cause, count=AtLeast(cause.count)) if is_cut else cause)
    return sorted(found.values(), key=lambda cause: (-cause.count, cause.obstacle.message))


def by_cause(chosen: Select[*tuple[Any, ...]], *further: str) -> Select[*tuple[Any, ...]]:
    """Group some rows of OF_ACTIVE_TASKS by their obstacle, and by further columns."""
    rows = chosen.subquery().c
    keys = [rows[name] for name in ("kind", "message", "remedy", *further)]
    return select(
        *keys,
        func.count().label("number"),
        func.min(rows.since).label("since"),
        func.array_agg(aggregate_order_by(rows.task_id, rows.name))[1:MAX_EXAMPLES].label("ids"),
        func.array_agg(aggregate_order_by(rows.name, rows.name))[1:MAX_EXAMPLES].label("names"),
    ).group_by(*keys)


def read_cause(row: Any) -> Cause:
    """Convert a row of `by_cause`."""
    obstacle = Obstacle(kind=row.kind, message=row.message, remedy=row.remedy)
    examples = list(map(Example, row.ids, row.names))
    return Cause(obstacle=obstacle, count=row.number, examples=examples, since=row.since)


def merge(found: dict[Obstacle, Cause], cause: Cause) -> None:
    """Add the tasks of a cause to those that were found before."""
    if cause.obstacle in found:
        cause += found[cause.obstacle]
    found[cause.obstacle] = cause


def count_blocked(session: Session) -> int:
    """Return the number of tasks that have an obstacle although their status is `healthy`, up to MAX_READ."""
    # with `coalesce`, PostgreSQL expects many matches and stops at the limit
    blocked = _blocked(session).where(func.coalesce(literal_column(STATUS, Text) == Health.HEALTHY, false()))
    # in the order of the index, so that DISTINCT need not read all rows first
    query = select(func.count()).select_from(blocked.order_by(TaskObstacle.task_id).limit(MAX_READ).subquery())
    numbers = shards.ask_each(session, lambda each: each.execute(query).scalar_one())
    return AtLeast(sum(numbers)) if MAX_READ in numbers else sum(numbers)


def first_blocked(session: Session, condition: ColumnElement[bool], limit: int) -> list[UUID]:
    """Return up to `limit` tasks that cannot run and meet a condition. Repeated calls choose the same ones."""
    if shards.others():  # the condition may refer to other shards
        query = select(Task.id).where(cannot_run(session), condition).order_by(Task.id)
    else:
        query = _blocked(session).where(condition).order_by(TaskObstacle.task_id)
    return list(session.scalars(query.limit(limit)))


def cannot_run(session: Session) -> ColumnElement[bool]:
    """Return the condition that a task is active and has an obstacle."""
    ids = select(TaskObstacle.task_id).where(_is_visible(session))
    if shards.others():  # a join would ask the other shards once for each row
        return _IS_ACTIVE & (Task.id == func.any(func.array(ids.scalar_subquery())))
    return _IS_ACTIVE & Task.id.in_(ids)


def _blocked(session: Session) -> Select[UUID]:
    query = select(TaskObstacle.task_id).join(Task, Task.id == TaskObstacle.task_id)
    return query.where(_IS_ACTIVE, _is_visible(session)).distinct()


def _is_visible(session: Session) -> ColumnElement[bool]:
    """Hide the state of predecessors that the actor may not see. The session itself hides other tasks."""
    actor = actors.current(session)
    if actor is None or not actor.is_restricted:
        return true()
    sees_predecessor = TaskObstacle.predecessor_labels.contains(dict(actor.labels))
    if actor.queues is not None:
        sees_predecessor &= TaskObstacle.predecessor_queue.in_(actor.queues)
    return TaskObstacle.predecessor_queue.is_(None) | sees_predecessor


_IS_ACTIVE = Task.state == TaskState.ACTIVE

OF_ACTIVE_TASKS = select(TaskObstacle, Task.name).join(Task, Task.id == TaskObstacle.task_id).where(_IS_ACTIVE)
