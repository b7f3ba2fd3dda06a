"""Fast execution of prebuilt statements, with many rows as parameters."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

import psycopg
from psycopg import sql
from psycopg.rows import RowFactory, dict_row, tuple_row
from psycopg.types.json import Jsonb
from sqlalchemy import ClauseElement, CursorResult, Executable, TableValuedAlias, bindparam, func, select
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import Session
from sqlalchemy.types import TypeEngine

from app.db import connections, engine, pooled_plans

MAX_KEPT_ROWS = 4
"""A cursor keeps its last parameters and rows in memory. So it is not reused after a statement with more rows."""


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


def lock_rows(session: Session, model: Any, *conditions: Any) -> int:
    """Lock rows in the order of their ids, and return their number. Call it before an UPDATE of several of them.

    The UPDATE would lock them in the order of its plan, and could deadlock with any other batch.
    """
    locked = select(model.id).where(*conditions).order_by(model.id).with_for_update(of=model, key_share=True)
    number: int = execute(session, select(func.count()).select_from(locked.subquery()), {}).scalar_one()
    return number


def poll(query: str, *, reads_tables: bool = False) -> dict[str, Any]:
    """Return the one row of a statement in the driver's syntax. May raise Unavailable.

    Use it for statements that an idle process repeats each second. A session takes twice the processor time.
    A statement that reads tables must find its rows by an index, see LOOKUP_OPTIONS.
    """
    engines = engine.thread_engines()
    pool = engines.lookups if reads_tables else engines.default
    with engine.driver_connection(pool) as connection:
        row: dict[str, Any]
        [row] = _fetch(connection, query, {}, dict_row, is_poll=reads_tables)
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
                values = zip((row[name] for name in rows[0]), is_json, strict=True)
                stream.write_row([Jsonb(value) if json and value is not None else value for value, json in values])
    except psycopg.IntegrityError as exc:
        raise IntegrityError(copy_statement.as_string(), None, exc) from exc
    except engine.DRIVER_ERRORS as exc:
        driver.invalidate(exc)
        raise engine.unavailable(exc) from exc


class DriverStatement:
    """A prebuilt statement that the driver executes without SQLAlchemy, by default in a separate transaction.

    It must find its rows by their keys, see LOOKUP_OPTIONS. Use it for statements that are executed for every
    run. SQLAlchemy takes several times as long: see docs/explanation/decisions/throughput.md.

    Set `is_poll` if an idle process repeats it, and its parameters contain no secret: see `pooled_plans`.
    """

    def __init__(self, statement: ClauseElement, *, is_poll: bool = False) -> None:
        self.statement = statement
        self.is_poll = is_poll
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
        text, constants = self._compiled
        if session is not None:
            return _fetch_in(session, text, {**constants, **parameters})
        with engine.driver_connection(engine.thread_engines().lookups) as connection:
            return _fetch(connection, text, {**constants, **parameters}, is_poll=self.is_poll)


def _fetch_in(session: Session, text: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Execute a statement on the connection of a session, and raise the errors that the session would raise."""
    session.flush()
    connection = session.connection()
    driver: Any = connection.connection.driver_connection
    try:
        return _fetch(driver, text, parameters)
    except psycopg.Error as exc:
        is_lost = driver.closed or engine.has_become_read_only(connection, exc)
        if is_lost:
            connection.invalidate(exc)
            connection.engine.dispose()  # the other connections lead to the same server
        raise DBAPIError.instance(text, None, exc, psycopg.Error, connection_invalidated=is_lost) from exc
    except BaseException as exc:  # the answer may be unread
        connection.invalidate(exc)
        raise


def _fetch(
    connection: psycopg.Connection[Any],
    text: str,
    parameters: Mapping[str, Any],
    row_factory: RowFactory[Any] = tuple_row,
    *,
    is_poll: bool = False,
) -> list[Any]:
    """Execute a statement with the cursor of its last execution, which has the adapters for its types already."""
    if is_poll and isinstance(connection, connections.Connection) and connection.local_settings:
        return pooled_plans.fetch(connection, text, parameters, row_factory)
    cursors = getattr(connection, "cursors", {})  # tools also use plain connections
    cursor = cursors.pop(text, None) or connection.cursor(row_factory=row_factory)
    cursor.execute(text, parameters, prepare=True, binary=True)
    rows = [] if cursor.rownumber is None else cursor.fetchall()
    if cursor.rowcount <= MAX_KEPT_ROWS:
        cursors[text] = cursor
    return rows
