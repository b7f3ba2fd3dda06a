"""Finds the tasks whose runs may have a name or a target. An index on these columns would slow down every run."""

from uuid import UUID

from sqlalchemy import ColumnElement, SQLColumnExpression, select, true, union_all
from sqlalchemy.orm import Session

from app import db
from app.models import Task, TaskVersion
from app.queries.matching import letter_case, task_terms


def find(session: Session, q: str | None, target: str | None) -> list[UUID] | None:
    """Return the tasks of this shard that have or had a part of a name and a target. Return None if they are many."""
    known: dict[tuple[str | None, str | None], list[UUID] | None] = session.info.setdefault("run_tasks", {})
    if (q, target) not in known:
        known[q, target] = _look_up(session, q, target)
    return known[q, target]


def _look_up(session: Session, q: str | None, target: str | None) -> list[UUID] | None:
    candidates = task_terms.candidates(session, q=q, target=target)
    present = select(Task.id).where(candidates.include(), _matches(Task.name, Task.target, q, target))
    definition = TaskVersion.definition
    earlier = select(TaskVersion.task_id).where(
        TaskVersion.replacement.has_key("name") | TaskVersion.replacement.has_key("target"),
        _matches(definition["name"].astext, definition["target"].astext, q, target),
    )
    query = union_all(present, earlier).limit(task_terms.MAX_CANDIDATES + 1)
    ids = db.execute(session, query, {}).scalars().all()
    return list(set(ids)) if len(ids) <= task_terms.MAX_CANDIDATES else None


def _matches(
    name_column: SQLColumnExpression[str], target_column: SQLColumnExpression[str], q: str | None, target: str | None
) -> ColumnElement[bool]:
    condition: ColumnElement[bool] = true()
    if q:
        condition &= letter_case.contains(name_column, [q])
    if target:
        condition &= target_column == target
    return condition
