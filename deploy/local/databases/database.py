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
from app.db import connections
from app.db.engine import CONNECT_ARGS

CONNECT_OPTIONS: dict[str, Any] = {
    **CONNECT_ARGS,
    **connections.ENCODING,
    "application_name": None,
    "prepare_threshold": None,
}
"""The timeouts end a query if a joined machine loses its link.

Statements are not prepared, because PgBouncer shares sessions.
"""

SETTINGS = {"statement_timeout": "5s", "jit": "off"}


def query(database_url: SecretStr, text: str, *parameters: object) -> list[Any] | None:
    """Return the rows, or None if the database does not answer in time."""
    url = make_url(database_url.get_secret_value())
    options = {**url.get_dialect()().create_connect_args(url)[1], **CONNECT_OPTIONS}
    try:
        with psycopg.connect(**options) as connection:
            connection.execute(connections.local_statements(connection, SETTINGS))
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
            driver: Any = session.connection().connection.driver_connection
            session.connection().exec_driver_sql(connections.local_statements(driver, SETTINGS))
            yield session
    except DBAPIError as exc:
        raise errors.Unavailable(f"a query of PostgreSQL failed with {type(exc.orig).__name__}") from exc
