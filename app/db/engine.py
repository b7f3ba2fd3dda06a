"""Connections to PostgreSQL: the pool of this process, its options and its time limits."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, NamedTuple, cast

import psycopg
from psycopg.types.array import ListBinaryDumper
from pydantic import SecretStr
from pydantic_core import from_json
from sqlalchemy import Connection, Engine, ExceptionContext, create_engine, event, make_url
from sqlalchemy.exc import DisconnectionError, InterfaceError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from app import errors, settings
from app.db import connection_limits, connections, libpq_variables, shards, stalls
from app.db.guard import WAIT_LIMIT, TransactionGuard, count_if_abandoned, watch_once
from app.db.pools import Pool, PoolSize
from app.process import liveness
from app.telemetry import metrics

CONNECTION_ERRORS = (OperationalError, InterfaceError, PoolTimeout)
"""Raised by SQLAlchemy if the server is unreachable or disconnects, or if the pool is exhausted."""

READ_ONLY_SERVER = psycopg.errors.ReadOnlySqlTransaction
"""Raised when a statement writes to a read-only server.

After a failover, pooled connections may still lead to the former primary.
"""

DRIVER_ERRORS = (
    psycopg.OperationalError,
    psycopg.InterfaceError,
    psycopg.errors.IdleInTransactionSessionTimeout,  # this machine was paused during a transaction
    READ_ONLY_SERVER,
)
"""Raised by psycopg in the same situations. SQLAlchemy translates them only for statements that it executes itself."""

CONNECT_TIMEOUT = 3
"""Seconds to wait for a connection to each host in DATABASE_URL."""

_COMMON_OPTIONS = {
    "statement_timeout": "5s",
    "lock_timeout": "3s",
    "idle_in_transaction_session_timeout": "4s",
    "timezone": "UTC",
    "random_page_cost": "1.1",
    "jit": "off",
    "enable_nestloop": "on",
    "enable_indexscan": "on",
    "enable_partition_pruning": "on",
    "gin_fuzzy_search_limit": "0",  # a search would miss tasks
}

DEFAULT_OPTIONS = _COMMON_OPTIONS | {"plan_cache_mode": "force_custom_plan"}
"""PostgreSQL makes a new plan for each execution, because a cached plan may have been made while the table was
empty."""

JOIN_BY_KEY = {
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "enable_material": "off",  # if a table was small when it was analyzed, each key would be compared with all rows
}
"""Leaves PostgreSQL one way to join a batch to a table: a lookup in an index for each key.

A burst fills a table faster than PostgreSQL collects statistics, so it would read the whole table for each batch.
"""

LOOKUP_OPTIONS = {
    **_COMMON_OPTIONS,
    **JOIN_BY_KEY,
    "enable_bitmapscan": "off",  # it marks no dead entry in an index, so each poll would read those of a burst again
    "plan_cache_mode": "force_generic_plan",
}
"""For statements that find all rows by their keys. They always use indexes, so a connection keeps its plans until a
table is analyzed. With a year of partitions, planning takes over twice as long as executing.

