"""Replaces PostgreSQL's clock in all shards, by functions that come first in the search path."""

from app import db, shards

FUNCTIONS = {"now": "STABLE", "statement_timestamp": "STABLE", "clock_timestamp": "VOLATILE"}
"""Each has the volatility of its original, because query plans depend on it."""

SEARCH_PATH = "SET search_path = public, test_clock, pg_catalog"

DEFAULT = "ALTER TABLE limits ALTER next_at SET DEFAULT {}.now()"
"""The only default that reads the clock. It ignores the search path, and the schema check would notice that."""


def replace(expression):
    """Let the clock be an SQL expression, in which `{now}` is the real time."""
    for engines in _each_shard():
        path = _execute(engines, "SHOW search_path", *_definitions(expression))
        if "test_clock" not in path:
            _alter(engines, SEARCH_PATH, DEFAULT.format("test_clock"))


def freeze(connection, moment):
    """Stop the clock of a temporary database for all its later connections."""
    connection.execute(f'ALTER DATABASE "{connection.info.dbname}" {SEARCH_PATH}')
    for statement in _definitions(f"timestamptz '{moment.isoformat()}'"):
        connection.execute(statement)


def restore():
    for engines in _each_shard():
        if "test_clock" in _execute(engines, "SHOW search_path"):
            _alter(engines, "RESET search_path", DEFAULT.format("pg_catalog"), "DROP SCHEMA test_clock CASCADE")


def _definitions(expression):
    functions = [
        f"CREATE OR REPLACE FUNCTION test_clock.{name}() RETURNS timestamptz LANGUAGE sql {volatility}"
        f" AS $$ SELECT {expression.format(now=f'pg_catalog.{name}()')} $$"
        for name, volatility in FUNCTIONS.items()
    ]
    return ["CREATE SCHEMA IF NOT EXISTS test_clock", *functions]


def _each_shard():
    for shard in range(shards.count()):
        with shards.on(shard):
            engines = db.shard_engines()
        yield engines


def _execute(engines, *statements):
    """Return the value of the first statement, if it has one."""
    with engines.autocommit.connect() as connection:
        result = connection.exec_driver_sql("; ".join(statements))
        return result.scalar() if result.returns_rows else None


def _alter(engines, change, *statements):
    _execute(engines, f'ALTER DATABASE "{engines.default.url.database}" {change}', *statements)
    engines.dispose()  # only new connections get the search path
