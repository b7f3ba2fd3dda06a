"""Finds the shard for a request that gives no id of a task. All functions may raise Unavailable."""

import random
from contextlib import suppress
from functools import partial
from uuid import UUID

from sqlalchemy import select, text
from sqlalchemy.orm import Session

from app import db, errors, queries
from app.access.idempotency import RETENTION, Request
from app.db import shards
from app.models import Incident, Run, Task
from app.shards import availability, layout, sessions


def of_new_tasks(key: str | None) -> int:
    """Return the shard for new tasks. A repetition with the same idempotency key finds its saved response there."""
    if key:
        return layout.of_text(key)
    # by buckets, because some shards have half as many as others
    candidates = [layout.of_bucket(bucket, shards.count()) for bucket in range(layout.modulus(shards.count()))]
    random.shuffle(candidates)
    for shard in candidates[:-1]:
        with suppress(errors.Unavailable):
            availability.attempt(shard, db.ping)
            return shard
    return candidates[-1]


def of_name(name: str, actor: object = None, request: Request | None = None) -> int:
    """Return the shard of the task with this name. Simultaneous requests that create it meet in the same shard."""
    if not sessions.others():
        return shards.FIRST
    with sessions.reading(actor) as session:
        # the first request may have renamed or deleted the task
        if request and (shard := _of_saved_response(session, request)) is not None:
            return shard
        task_id = queries.ids_by_name(session, [name]).get(name)
    return layout.of_task(task_id) if task_id else layout.of_text(name)


def of_id_or_name(key: str, request: Request | None = None) -> int:
    if not sessions.others():
        return shards.FIRST
    with suppress(ValueError):
        task_id = UUID(key)
        with sessions.transaction(layout.of_task(task_id)) as session:
            if session.scalar(select(Task.id).where(Task.id == task_id)):
                return layout.of_task(task_id)
    return of_name(key, request=request)


def of_row(kind: type[Run | Incident], row_id: UUID) -> int:
    """Return the shard of a run or incident, or the last one if none has it. Only its own shard must answer."""
    failure = None
    last = shards.count() - 1
    for shard in range(shards.count()):
        if shard == last and not failure:
            break  # no other shard can have it
        try:
            if task_id := availability.attempt(shard, partial(_find_task_id, kind, row_id)):
                return layout.of_task(task_id)
        except errors.Unavailable as exc:
            failure = exc
    if failure:
        raise failure
    return last


def _find_task_id(kind: type[Run | Incident], row_id: UUID) -> UUID | None:
    with db.statement() as session:
        return session.scalar(select(kind.task_id).where(kind.id == row_id))


def _of_saved_response(session: Session, request: Request) -> int | None:
    values = {"route": request.route, "key": request.key, "since": db.now(session) - RETENTION}
    shard: int | None = session.scalar(_FIND_SAVED, values)
    return shard


_FIND_SAVED = text("SELECT shard FROM saved_responses WHERE route = :route AND key = :key AND created_at > :since")
