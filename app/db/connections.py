"""Open connections to PostgreSQL with Punctual's settings, directly or through a pooler such as PgBouncer.

A pooler rejects settings in the startup message, and may give each transaction another server connection. So behind
one, each transaction repeats the settings, and no setting or lock outlives it.
"""

import logging
import re
import select
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, Self

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, timeout_from_conninfo
from psycopg.pq import TransactionStatus

from app.db import failover, guard, keepalives
from app.process import liveness
from punctual.execution.hosts import Host

Settings = Mapping[str, str]

POOLED_NAME = "punctual-pooled"
"""The application name behind a pooler, whose idle server connections keep it after Punctual has stopped."""

ADDRESSES_PER_HOST = 3
"""The number of addresses that a host name is assumed to have. The timeout for connecting applies to each."""

DRIVER_OPTIONS = ("autocommit", "prepare_threshold", "context", "row_factory", "cursor_factory")
"""The arguments of `connect` that are not meant for libpq."""

DEFAULTS = {
    "default_transaction_isolation": "read committed",  # a statement must see the change that it has waited for
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",  # another client could take the place of a reserved connection
    "transaction_timeout": "0",  # migrations and the retention job hold their lock in an open transaction
    "datestyle": "ISO",
    "intervalstyle": "postgres",
    "extra_float_digits": "1",
    "standard_conforming_strings": "on",
    "array_nulls": "on",
    "quote_all_identifiers": "off",
}
"""PostgreSQL's own defaults on which Punctual relies. A server, a database or a user may have others."""

ENCODING = {"client_encoding": "UTF8"}
"""A parameter of the connection, because a pooler keeps it for each client."""

FIRST_VERSIONS = {"idle_session_timeout": 14_00_00, "transaction_timeout": 17_00_00}
"""The settings that older servers reject."""

log = logging.getLogger(__name__)

_refusals: dict[str, set[str]] = {}
"""The reasons that were logged for each server since its last successful connection."""


class Connection(psycopg.Connection[Any]):
    """A connection whose settings also hold behind a pooler."""

    local_settings = ""
    """The statements with which each transaction begins behind a pooler."""
    wraps_statements = True
    """Whether a statement in autocommit mode gets a transaction for `local_settings`."""
    server: Host | None = None
    """The state of its address, if the URL has several."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.cursors: dict[str, psycopg.Cursor[Any]] = {}
        """The cursors that `app.db.statements` reuses, by their statement."""

    @classmethod
    def connect(cls, conninfo: str = "", **parameters: Any) -> Self:
        """Connect as psycopg does. Among several addresses, leave out the silent hosts."""
        options = {name: parameters.pop(name) for name in DRIVER_OPTIONS if name in parameters}
        open_one: Callable[..., Self] = partial(super().connect, **options)
        attempts = conninfo_attempts(conninfo_to_dict(conninfo, **parameters | ENCODING))
        if len(attempts) == 1:
            return open_one(**attempts[0])
        connection, server = failover.connect(attempts, open_one)
        connection.server = server
        return connection

    def wait(self, *args: Any, **options: Any) -> Any:
        """Set liveness marks around each wait for the server. psycopg calls this for statements, COPY and commits."""
        liveness.mark("waiting for PostgreSQL", guard.WAIT_LIMIT)
        try:
            return super().wait(*args, **options)
        finally:
            liveness.mark("after a wait for PostgreSQL")

    def configure(self, settings: Settings, *, has_session: bool = False) -> None:
        """Apply DEFAULTS and settings to all later statements. Set `has_session` if a pooler pools whole sessions."""
        settings = {**_known_defaults(self), **settings}
        was_autocommit, self.autocommit = self.autocommit, True
        with _logged(f"behind {self.info.host}"):  # a pooler reports the server's refusal at the first statement
            [(pid, is_hidden)] = self.execute(_INSPECT)
        is_pooled = pid != self.info.backend_pid  # a pooler invents the process id that it announces
        if not is_pooled:  # otherwise the server would probe the pooler, and its other clients would get the settings
            keepalives.enable(self, may_read_slowly=has_session)
        if is_hidden:
            settings = {**settings, "search_path": "public"}
        if is_pooled and not has_session:
            self.execute(_set({"timezone": "UTC", "application_name": POOLED_NAME}))  # PgBouncer keeps them per client
            # without prepared statements no plan is reused, and a generic one would cover all partitions
            self.local_settings = local_statements(self, {**settings, "plan_cache_mode": "auto"})
            self.prepare_threshold, self.cursor_factory = None, _PooledCursor
        else:
            self.execute(_set(settings))
            if settings.get("plan_cache_mode") == "force_generic_plan":
                self.prepare_threshold = 1  # by default, psycopg would let five equal plans go to waste
        self.autocommit = was_autocommit

    def require(self, find_problem: Callable[["Connection"], str | None]) -> None:
        """Treat this connection as failed if a check finds a problem with its database."""
        was_autocommit, self.autocommit = self.autocommit, True
        with _logged(f"{self.info.host}:{self.info.port}/{self.info.dbname}"):
            if problem := find_problem(self):
                raise psycopg.OperationalError(problem)
        self.autocommit = was_autocommit

    def was_closed(self) -> bool:
        """Return whether the server has closed this idle connection, or is dead. It needs no round trip."""
        # a timeout alone proves too little, because a busy server may still serve its open connections
        if self.closed or (self.server and self.server.is_replaced):
            return True
        poller = select.poll()
        poller.register(self.fileno(), select.POLLIN)
        return bool(poller.poll(0))


class _PooledCursor(psycopg.Cursor[Any]):
    """Applies the settings before the first statement of each transaction."""

    def execute(self, *args: Any, **options: Any) -> Any:
        with self._settings():
            return super().execute(*args, **options)

    def executemany(self, *args: Any, **options: Any) -> None:
        with self._settings():
            super().executemany(*args, **options)

    @contextmanager
    def copy(self, *args: Any, **options: Any) -> Iterator[psycopg.Copy]:
        with self._settings(), super().copy(*args, **options) as stream:
            yield stream

    @contextmanager
    def _settings(self) -> Iterator[None]:
        connection: Any = self.connection
        is_first = connection.info.transaction_status == TransactionStatus.IDLE
        if is_first and connection.autocommit and connection.wraps_statements:
            with connection.transaction():
                psycopg.Cursor(connection).execute(connection.local_settings)
                yield
            return
        if is_first and not connection.autocommit:
            psycopg.Cursor(connection).execute(connection.local_settings)
        yield


def connect(**parameters: Any) -> Connection:
    """Open a connection, or log why that fails."""
    hosts = str(parameters.get("host") or parameters.get("hostaddr")).split(",")
    longest_wait = len(hosts) * ADDRESSES_PER_HOST * timeout_from_conninfo(parameters)
    liveness.mark("connecting to PostgreSQL", longest_wait + guard.WAIT_LIMIT)
    with _logged(f"{parameters.get('host')}:{parameters.get('port')}"):
        return Connection.connect(**parameters)


@contextmanager
def _logged(server: str) -> Iterator[None]:
    """Log each reason for a failure once per outage."""
    try:
        yield
    except psycopg.OperationalError as exc:
        if reason(exc) not in (logged := _refusals.setdefault(server, set())):
            logged.add(reason(exc))
            log.warning("cannot connect to PostgreSQL: %s", reason(exc))
        raise
    _refusals.pop(server, None)


def reason(exc: Exception) -> str:
    """Return the driver's message in one line. After an unescaped @, the end of a password is part of the host."""
    return re.sub(r"(?<=['\"])[^'\"]*@", "***@", " ".join(str(exc).split()))


