"""Keeps the names of tasks unique across shards. Within a shard, its unique index does that."""

import zlib
from collections.abc import Collection
from contextlib import ExitStack

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.db import shards
from app.shards import sessions

LOCKS = 64
"""The number of locks that all names share. With one for each name, bulk requests would fill PostgreSQL's table."""


def find_taken(session: Session, names: Collection[str]) -> set[str]:
    """Return those names that active or paused tasks of other shards have. Call it after writing them to this shard.

    This races with the same call in other shards. Each holds its locks until its commit, so the second finds the name.
    """
    if not names or not sessions.others():
        return set()
    first = sessions.coordinator(session)
    numbers = sorted({zlib.crc32(name.encode()) % LOCKS for name in names})
    first.execute(_LOCK, {"kind": db.Lock.NAMES.value, "numbers": numbers})
    taken: set[str] = set()
    # not through `everywhere`, whose snapshot may be older than the locks
    for shard in sessions.others():
        with shards.on(shard), ExitStack() as stack:
            other = first if shard == shards.FIRST else stack.enter_context(db.statement())
            taken.update(other.scalars(_FIND_NAMES, {"names": list(names)}))
    return taken


_LOCK = text("""
    SELECT pg_advisory_xact_lock(CAST(:kind AS integer), number) FROM unnest(CAST(:numbers AS integer[])) AS number
""")
_FIND_NAMES = text("SELECT name FROM tasks WHERE name = ANY (CAST(:names AS text[])) AND state IN ('active', 'paused')")
