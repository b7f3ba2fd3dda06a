"""Which database a thread uses if there are several, and whether a database fits the settings.

A beat or worker uses the shard in PUNCTUAL_SHARD. `on` chooses another one. Everything else is in `app.shards`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple
from uuid import UUID

import psycopg

from app import settings
from app.enums import ShardState

FIRST = 0
"""The shard in DATABASE_URL. It also holds the keys, and decides about limits and calendars."""

_chosen: ContextVar[int | None] = ContextVar("shard", default=None)


class Membership(NamedTuple):
    """The place that a database has recorded for itself."""

    installation: UUID | None = None
    number: int = FIRST
    shards: int = 1
    buckets: int | None = None
    state: str = ShardState.READY
    copied_from: str | None = None


def count() -> int:
    return 1 + len(settings.load().PUNCTUAL_SHARD_URLS)


def current() -> int:
    chosen = _chosen.get()
    return settings.load().PUNCTUAL_SHARD if chosen is None else chosen


@contextmanager
def on(shard: int) -> Iterator[None]:
    """Let new transactions and the names of queues refer to this shard."""
    token = _chosen.set(shard)
    try:
        yield
    finally:
        _chosen.reset(token)


def setting_of(shard: int) -> str:
    """Return the setting with the URL of a shard."""
    return "DATABASE_URL" if shard == FIRST else f"URL {shard} of PUNCTUAL_SHARD_URLS"


def read_membership(connection: psycopg.Connection[Any]) -> Membership:
    """Return the place of a database. The connection must be in autocommit mode."""
    try:
        row = connection.execute(_READ_MEMBERSHIP).fetchone()
    except (psycopg.errors.UndefinedTable, psycopg.errors.InsufficientPrivilege):
        row = None  # during an upgrade of a single database, the table and its permissions may come later
    return Membership(*row) if row else Membership()


def contradiction(found: Membership, shard: int, shards: int, buckets: int | None = None) -> str | None:
    """Return why a database cannot be this one of so many shards, or None."""
    setting = setting_of(shard)
    if found.state == ShardState.SPLITTING:
        return f"{setting}: a split or restore of this database has not finished. Run `punctual shards split`"
    if found.shards == 1 and shards > 1:
        return f"{setting}: this database is no shard. Run `punctual shards split`, or remove PUNCTUAL_SHARD_URLS"
    if found.number != shard:
        return f"{setting}: this database is shard {found.number}, not {shard}. Correct the order of the URLs"
    if found.shards != shards:
        advice = "Run `punctual shards split` first" if found.shards < shards else "List all after the first one"
        return f"PUNCTUAL_SHARD_URLS: there are {found.shards} shards, not {shards}. {advice}"
    if buckets and found.buckets not in {None, buckets}:
        return f"PUNCTUAL_BUCKETS: must be {found.buckets}, because the tasks are divided among the shards by it"
    return None


# A restored shard has no views at first. Without them, its lists and limits would silently ignore the other shards.
_READ_MEMBERSHIP = """
    SELECT installation, number, shards, buckets,
        CASE WHEN to_regnamespace('punctual_everywhere') IS NULL THEN 'splitting' ELSE state END, copied_from
    FROM public.shard_membership
"""
