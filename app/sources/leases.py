"""Lets one process at a time copy a source, and rejects the requests of earlier readings."""

from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, errors
from app.access import actors
from app.models import Source

LEASE_DURATION = timedelta(seconds=4)


def renew(session: Session, name: str, process: str, age: timedelta, *, is_leaving: bool) -> Source:
    """Give the lease to a process that has run for `age`, unless another one has it. May raise Forbidden."""
    now = db.now(session)
    values = {"scope": _scope(session), "holder": process, "lease_until": now, "version": 0, "compared_at": now}
    session.execute(insert(Source).values(name=name, **values).on_conflict_do_nothing())
    source = lock(session, name)
    now = db.now(session)  # after the wait for the lock
    if source.released_at is not None and now - age <= source.released_at:
        return source  # during a deploy, this process may outlive the start of the app's own scheduler
    if source.released_at is not None or (source.holder != process and source.lease_until <= now):
        source.holder, source.released_at = process, None
        source.version += 1
    if source.holder == process:
        source.lease_until = now if is_leaving else now + LEASE_DURATION
    return source


def advance(session: Session, name: str, process: str, version: int | None) -> Source:
    """Lock a source for its holder. Raise Conflict unless the request follows the last accepted one.

    Without `version`, the holder begins again, and none of its earlier requests is accepted afterwards.
    """
    source = lock(session, name)
    if source.holder != process or source.released_at is not None or version not in {None, source.version}:
        raise errors.Conflict("A newer reading of this schedule exists. Renew the lease, and read it again.")
    source.version += 1
    return source


def release(session: Session, now: datetime, name: str) -> None:
    """Reject all processes that run now, because the app's own scheduler has started."""
    lock(session, name).released_at = now


def note_reading(source: Source, now: datetime, reading: dict[str, Any]) -> None:
    """Record the outcome of the holder's latest reading."""
    source.error = reading["error"]
    if reading["error"] is None:
        source.compared_at = now - reading["age"]
    source.problem = reading["problem"]
    source.problem_since = (source.problem_since or now) if source.problem else None


def lock(session: Session, name: str) -> Source:
    """Lock a source. Raise NotFound, or Forbidden if a key with other restrictions has created it."""
    source = session.scalars(select(Source).where(Source.name == name).with_for_update()).one_or_none()
    if source is None:
        raise errors.NotFound("There is no such source.")
    scope = _scope(session)
    if scope and scope != source.scope:
        raise errors.Forbidden(
            f"A key with other restrictions follows {name}. Use that key, or another `punctual_owner` in the app."
        )
    return source


def _scope(session: Session) -> dict[str, Any]:
    actor = actors.current(session)
    if actor is None or not actor.is_restricted:
        return {}
    return {"labels": dict(actor.labels), "queues": None if actor.queues is None else sorted(actor.queues)}
