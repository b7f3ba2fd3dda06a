"""Loads millions of rows by SQL."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import psycopg

from app import settings

TARGET = "debug.echo"

INDEXES = """
    SELECT indexrelid::regclass::text, replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON '),
        pg_get_constraintdef(pg_constraint.oid)
    FROM pg_index LEFT JOIN pg_constraint ON conindid = indexrelid
    WHERE indrelid = %s::regclass
"""

ISO_SLOT = """replace(to_char(slot AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'), '.000', '')"""

REMINDER = {
    "id": "id",
    "name": "'reminder-' || n",
    "description": "''",
    "labels": "'{}'",
    "target": f"'{TARGET}'",
    "args": "'[]'",
    "kwargs": "'{}'",
    "queue": "'default'",
    "priority": "5",
    "schedule": f"jsonb_build_object('type', 'once', 'at', {ISO_SLOT})",
    "jitter": "'0 s'",
    "overlap": "'skip'",
    "catchup_policy": "'latest'",
    "max_attempts": "1",
    "backoff": "'5 s'",
    "backoff_max": "'10 min'",
    "backoff_jitter": "true",
    "timeout": "'5 min'",
    "default_timeout": "'5 min'",
    "state": "'active'",
    "next_run_at": "slot",
    "run_count": "0",
    "created_at": "now()",
    "updated_at": "now()",
    "version": "1",
    "synced_version": "1",
}
"""The columns of a one-time task with default settings, as SQL expressions of its `id`, number `n` and `slot`."""


@contextmanager
def loading(connection: psycopg.Connection[Any], table: str) -> Iterator[None]:
    """Disable the triggers of a table, and build its indexes after the block, which is several times faster."""
    indexes = connection.execute(INDEXES, [table]).fetchall()
    with connection.transaction():
        connection.execute("SET LOCAL maintenance_work_mem = '1GB'; SET LOCAL work_mem = '256MB'; SET LOCAL jit = off")
        connection.execute(f"ALTER TABLE {table} DISABLE TRIGGER USER")
        for name, _, constraint in indexes:
            connection.execute(f"ALTER TABLE {table} DROP CONSTRAINT {name}" if constraint else f"DROP INDEX {name}")
        yield
        for name, index, constraint in indexes:
            connection.execute(f"ALTER TABLE {table} ADD CONSTRAINT {name} {constraint}" if constraint else index)
        connection.execute(f"ALTER TABLE {table} ENABLE TRIGGER USER")
    connection.execute(f"VACUUM {table}")


def add_tasks(connection: psycopg.Connection[Any], count: int, slot: str, columns: Mapping[str, str]) -> None:
    """Add one-time tasks. `slot` is an SQL expression of their number `n`, and `columns` may use `n` and `slot`."""
    rows = f"""
        SELECT n, gen_random_uuid() AS id, date_trunc('milliseconds', {slot}) AS slot
        FROM generate_series(1, {count}) AS n
    """
    insert_tasks(connection, rows, columns)


def insert_tasks(connection: psycopg.Connection[Any], rows: str, columns: Mapping[str, str]) -> None:
    """Add a task for each row of a query with `id`, `n` and `slot`. `columns` replace those of REMINDER."""
    # not by `settings.load`, which also requires the addresses of Redis and the broker
    buckets = int(os.environ.get("PUNCTUAL_BUCKETS") or settings.Settings.model_fields["PUNCTUAL_BUCKETS"].default)
    bucket = f"('x' || right(id::text, 3))::bit(12)::int % {buckets}"
    values = {**REMINDER, "bucket": bucket, **columns}
    names = ", ".join(f'"{name}"' for name in values)
    connection.execute(f"INSERT INTO tasks ({names}) SELECT {', '.join(values.values())} FROM ({rows}) AS given")
