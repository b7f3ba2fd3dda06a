"""Keeps the plans of polls behind a pooler. With a year of partitions, planning would be most of an idle system's cost.

A poll is prepared in the server connection of its transaction, unless that has it already. Its name is a digest
of its text, so every client means the same by it.
"""

import hashlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import psycopg
from psycopg import sql
from psycopg.rows import RowFactory

from app.db import connections

_FIND = "SET LOCAL plan_cache_mode = force_generic_plan; SELECT FROM pg_prepared_statement() WHERE name = '{name}'"


def fetch(
    connection: connections.Connection, text: str, parameters: Mapping[str, Any], row_factory: RowFactory[Any]
) -> list[Any]:
    """Execute a poll on a connection in autocommit mode.

    EXECUTE takes only literals, which PostgreSQL may log. So the parameters must not contain a secret.
    """
    name, definition = _define(text, tuple(parameters))
    values = ", ".join(sql.quote(value, connection) for value in parameters.values())
    with connection.transaction():
        cursor = psycopg.Cursor(connection, row_factory=row_factory)
        cursor.execute(f"{connection.local_settings}; {_FIND.format(name=name)}")
        while cursor.nextset():
            pass
        if cursor.rowcount == 0:
            cursor.execute(definition)
        return cursor.execute(f"EXECUTE {name}({values})" if values else f"EXECUTE {name}", binary=True).fetchall()


@lru_cache(maxsize=32)
def _define(text: str, names: tuple[str, ...]) -> tuple[str, str]:
    """Return the name of a statement in the driver's syntax, and the command that prepares it."""
    numbered = text % {name: f"${number}" for number, name in enumerate(names, start=1)}
    name = f"punctual_{hashlib.sha256(numbered.encode()).hexdigest()[:32]}"
    return name, f"PREPARE {name} AS {numbered}"
