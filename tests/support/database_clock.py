"""Replaces PostgreSQL's clock in all shards, by functions that come first in the search path."""

from datetime import datetime
from typing import Any

import psycopg

from app import db, shards

FUNCTIONS = ("now", "clock_timestamp", "statement_timestamp")

SEARCH_PATH = "SET search_path = public, test_clock, pg_catalog"


def replace(expression):
    """Let the clock be an SQL expression, in which `{now}` is the real time."""
    _alter(SEARCH_PATH, *_definitions(expression))


def freeze(connection: psycopg.Connection[Any], moment: datetime) -> None:
    """Stop the clock of a temporary database for all its later connections."""
    connection.execute(f'ALTER DATABASE "{connection.info.dbname}" {SEARCH_PATH}')
    for statement in _definitions(f"timestamptz '{moment.isoformat()}'"):
        connection.execute(statement)


def restore():
    _alter("RESET search_path", "DROP SCHEMA IF EXISTS test_clock CASCADE")


def _definitions(expression: str) -> list[str]:
    functions = [
        f"CREATE OR REPLACE FUNCTION test_clock.{name}() RETURNS timestamptz LANGUAGE sql STABLE"
        f" AS $$ SELECT {expression.format(now=f'pg_catalog.{name}()')} $$"
        for name in FUNCTIONS
    ]
    return ["CREATE SCHEMA IF NOT EXISTS test_clock", *functions]


def _alter(change, *statements):
    for shard in range(shards.count()):
        with shards.on(shard):
            engines = db.shard_engines()
        with engines.default.begin() as connection:
            connection.exec_driver_sql(f'ALTER DATABASE "{engines.default.url.database}" {change}')
            connection.exec_driver_sql("; ".join(statements))
        engines.dispose()  # only new connections get the search path
