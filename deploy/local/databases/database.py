"""Single queries of the supervisor. It keeps no connection, because its forks would inherit it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
from pydantic import SecretStr
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from app import errors
from app.db.engine import CONNECT_ARGS

CONNECT_OPTIONS: dict[str, Any] = {**CONNECT_ARGS, "application_name": None, "prepare_threshold": None}
"""The timeouts end a query if a joined machine loses its link.

Statements are not prepared, because PgBouncer shares sessions.
"""

_LIMIT_STATEMENTS = "SET LOCAL statement_timeout = '5s'; SET LOCAL jit = off"


def query(database_url: SecretStr, text: str, *parameters: object) -> list[Any] | None:
    """Return the rows, or None if the database does not answer in time."""
    url = make_url(database_url.get_secret_value())
    options = {**url.get_dialect()().create_connect_args(url)[1], **CONNECT_OPTIONS}
    try:
        with psycopg.connect(**options) as connection:
            connection.execute(_LIMIT_STATEMENTS)
            return connection.execute(text, parameters).fetchall()
    except psycopg.Error:
        return None


@contextmanager
def reading(database_url: SecretStr) -> Iterator[Session]:
    """Open a session that commits nothing. Raise Unavailable if the database does not answer in time."""
    # not `db.make_engine`, because the thread of its guard could hold a lock at the next fork
    engine = create_engine(database_url.get_secret_value(), poolclass=NullPool, connect_args=CONNECT_OPTIONS)
    try:
        with Session(engine) as session:
            session.connection().exec_driver_sql(_LIMIT_STATEMENTS)
            yield session
    except DBAPIError as exc:
        raise errors.Unavailable(f"a query of PostgreSQL failed with {type(exc.orig).__name__}") from exc
