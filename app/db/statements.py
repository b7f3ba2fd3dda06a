"""Fast execution of prebuilt statements, with many rows as parameters."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

import psycopg
from psycopg import sql
from psycopg.rows import dict_row
from psycopg.types.json import Jsonb
from sqlalchemy import CursorResult, Executable, Select, TableValuedAlias, TextClause, Update, bindparam, func
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session
from sqlalchemy.types import TypeEngine

from app.db import engine


def parameter_table(name: str, **columns: TypeEngine[Any]) -> TableValuedAlias:
    """Return a table to join with, such as `parameter_table("wanted", id=Uuid())`.

    Its rows are parameters of the statement, which `table_values` returns.
    """
    parameters = [bindparam(f"{name}_{column}", type_=ARRAY(kind)) for column, kind in columns.items()]
    return func.unnest(*parameters).table_valued(*columns).render_derived(name=name)


def table_values(name: str, **columns: Iterable[Any]) -> dict[str, list[Any]]:
    """Return the parameters for the table that `parameter_table` returns: one list per column."""
    return {f"{name}_{column}": list(values) for column, values in columns.items()}


def interval(duration: timedelta) -> str:
    """Return a duration as a literal for SQL text."""
    return f"interval '{duration.total_seconds()} s'"


def execute(session: Session, statement: Executable, parameters: Mapping[str, Any]) -> CursorResult[Any]:
    """Execute a prebuilt statement without the ORM, whose overhead exceeds the round trip."""
    session.flush()
    return session.connection().execute(statement, parameters)


def poll(query: str) -> dict[str, Any]:
    """Return the one row of a statement in the driver's syntax. May raise Unavailable.

    Use it for statements that an idle process repeats each second. A session takes twice the processor time.
    The statement must find its rows by an index, see LOOKUP_OPTIONS.
    """
    pool = engine.thread_engines().lookups
    with engine.driver_connection(pool) as connection, connection.cursor(row_factory=dict_row) as cursor:
        [row] = cursor.execute(query, {}, prepare=True)
    return row


def join_by_key(session: Session, *, reuses_plans: bool = False, in_index_order: bool = False) -> None:
    """Apply JOIN_BY_KEY for the rest of a transaction that is not one of `lookups`.

    Use `in_index_order` to read many rows in batches. With outdated statistics, PostgreSQL would sort all for each.
    """
    options = dict(engine.JOIN_BY_KEY)
    if in_index_order:
        options |= {"enable_sort": "off", "enable_bitmapscan": "off"}
    if reuses_plans:
        options["plan_cache_mode"] = "force_generic_plan"
    calls = ", ".join(f"set_config('{name}', '{value}', true)" for name, value in options.items())
    session.connection().exec_driver_sql(f"SELECT {calls}")


def copy_rows(session: Session, table: Any, rows: Sequence[Mapping[str, Any]]) -> None:
    """Insert rows with COPY, which takes a fifth of the time of an INSERT. All rows must have the same columns.

    Raise IntegrityError as an INSERT would, or Unavailable if the connection is lost.
    """
    columns = [table.columns[name] for name in rows[0]]
    is_json = [isinstance(column.type, JSONB) for column in columns]
    copy_statement = sql.SQL("COPY {} ({}) FROM STDIN").format(
        sql.Identifier(table.name), sql.SQL(", ").join(sql.Identifier(column.name) for column in columns)
    )
    session.flush()
    driver: Any = session.connection().connection
    try:
        with driver.cursor() as cursor, cursor.copy(copy_statement) as stream:
            for row in rows:
                values = zip(row.values(), is_json, strict=True)
                stream.write_row([Jsonb(value) if json and value is not None else value for value, json in values])
    except psycopg.IntegrityError as exc:
        raise IntegrityError(copy_statement.as_string(), None, exc) from exc
    except engine.DRIVER_ERRORS as exc:
        driver.invalidate(exc)
        raise engine.unavailable(exc) from exc


class DriverStatement:
    """A prebuilt statement that the driver executes in a separate transaction, without a session.

    It must find its rows by their keys, see LOOKUP_OPTIONS. Use it for statements that workers execute for every
    message. A session takes several times as long: see docs/explanation/decisions/throughput.md.
    """

    def __init__(self, statement: TextClause | Update | Select[Any, Any]) -> None:
        self.statement = statement
        self._cached: tuple[str, Mapping[str, Any]] | None = None

    # Not `cached_property`: in Python 3.11 it holds one lock for all statements. If a worker forked meanwhile, the new
    # process would wait for that lock forever.
    @property
    def _compiled(self) -> tuple[str, Mapping[str, Any]]:
        """Return the SQL text of the statement, and the values of its constants."""
        if self._cached is None:
            compiled = self.statement.compile(dialect=engine.engines().default.dialect)
            self._cached = str(compiled), compiled.params
        return self._cached

    def __call__(self, parameters: Mapping[str, Any], session: Session | None = None) -> list[tuple[Any, ...]]:
        """Execute it, in the transaction of `session` if one is given, and return its rows. May raise Unavailable."""
        if session is not None:
            return [tuple(row) for row in execute(session, self.statement, parameters)]
        text, constants = self._compiled
        with engine.driver_connection(engine.thread_engines().lookups) as connection:
            return connection.execute(text, {**constants, **parameters}, prepare=True, binary=True).fetchall()