def try_hold(connection: Connection, lock: int) -> bool:
    """Try to take an advisory lock until this connection, which must be in autocommit mode, ends its transaction.

    A pooler would keep a session's lock after its client has gone. The statements have no parameters, because with
    them the transaction would keep a snapshot, for which VACUUM and CREATE INDEX CONCURRENTLY wait.
    """
    cursor = psycopg.Cursor(connection)
    cursor.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED; {connection.local_settings}")
    cursor.execute("SET LOCAL idle_in_transaction_session_timeout = 0", prepare=False)
    [(is_held,)] = cursor.execute(f"SELECT pg_try_advisory_xact_lock({lock:d})", prepare=False)
    if not is_held:
        connection.rollback()
    return bool(is_held)


def shares_sessions(connection: psycopg.Connection[Any], open_another: Callable[[], psycopg.Connection[Any]]) -> bool:
    """Return whether a connection in autocommit mode leads to a pooler in transaction mode."""
    first = _pid(connection)
    if first == connection.info.backend_pid:
        return False
    # such a pooler hands the free server connection to the next transaction, or rotates its connections
    with closing(open_another()) as other, other.transaction():
        return _pid(other) == first or _pid(connection) != first


def _pid(connection: psycopg.Connection[Any]) -> int:
    [(pid,)] = connection.execute("SELECT pg_backend_pid()")
    return int(pid)


def local_statements(connection: psycopg.Connection[Any], settings: Settings) -> str:
    """Return the first statements of a transaction, which apply DEFAULTS and settings until its end."""
    local = {**_known_defaults(connection), **settings}
    local.pop("idle_session_timeout", None)
    local["transaction_isolation"] = local.pop("default_transaction_isolation")
    return _set(local, "LOCAL")


def _known_defaults(connection: psycopg.Connection[Any]) -> Settings:
    version = connection.info.server_version
    return {name: value for name, value in DEFAULTS.items() if FIRST_VERSIONS.get(name, 0) <= version}


def _set(settings: Settings, scope: str = "SESSION") -> str:
    return "; ".join(f"SET {scope} {name} = {sql.quote(value)}" for name, value in settings.items())


# Earlier releases ignored a search path in the URL, so their tables are in `public` despite it.
_INSPECT = """
    SELECT pg_backend_pid(), current_schema() IS DISTINCT FROM 'public' AND EXISTS (
        SELECT FROM pg_class WHERE relname = 'uq_runs_task_slot' AND relnamespace = to_regnamespace('public')
    )
"""
