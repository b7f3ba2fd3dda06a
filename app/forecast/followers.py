"""The followers that are expected to run, each with the first task of its chain."""

from collections.abc import Collection
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ARRAY, Double, TableValuedAlias, Uuid, any_, func, literal, select
from sqlalchemy.dialects.postgresql import JSONB, TIMESTAMP
from sqlalchemy.orm import Session
from sqlalchemy.types import TypeEngine

from app.enums import RunState, TaskState
from app.models import JSON, Duration
from app.tasks.timing import chains


class _Link(NamedTuple):
    """A task, and the conditions of all followers up to it. A slot runs only if none is paused or skips it."""

    id: UUID
    first_id: UUID
    delay: float
    """The usual duration of the earlier tasks."""
    not_before: datetime | None
    ends_at: datetime | None
    skips: JSON


_TIME = TIMESTAMP(timezone=True)
_TYPES: tuple[TypeEngine[Any], ...] = (Uuid(), Uuid(), Double(), _TIME, _TIME, JSONB())


def read(session: Session, follower_ids: Collection[UUID]) -> TableValuedAlias:
    """Return a table with the fields of `_Link` for those of some followers that are expected to run.

    A recursive query would scan all followers for each step of a chain.
    """
    tasks = chains.find_earlier(session, follower_ids)
    is_upstream = Duration.task_id == any_(literal(list({task.predecessor_id for task in tasks.values()}), ARRAY(Uuid)))
    seconds = dict(session.execute(select(Duration.task_id, Duration.seconds).where(is_upstream)).all())
    links: dict[UUID, _Link] = {}
    for task in tasks.values():
        if task.predecessor_id is None:
            links[task.id] = _Link(task.id, task.id, 0.0, None, None, {})
        elif task.predecessor_id in links and _is_expected(task):
            links[task.id] = _follow(links[task.predecessor_id], task, seconds.get(task.predecessor_id, 0.0))
    rows = [links[task_id] for task_id in follower_ids if task_id in links]
    columns = [literal([row[index] for row in rows], ARRAY(kind)) for index, kind in enumerate(_TYPES)]
    return func.unnest(*columns).table_valued(*_Link._fields).render_derived(name="chain")


def _is_expected(follower: Any) -> bool:
    """Return whether a follower runs if all runs succeed, as a forecast assumes."""
    is_resuming = follower.state == TaskState.PAUSED and follower.resumes_at is not None
    return (follower.state == TaskState.ACTIVE or is_resuming) and follower.schedule["on"] != RunState.FAILED


def _follow(upstream: _Link, follower: Any, seconds: float) -> _Link:
    return _Link(
        id=follower.id,
        first_id=upstream.first_id,
        delay=upstream.delay + seconds,
        not_before=max(filter(None, (upstream.not_before, follower.resumes_at, follower.starts_at)), default=None),
        ends_at=min(filter(None, (upstream.ends_at, follower.ends_at)), default=None),
        skips=upstream.skips | (follower.skips or {}),
    )
