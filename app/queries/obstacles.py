"""The obstacles of active tasks, as far as the session's actor may see them.

`app.obstacles` finds and stores them. Only `no_worker` is derived here, because it is a fact about a queue.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import (
    ARRAY,
    ColumnElement,
    Select,
    Text,
    Uuid,
    cast,
    false,
    func,
    literal,
    literal_column,
    null,
    select,
    text,
    true,
    union,
    union_all,
)
from sqlalchemy.dialects.postgresql import aggregate_order_by
from sqlalchemy.orm import Session

from app import models, settings, shards
from app.access import actors
from app.enums import Health, ObstacleKind, TaskState
from app.models import Task, TaskObstacle
from app.monitoring import nodes
from app.monitoring.obstacle import Obstacle, no_worker
from app.queries.bounds import AtLeast
from app.queries.health import STATUS
from app.queries.matching import task_terms
from app.shards import layout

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
    found: dict[Obstacle, Cause] = {}
    for of_shard in shards.ask_each(session, _causes_in_shard):
        for cause in of_shard:
            merge(found, cause)
    return sorted(found.values(), key=lambda cause: (-cause.count, cause.obstacle.message))


def _causes_in_shard(session: Session) -> list[Cause]:
    stored = by_cause(OF_ACTIVE_TASKS.where(_is_visible(session)).limit(MAX_READ))
    tasks = _in_queues(session, func.array(_UNSERVED_QUEUES.scalar_subquery())).add_columns(
        Task.name,
        literal(str(ObstacleKind.NO_WORKER)).label("kind"),
        Task.queue.label("message"),  # until `no_worker` words it
        literal("").label("remedy"),
        cast(null(), TaskObstacle.since.type).label("since"),
    )
    of_tasks, of_queues = [], []
    for cause in map(read_cause, session.execute(union_all(stored, by_cause(tasks.limit(MAX_READ))))):
        if cause.obstacle.kind == ObstacleKind.NO_WORKER:
            of_queues.append(replace(cause, obstacle=no_worker(cause.obstacle.message)))
        else:
            of_tasks.append(cause)
    return _mark_cut(of_tasks) + _mark_cut(of_queues)


def _mark_cut(found: list[Cause]) -> list[Cause]:
    if sum(cause.count for cause in found) < MAX_READ:
        return found
    return [replace(cause, count=AtLeast(cause.count)) for cause in found]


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
    is_healthy = func.coalesce(literal_column(STATUS, Text) == Health.HEALTHY, false())

    def count(shard: Session) -> int:
        blocked = _first_blocked(shard, is_healthy, MAX_READ)
        return shard.execute(select(func.count()).select_from(blocked.subquery())).scalar_one()

    numbers = shards.ask_each(session, count)
    return AtLeast(sum(numbers)) if MAX_READ in numbers else sum(numbers)


def first_blocked(session: Session, condition: ColumnElement[bool], limit: int) -> list[UUID]:
    """Return up to `limit` tasks that cannot run and meet a condition. Repeated calls choose the same ones."""
    if shards.others():  # the condition may refer to other shards
        return list(
            session.scalars(select(Task.id).where(cannot_run(session), condition).order_by(Task.id).limit(limit))
        )
    return list(session.scalars(_first_blocked(session, condition, limit)))


def cannot_run(session: Session) -> ColumnElement[bool]:
    """Return the condition that a task is active and has an obstacle."""
    stored = select(TaskObstacle.task_id).where(_is_visible(session))
    stored_ids = func.array(stored.scalar_subquery())
    # a join would ask the other shards once for each row
    has_stored = Task.id == func.any(stored_ids) if shards.others() else Task.id.in_(stored)
    is_unserved: ColumnElement[bool] = false()
    unserved_ids: list[UUID] = []
    for condition, ids in shards.ask_each(session, _find_unserved):
        is_unserved |= condition
        unserved_ids += ids
    if not unserved_ids:
        return _IS_ACTIVE & has_stored
    if len(unserved_ids) <= task_terms.MAX_CANDIDATES:
        return _IS_ACTIVE & (Task.id == func.any(func.array_cat(stored_ids, literal(unserved_ids, ARRAY(Uuid())))))
    # with so many matches, a page fills soonest in the order of its list
    return _IS_ACTIVE & func.coalesce(is_unserved | has_stored, false())


def _find_unserved(session: Session) -> tuple[ColumnElement[bool], Sequence[UUID]]:
    """Return the condition for this shard's tasks without a worker, and the first of them."""
    queues = _unserved_queues(session)
    if not queues:
        return false(), []
    condition = Task.queue.in_(queues) & ~models.is_system(Task)
    if shards.others():  # each shard has its own workers
        buckets = layout.buckets_of(shards.current(), shards.count(), settings.load().PUNCTUAL_BUCKETS)
        condition &= Task.bucket.in_(buckets)
    return condition, session.scalars(
        _in_queues(session, literal(queues, ARRAY(Text))).limit(task_terms.MAX_CANDIDATES + 1)
    ).all()


def _first_blocked(session: Session, condition: ColumnElement[bool], limit: int) -> Select[UUID]:
    """Return a query for one shard. Each part has the order of its index, so that it stops at the limit."""
    stored = OF_ACTIVE_TASKS.with_only_columns(TaskObstacle.task_id).where(_is_visible(session), condition)
    stored = stored.distinct().order_by(TaskObstacle.task_id).limit(limit)
    queues = _unserved_queues(session)
    if not queues:
        return stored
    both = union(stored, _in_queues(session, literal(queues, ARRAY(Text))).where(condition).limit(limit)).subquery()
    return select(both.c.task_id).order_by(both.c.task_id).limit(limit)


def _unserved_queues(session: Session) -> Sequence[str]:
    return session.scalars(_UNSERVED_QUEUES).all()


def _in_queues(session: Session, queues: ColumnElement[Any]) -> Select[UUID]:
    """Return a query for the active tasks of an array of queues, in the order of `ix_tasks_groups`."""
    query = select(Task.id.label("task_id")).where(models.is_in_use(Task), ~models.is_system(Task))
    query = query.where(Task.queue == func.any(queues), _IS_ACTIVE, task_terms.candidates(session).include())
    return query.order_by(Task.queue, Task.state, Task.target, Task.id)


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
_UNSERVED_QUEUES = text(nodes.UNSERVED_QUEUES).columns(unserved=Text)

OF_ACTIVE_TASKS = select(TaskObstacle, Task.name).join(Task, Task.id == TaskObstacle.task_id).where(_IS_ACTIVE)
"""The stored obstacles of active tasks."""