The trigger `recount` analyzes a table that has outgrown its plans: see docs/explanation/decisions/throughput.md.
"""

CONNECT_ARGS: Mapping[str, Any] = {
    "connect_timeout": CONNECT_TIMEOUT,
    "application_name": "punctual",
    # detect a dead connection within seconds, because the kernel's default is two hours
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 6000,
}

PRIMARY = "read-write"
"""Value of `target_session_attrs` that selects the primary among several hosts."""

READ_ONLY: Mapping[str, Any] = {"postgresql_readonly": True}


class Engines(NamedTuple):
    """Three ways to use the connection pool of this process."""

    default: Engine
    autocommit: Engine
    """Each statement is a transaction by itself."""
    read_only: Engine
    """Transactions are read-only."""
    lookups: Engine
    """Has its own connections, see LOOKUP_OPTIONS."""

    def dispose(self, *, close: bool = True) -> None:
        """Drop all pooled connections. Further use opens new ones."""
        for pool in (self.default, self.lookups):
            pool.dispose(close=close)


USUAL_SIZE = PoolSize(5, 10)

LOOKUPS_SIZE = PoolSize(2, 10)
"""Keeps fewer, because three threads of a beat have their own: see `reserve_lookups`."""

_sizes = {"default": USUAL_SIZE, "lookups": LOOKUPS_SIZE}
_this_thread = threading.local()
_of_other_shards: dict[int, Engines] = {}


@cache
def engines() -> Engines:
    """Create the pools at their first use. Connections must not cross a fork: call `discard_connections` in the child
    first."""
    default, lookups = _primary(DEFAULT_OPTIONS, _sizes["default"]), _primary(LOOKUP_OPTIONS, _sizes["lookups"])
    return _variants(default, lookups)


def shard_engines() -> Engines:
    """Return the pools for the current shard, which are those of `engines` unless `shards.on` chose another one."""
    shard = shards.current()
    if shard == settings.load().PUNCTUAL_SHARD:
        return engines()
    if shard not in _of_other_shards:
        default, lookups = _primary(DEFAULT_OPTIONS, USUAL_SIZE, shard), _primary(LOOKUP_OPTIONS, USUAL_SIZE, shard)
        _of_other_shards.setdefault(shard, _variants(default, lookups))  # another thread may have been first
    return _of_other_shards[shard]


def leave_other_shards(*, close: bool = True) -> None:
    """Drop the pools of `shard_engines`."""
    while _of_other_shards:
        _of_other_shards.popitem()[1].dispose(close=close)


def _variants(default: Engine, lookups: Engine) -> Engines:
    return Engines(
        default=default,
        autocommit=default.execution_options(isolation_level="AUTOCOMMIT"),
        read_only=default.execution_options(**READ_ONLY),
        lookups=lookups,
    )


def _primary(options: connections.Settings, size: PoolSize, shard: int | None = None) -> Engine:
    shard = settings.load().PUNCTUAL_SHARD if shard is None else shard
    url = settings.load().database_urls[shard]
    engine = make_engine(url, size, options, find_problem=partial(_find_problem, shard))
    event.listen(engine, "handle_error", _leave_read_only_server)
    event.listen(engine, "invalidate", partial(count_if_abandoned, shard))
    return engine


def _find_problem(shard: int, connection: connections.Connection) -> str | None:
    if refusal := stalls.refusal(shard, connection):
        return refusal
    found = shards.read_membership(connection)
    return shards.contradiction(found, shard, shards.count(), settings.load().PUNCTUAL_BUCKETS)


def find_refusal(shard: int) -> str | None:
    """Return a sentence if a connection limit keeps this process out. Logs nothing."""
    try:
        _connect_once(shard).close()
    except psycopg.OperationalError as exc:
        return connection_limits.describe_refusal(exc)
    return None


def _connect_once(shard: int) -> connections.Connection:
    url = make_url(settings.load().database_urls[shard].get_secret_value())
    _, from_url = url.get_dialect()().create_connect_args(url)
    return connections.Connection.connect(**_parameters(from_url, PRIMARY), autocommit=True)


def find_membership(shard: int) -> shards.Membership | None:
    """Return the place that a shard's database has recorded, or None if it does not answer. Logs nothing."""
    try:
        connection = _connect_once(shard)
        with connection, watch_once(connection):
            return shards.read_membership(connection)
    except DRIVER_ERRORS:
        return None


