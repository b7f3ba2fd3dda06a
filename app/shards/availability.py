"""Which shards answer, and whether they are the ones that the settings name."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeVar

import psycopg
from sqlalchemy import text
from sqlalchemy.exc import TimeoutError as PoolTimeout

from app import clock, db, errors, settings
from app.db import engine, shards

Result = TypeVar("Result")

COOLDOWN = 2.0
"""Seconds for which a shard is left out after a failure. If it hangs, each try would delay the work for the others."""

CONTENTION = (PoolTimeout, psycopg.errors.DeadlockDetected, psycopg.errors.LockNotAvailable)

_failed_at: dict[int, float] = {}


class Summary(NamedTuple):
    """A shard and its live processes."""

    number: int
    is_available: bool = False
    beats: int = 0
    workers: int = 0


def has_just_failed(shard: int) -> bool:
    return shard in _failed_at and clock.monotonic() < _failed_at[shard] + COOLDOWN


def attempt(shard: int, step: Callable[[], Result]) -> Result:
    """Call `step` on a shard. Raise Unavailable, without a call if the shard has just failed."""
    if has_just_failed(shard):
        raise errors.Unavailable
    try:
        with shards.on(shard):
            return step()
    except errors.Unavailable as exc:
        if shards.count() > 1 and not _is_contention(exc):
            _failed_at[shard] = clock.monotonic()
        raise


def attempt_each(step: Callable[[int], Result]) -> dict[int, Result]:
    """Call `step` on each shard, and return the results of those that answer. Raise Unavailable if none does."""
    results = {}
    for shard in range(shards.count()):
        try:
            results[shard] = attempt(shard, partial(step, shard))
        except errors.Unavailable:
            if not results and shard == shards.count() - 1:
                raise
    return results


def _is_contention(error: errors.Unavailable) -> bool:
    """Return whether other work has blocked a step. A cooldown would then keep all threads from a working shard."""
    cause = error.__cause__
    return isinstance(getattr(cause, "orig", cause), CONTENTION)


@db.relayed
def find_unavailable() -> list[int]:
    """Return the shards that do not answer."""
    unavailable = []
    for shard in range(shards.count()):
        try:
            attempt(shard, db.ping)
        except errors.Unavailable:
            unavailable.append(shard)
    return unavailable


def summaries() -> list[Summary]:
    """Return a summary of each shard, or none if there is only one database."""
    if shards.count() == 1:
        return []
    found = [Summary(shard) for shard in range(shards.count())]
    for shard in range(shards.count()):
        with suppress(errors.Unavailable):
            found[shard] = attempt(shard, _summarize)
    return found


def _summarize() -> Summary:
    with db.statement() as session:
        beats, workers = session.execute(_COUNT_NODES).one()
    return Summary(shards.current(), is_available=True, beats=beats, workers=workers)


def exit_on_contradiction() -> None:
    """End a starting process with one line if its settings contradict a database that answers.

    A database that does not answer yet is checked with each new connection.
    """
    installations = set()
    for shard in range(shards.count()):
        if found := engine.find_membership(shard):
            if problem := shards.contradiction(found, shard, shards.count(), settings.load().PUNCTUAL_BUCKETS):
                sys.exit(f"punctual: {problem}")
            installations.add(found.installation)
        if len(installations) > 1:
            sys.exit(f"punctual: {shards.setting_of(shard)}: this shard belongs to another installation")


# 5 s is `nodes.MAX_SILENCE`
_COUNT_NODES = text("""
    SELECT count(*) FILTER (WHERE kind = 'beat'), count(*) FILTER (WHERE kind = 'worker')
    FROM nodes WHERE seen_at > statement_timestamp() - interval '5 s'
""")
