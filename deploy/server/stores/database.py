"""Single queries of the supervisor. It keeps no connection, because its forks would inherit it."""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
from pydantic import SecretStr
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.exc import ArgumentError, DBAPIError
from sqlalchemy.orm import Session

from app import errors
from app.db import connection_limits, connections, schema
from app.db.engine import CONNECT_ARGS
from app.settings import formats, variables
from deploy.server.folder import data_folder
from deploy.server.supervisor import StartError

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

LIMIT_CHECK_INTERVAL = 2.0
"""Seconds between two checks of the connection limit, because each takes a connection for a moment."""

# Providers install extensions into new databases, and some of those have tables.
HAS_TABLES = """
    SELECT EXISTS (
        SELECT FROM pg_class WHERE relkind IN ('r', 'p') AND relnamespace::regnamespace::text !~ '^(pg_|information_)'
            AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = pg_class.tableoid AND objid = oid AND deptype = 'e')
    )
"""


class LimitWatch:
    """Notices a reached connection limit while the supervisor waits for new processes."""

    def __init__(self, database_url: SecretStr, report: Callable[[str], None]) -> None:
        self.database_url = database_url
        self.report = report
        self.checked_at = self.accepted_at = time.monotonic()
        self.refusal: str | None = None

    def check(self) -> float:
        """Report the first refusal. Return the seconds for which all connections have been refused."""
        if time.monotonic() >= self.checked_at + LIMIT_CHECK_INTERVAL:
            refusal = self._find_refusal()
            self.checked_at = time.monotonic()
            if refusal is None:
                self.accepted_at = self.checked_at
            elif self.refusal is None:
                self.refusal = refusal
                self.report(f"waiting. {refusal} {connection_limits.REMEDY}")
        return self.checked_at - self.accepted_at

    def _find_refusal(self) -> str | None:
        try:
            connect(self.database_url).close()
        except psycopg.Error as exc:
            return connection_limits.describe_refusal(exc)
        return None


def connect(database_url: SecretStr, **options: str) -> psycopg.Connection[Any]:
    url = make_url(database_url.get_secret_value())
    return psycopg.connect(**{**url.get_dialect()().create_connect_args(url)[1], **CONNECT_OPTIONS, **options})


def query(database_url: SecretStr, text: str, *parameters: object) -> list[Any] | None:
    """Return the rows, or None if the database does not answer in time."""
    try:
        with connect(database_url) as connection:
            connection.execute(connections.local_statements(connection, SETTINGS))
            return connection.execute(text, parameters).fetchall()
    except psycopg.Error:
        return None


def refuse_foreign(env: Mapping[str, str], data: Path) -> None:
    """Raise StartError if only the common name DATABASE_URL gives a database that is probably a project's."""
    with suppress(ValueError, ArgumentError, psycopg.Error):  # the step that needs the database reports these
        if variables.read_variable("PUNCTUAL_DATABASE_URL", env) or not variables.read_variable("DATABASE_URL", env):
            return
        url = variables.read_setting("DATABASE_URL", env) or ""
        if not url.startswith(formats.DATABASE_SCHEMES):
            return
        with connect(SecretStr(url), connect_timeout="10") as connection:  # as long as a migration waits
            is_ours = schema.version_table(connection.execute)
            [(has_tables,)] = connection.execute(HAS_TABLES)
        if not is_ours and (has_tables or data_folder.has_own(data, data_folder.POSTGRESQL)):
            raise StartError(
                "DATABASE_URL names a database without Punctual's tables. Nothing was changed. If it is your"
                " project's, unset it for Punctual. If Punctual should use it, name it in PUNCTUAL_DATABASE_URL"
            )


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
