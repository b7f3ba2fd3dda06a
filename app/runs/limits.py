"""Limits: how many runs may execute at once, and how many may start per second, for all workers together.

This module stores them. `app.runs.admission` enforces them.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, func, select, text, update
from sqlalchemy.dialects.postgresql import insert as upsert
from sqlalchemy.orm import Session

from app import errors, shards
from app.access import audit_log
from app.db import run_conditions
from app.enums import Action, Wait
from app.messages import SYSTEM_PREFIX
from app.models import Limit, Run

RETRY_PREFIX = f"{SYSTEM_PREFIX}retry."
"""Start of the names of limits for runs that were retried together. The name of their broker queue follows."""

MAILED_OUTPUT = "mailed-output"
"""If a user creates this limit, the mails of `notify.runs` wait for it. Their system tasks do not name it, so it
applies whenever it exists, however old these tasks are."""


@dataclass(frozen=True, kw_only=True)
class Usage:
    """A limit and its runs."""

    name: str
    concurrency: int | None
    per_second: float | None
    paused_until: datetime | None
    running: int
    """Runs that occupy a place, including those that were sent but not started."""
    waiting: int
    waiting_since: datetime | None
    """When the run that has waited longest began to wait."""


def usage(session: Session) -> list[Usage]:
    """Return all limits by name, with the runs that the actor may see."""
    with shards.everywhere(session):
        limits = session.execute(_READ_SETTINGS).all()
    if not limits:
        return []
    counts = defaultdict(list)
    for rows in shards.ask_each(session, _count_runs):
        for row in rows:
            counts[row.limit].append(row)
    return [
        Usage(
            **limit._asdict(),
            running=sum(row.running for row in counts[limit.name]),
            waiting=sum(row.waiting for row in counts[limit.name]),
            waiting_since=min((row.since for row in counts[limit.name] if row.since), default=None),
        )
        for limit in limits
    ]


def _count_runs(session: Session) -> Sequence[Any]:
    is_waiting = run_conditions.waits_for(Wait.LIMIT)
    has_place = text("\"limit\" IS NOT NULL AND waits_for IS NULL AND finished_at IS NULL AND state <> 'retrying'")
    query = select(
        Run.limit,
        func.count().filter(Run.waits_for.is_(None)).label("running"),
        func.count().filter(is_waiting).label("waiting"),
        func.min(func.coalesce(Run.published_at, Run.fired_at)).filter(is_waiting).label("since"),
    ).group_by(Run.limit)
    # two queries, because each condition has its own index
    return [*session.execute(query.where(has_place)), *session.execute(query.where(is_waiting))]


def save(session: Session, now: datetime, name: str, fields: Mapping[str, Any]) -> bool:
    """Create or change a limit. Return whether it is new."""
    insert = upsert(Limit).values(name=name).on_conflict_do_nothing().returning(Limit.name)
    is_new = session.execute(insert).one_or_none() is not None
    limit = session.get_one(Limit, name, with_for_update=True)
    with audit_log.log_changes(session, now, Action.CREATE if is_new else Action.CHANGE, [limit]):
        limit.concurrency, limit.per_second = fields["concurrency"], fields["per_second"]
        limit.paused_until = None
    return is_new


def lock(session: Session, name: str) -> Limit | None:
    """Lock a limit, so that it stays as it is until `save`. Return None if it does not exist."""
    return session.get(Limit, name, with_for_update=True)


def remove(session: Session, now: datetime, name: str) -> None:
    """Delete a limit. Its waiting runs start as fast as workers execute them.

    Raise NotFound, or Forbidden for a limit of retried runs.
    """
    if name.startswith(RETRY_PREFIX):
        raise errors.Forbidden("This limit keeps retried runs from delaying others. It cannot be deleted.")
    limit = lock(session, name)
    if limit is None:
        raise errors.NotFound("There is no such limit.")
    audit_log.record(session, now, Action.DELETE, [limit], [(audit_log.snapshot(limit), None)])
    session.execute(delete(Limit).where(Limit.name == name))


def unknown_names(session: Session, names: set[str]) -> set[str]:
    """Return the names that no limit has."""
    return names.difference(session.scalars(select(Limit.name).where(Limit.name.in_(names)))) if names else names


def pause(session: Session, name: str, seconds: float) -> None:
    """Start no run of a limit for some time, because the receiver asked for a pause."""
    until = func.greatest(Limit.paused_until, func.statement_timestamp() + timedelta(seconds=seconds))
    session.execute(update(Limit).where(Limit.name == name).values(paused_until=until))


_READ_SETTINGS = text("""
    SELECT name, concurrency, per_second, nullif(greatest(paused_until, now()), now()) AS paused_until
    FROM limits ORDER BY name
""")
