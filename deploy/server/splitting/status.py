"""`punctual shards status`: the size and the processes of each shard, and its problems."""

import time
from collections.abc import Sequence

import psycopg

from app import db
from app.db import connections, schema, shards
from app.enums import ShardState
from app.monitoring import nodes
from app.shards import layout
from deploy.server.backups import members
from deploy.server.backups.members import Connection
from deploy.server.shards import references, replication
from deploy.server.shards.addresses import Addresses
from deploy.server.supervisor import StartError

HEADINGS = ("shard", "database", "state", "buckets", "tasks", "open runs", "beats", "workers", "size")

MAX_CLOCK_DIFFERENCE = 0.5
"""Seconds by which the clocks of two shards may differ, because a limit compares the times of all."""


def read(addresses: Addresses) -> tuple[list[Sequence[str]], list[str]]:
    """Return a row for each shard, and a sentence for each problem."""
    rows: list[Sequence[str]] = []
    problems: list[str] = []
    clocks = []
    for shard, url in enumerate(addresses.urls):
        values = ["unavailable"]
        try:
            with members.connection(shard, url) as connection:
                values = _read_shard(connection, shard, addresses, problems)
                clocks.append(_clock_range(connection))
        except StartError as exc:
            problems.append(str(exc))
        row = [str(shard), addresses.describe(shard), *values]
        rows.append(row + [""] * (len(HEADINGS) - len(row)))
    if clocks and max(low for low, _ in clocks) - min(high for _, high in clocks) > MAX_CLOCK_DIFFERENCE:
        problems.append(f"the clocks of the shards differ by over {MAX_CLOCK_DIFFERENCE} s. Synchronize them")
    if addresses.count > 1 and all(row[2] in {ShardState.READY, ShardState.CLEANING} for row in rows):
        problems += _check_links(addresses)
    return rows, problems


def _read_shard(connection: Connection, shard: int, addresses: Addresses, problems: list[str]) -> list[str]:
    place = shards.read_membership(connection)
    if problem := shards.contradiction(place, shard, addresses.count, addresses.buckets):
        problems.append(problem)
        return [ShardState.SPLITTING if place.state == ShardState.SPLITTING else "refused"]
    if problem := schema.problem(connection.execute):
        problems.append(f"shard {shard}: {problem}")
        return ["refused"]
    [(tasks, runs, beats, workers, size)] = connection.execute(_COUNT)
    for kind, count in (("beat", beats), ("worker", workers)):
        if not count:
            problems.append(f"shard {shard} has no {kind}. Start one with PUNCTUAL_SHARD={shard}")
    problems += [f"shard {shard}: {slot}" for slot in replication.find_unused_slots(connection.execute)]
    if place.state == ShardState.CLEANING:
        problems.append(f"shard {shard} has past runs of others. Repeat `punctual shards split`, unless it is running")
    buckets = len(layout.buckets_of(shard, addresses.count, addresses.buckets))
    return [place.state, *(f"{number:,}" for number in (buckets, tasks, runs, beats, workers)), size]


def _clock_range(connection: Connection) -> tuple[float, float]:
    """Return by how much the server's clock is ahead of this machine's, at least and at most."""
    asked_at = time.time()
    [(now,)] = connection.execute("SELECT clock_timestamp()")
    return now.timestamp() - time.time(), now.timestamp() - asked_at


def _check_links(addresses: Addresses) -> list[str]:
    try:
        with members.connect_all(addresses) as opened:
            for shard, connection in enumerate(opened):
                try:
                    connection.execute("TABLE punctual_everywhere.clock")
                except (psycopg.OperationalError, psycopg.ProgrammingError) as exc:
                    return [f"shard {shard} cannot read another one: {connections.reason(exc)}"]
            return [str(broken) for broken in references.find(opened[0].execute)]
    except StartError as exc:
        return [str(exc)]


_IS_PRESENT = f"seen_at > now() - {db.interval(nodes.MAX_SILENCE)}"
_COUNT = f"""
    SELECT
        (SELECT count(*) FROM tasks WHERE state IN ('active', 'paused') AND target NOT LIKE 'punctual.%'),
        (SELECT count(*) FROM runs WHERE finished_at IS NULL),
        (SELECT count(*) FROM nodes WHERE kind = 'beat' AND {_IS_PRESENT}),
        (SELECT count(*) FROM nodes WHERE kind = 'worker' AND {_IS_PRESENT}),
        pg_size_pretty(pg_database_size(current_database()))
"""  # noqa: S608 - constants