def make_engine(
    url: SecretStr,
    size: PoolSize = USUAL_SIZE,
    options: connections.Settings = DEFAULT_OPTIONS,
    server: str = PRIMARY,
    find_problem: Callable[[connections.Connection], str | None] = lambda _: None,
) -> Engine:
    """Create an engine with its own connection pool and its own `TransactionGuard`."""
    engine = create_engine(
        url.get_secret_value(),
        poolclass=Pool,
        bounds=size,
        use_native_hstore=False,  # no column has that type, and looking it up takes three round trips
        json_deserializer=_read_json,
        hide_parameters=True,  # arguments of tasks may contain secrets, and errors are logged
    )
    event.listen(engine, "connect", _send_binary_lists)
    guard = TransactionGuard(lambda: _pool_of(engine).close_idle())

    def connect(_dialect: Any, record: Any, _args: Any, from_url: dict[str, Any]) -> connections.Connection:
        connection = connections.connect(**_parameters(from_url, server))
        with contextlib.ExitStack() as on_error:
            on_error.callback(connection.close)
            guard.begin(connection, record, None)
            on_error.callback(guard.end, connection, record)
            connection.configure(options)
            connection.require(find_problem)
            on_error.pop_all()
        # Before the checkout, SQLAlchemy inspects the server with the first connection of an engine. If another thread
        # has that connection, this one waits for it.
        guard.begin(connection, record, None)
        liveness.mark("waiting for the first connection", WAIT_LIMIT)
        return connection

    event.listen(engine, "do_connect", connect)
    event.listen(engine, "checkout", _replace_if_closed)
    event.listen(engine, "checkout", guard.begin)
    event.listen(engine, "checkin", guard.end)
    event.listen(engine, "invalidate", guard.end)
    return engine


def _pool_of(engine: Engine) -> Pool:
    return cast("Pool", engine.pool)


def _parameters(from_url: Mapping[str, Any], server: str) -> dict[str, Any]:
    """Return libpq's parameters. The URL wins, except for the kind of server and the name that a restore looks for."""
    return {
        **libpq_variables.start_parameters(from_url),
        **CONNECT_ARGS,
        **from_url,
        "application_name": CONNECT_ARGS["application_name"],
        "target_session_attrs": server,
    }


def _replace_if_closed(connection: connections.Connection, *_: Any) -> None:
    if connection.was_closed():
        raise DisconnectionError  # the pool then opens another one


def _replace_if_read_only(connection: connections.Connection, *_: Any) -> None:
    """Leave a former primary without a failed write. The server reports these settings with its answers."""
    for name in ("in_hot_standby", "default_transaction_read_only"):
        if connection.info.parameter_status(name) == "on":
            raise DisconnectionError


def _leave_read_only_server(context: ExceptionContext) -> None:
    """Treat a connection as lost if its server has become read-only.

    SQLAlchemy then replaces the whole pool, and new connections go to the primary.
    """
    if has_become_read_only(context.connection, context.original_exception):
        context.is_disconnect = True


def has_become_read_only(connection: Connection | None, exc: BaseException) -> bool:
    """Return whether an error shows a read-only server, and not just a read-only transaction."""
    options = connection.get_execution_options() if connection else {}
    return isinstance(exc, READ_ONLY_SERVER) and not options.get("postgresql_readonly")


def _read_json(raw: bytes) -> Any:
    """Decode JSON from PostgreSQL with pydantic's parser, which is faster than `json`."""
    try:
        return from_json(raw, cache_strings="keys")
    except ValueError:  # nested more than 200 levels deep
        return json.loads(raw)


def _send_binary_lists(connection: Any, _record: Any) -> None:
    """Send lists in PostgreSQL's binary format.

    The text format takes ten times as long to encode and decode, and every bulk statement passes its rows as lists.
    """
    connection.adapters.register_dumper(list, ListBinaryDumper)


def discard_connections() -> None:
    """Drop the connections inherited from the parent process. Do not close them, because the parent still uses them."""
    engines().dispose(close=False)
    leave_other_shards(close=False)


def limit_connections(lookups: int) -> None:
    """Give a process of a worker new, small pools.

    Claims and records wait for their connection without a limit, because they would only join the queue again.
    """
    if engines.cache_info().currsize:
        discard_connections()
    engines.cache_clear()
    _sizes.update(default=PoolSize(1, 1), lookups=PoolSize(lookups, timeout=None))


