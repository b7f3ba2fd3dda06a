"""The queues that connected apps have announced for a pattern such as `shop.*@*`.

All processes must agree on which queues belong to other apps, or one would declare such a queue as its own. So each
reads the list again after CACHE_TIME, and tasks may use a new queue only after the longer SETTLING_TIME.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from datetime import timedelta

from sqlalchemy import func, select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import clock, db, errors, settings
from app.broker import queue_names
from app.db import shards
from app.models import AppQueue
from app.settings.model import AnnouncedQueues

CACHE_TIME = 1.0
SETTLING_TIME = timedelta(seconds=2)

NAME_PATTERN = re.compile(r"(?!amq\.|punctual)[A-Za-z0-9_.\-]{1,64}")

_cache: dict[int, tuple[float, AnnouncedQueues]] = {}


def store(session: Session, names: Collection[str], own_queues: Collection[str]) -> set[str]:
    """Record the queues that an app announces, except those of Punctual. Return the names that tasks use for them."""
    taken = {queue_names.own(name) for name in {"default", *own_queues}}
    free = {settings.app_queue(name) for name in names if NAME_PATTERN.fullmatch(name) and name not in taken}
    free.difference_update(own_queues)
    if free:
        now = func.clock_timestamp()
        # sorted, so that two workers cannot deadlock
        rows = [{"name": name, "created_at": now, "seen_at": now} for name in sorted(free)]
        session.execute(
            insert(AppQueue).values(rows).on_conflict_do_update(index_elements=["name"], set_={"seen_at": now})
        )
    return free


def load() -> AnnouncedQueues:
    """Return the queues of the current shard. While PostgreSQL is unavailable, the last list applies."""
    shard, now = shards.current(), clock.monotonic()
    read_at, queues = _cache.get(shard, (-CACHE_TIME, AnnouncedQueues()))
    if now - read_at >= CACHE_TIME:
        with suppress(errors.Unavailable):
            queues = _read(shard)
        _cache[shard] = now, queues
    return queues


@db.relayed
def _read(shard: int) -> AnnouncedQueues:
    query = select(AppQueue.name, AppQueue.created_at < func.clock_timestamp() - SETTLING_TIME).order_by(AppQueue.name)
    with shards.on(shard), db.statement() as session:
        rows = session.execute(query).all()
    return AnnouncedQueues(frozenset(name for name, _ in rows), tuple(name for name, is_settled in rows if is_settled))
