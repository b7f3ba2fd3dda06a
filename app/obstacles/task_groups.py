"""Finds the tasks in use by their queue, state and target, without reading any other task."""

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar
from uuid import UUID

from sqlalchemy import Select, TextClause, text
from sqlalchemy.orm import Session

from app import models
from app.models import Task
from app.models.base import IN_USE_STATES

FIRST_ID = UUID(int=0)
"""It precedes the id of each task."""

Query = TypeVar("Query", bound=Select[*tuple[Any, ...]])


class Group(NamedTuple):
    """The tasks that the same facts of the same workers decide about. System tasks belong to no group."""

    queue: str
    state: str
    target: str

    def restrict(self, query: Query, after: UUID) -> Query:
        """Let a query return the tasks of this group after an id, in the order of their ids."""
        query = query.where(models.is_in_use(Task), ~models.is_system(Task), Task.id > after)
        # With `=` for the target, PostgreSQL could get this order from the primary key, and read all tasks.
        query = query.where(Task.queue == self.queue, Task.state == self.state)
        return query.where(Task.target.between(self.target, self.target)).order_by(Task.target, Task.id)


def find(session: Session) -> list[Group]:
    """Return all groups that have a task."""
    return [Group._make(row) for row in session.execute(_GROUPS)]


def find_queues(session: Session) -> Sequence[str]:
    """Return the queues of all groups."""
    return session.scalars(_QUEUES).all()


def _distinct(columns: str) -> TextClause:
    """Return a query that jumps from one value to the next in `ix_tasks_groups`. DISTINCT would read all tasks."""
    in_index = f"state IN ({IN_USE_STATES}) AND NOT {models.SYSTEM_TARGET}"
    previous = ", ".join(f"found.{name}" for name in columns.split(", "))
    return text(f"""
        WITH RECURSIVE found AS (
            (SELECT {columns} FROM tasks WHERE {in_index} ORDER BY {columns} LIMIT 1)
            UNION ALL
            SELECT following.* FROM found, LATERAL (
                SELECT {columns} FROM tasks WHERE {in_index} AND ({columns}) > ({previous}) ORDER BY {columns} LIMIT 1
            ) AS following
        )
        SELECT * FROM found
    """)  # noqa: S608 - constants


_GROUPS = _distinct("queue, state, target")
_QUEUES = _distinct("queue")