class ReservedConnection:
    """A connection with LOOKUP_OPTIONS for one thread, so that it never waits for other threads."""

    def __init__(self) -> None:
        own = _primary(LOOKUP_OPTIONS, PoolSize(1))
        self.engines = _variants(own, lookups=own)

    def use(self) -> None:
        """Make it the connection of the calling thread."""
        _this_thread.engines = self.engines

    def open(self) -> None:
        """Open it from any thread, or keep it open for another while. May raise Unavailable."""
        if not _pool_of(self.engines.lookups).keep_open():
            with driver_connection(self.engines.lookups):
                pass


def reserve_connection() -> None:
    """Give this thread a `ReservedConnection`, which is opened at its first use."""
    ReservedConnection().use()


def keep_lookups_open() -> None:
    """Keep a shared connection for lookups from being closed as idle. It never waits for PostgreSQL."""
    _pool_of(engines().lookups).keep_open()


@contextmanager
def reserve_lookups() -> Iterator[None]:
    """Reserve a connection for the lookups and polls of this thread. Its other transactions use the usual pool.

    In a shared pool, each connection would plan the thread's statements again.
    """
    own = _primary(LOOKUP_OPTIONS, PoolSize(1, 1))
    event.listen(own, "checkout", _replace_if_read_only)
    _this_thread.engines = engines()._replace(lookups=own)
    try:
        yield
    finally:
        del _this_thread.engines
        own.dispose()


def thread_engines() -> Engines:
    """Return the engines that this thread has reserved, or else those of the process."""
    own: Engines | None = getattr(_this_thread, "engines", None)
    if own and shards.current() == settings.load().PUNCTUAL_SHARD:
        return own
    return shard_engines()


def unavailable(exc: Exception | None = None, message: str | None = None) -> errors.Unavailable:
    """Return the error to raise for an error of the driver. Count it, unless PostgreSQL has reported a timeout.

    If `exc` shows that the server has become read-only, drop the pool, because its other connections lead to the same
    server.
    """
    if isinstance(exc, psycopg.errors.QueryCanceled):
        return errors.TimedOut(message)
    if isinstance(exc, psycopg.errors.LockNotAvailable):
        return errors.Locked(message)
    if isinstance(exc, READ_ONLY_SERVER):
        shard_engines().dispose()
        thread_engines().dispose()
    metrics.UNAVAILABLE.inc()
    if exc and connection_limits.is_refusal(exc):
        return errors.NoConnection(message)
    return errors.Unavailable(message)


@contextmanager
def long_connection() -> Iterator[connections.Connection]:
    """Open a connection outside of the pool, in autocommit mode, for work that takes minutes. May raise Unavailable.

    The guard does not watch it, so no other thread may wait for this work.
    """
    default = shard_engines().default
    _, from_url = default.dialect.create_connect_args(default.url)
    try:
        with connections.connect(**_parameters(from_url, PRIMARY), autocommit=True) as connection:
            connection.configure(DEFAULT_OPTIONS)
            yield connection
    except DRIVER_ERRORS as exc:
        raise unavailable(exc) from exc


@contextmanager
def driver_connection(pool: Engine) -> Iterator[psycopg.Connection[Any]]:
    """Borrow a connection in autocommit mode. May raise Unavailable."""
    try:
        pooled = pool.raw_connection()
    except (*CONNECTION_ERRORS, *DRIVER_ERRORS) as exc:
        raise unavailable(exc if connection_limits.is_refusal(exc) else None) from exc
    try:
        connection: psycopg.Connection[Any] = pooled.driver_connection  # type: ignore[assignment]
        connection.autocommit = True
        yield connection
        connection.autocommit = False  # the default that the next user expects
    except DRIVER_ERRORS as exc:
        pooled.invalidate(exc)
        raise unavailable(exc) from exc
    except BaseException as exc:
        pooled.invalidate(exc)
        raise
    finally:
        pooled.close()
