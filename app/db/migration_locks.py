"""How every migration gets its locks: it waits briefly, starts again after a timeout, and gets past autovacuum.

It prepares each transaction of a migration, also for a statement in an autocommit block, and makes deferred triggers
immediate.
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from sqlalchemy import Connection, event
from sqlalchemy.exc import DBAPIError

from app.db import blockers, connections

LOCK_TIMEOUT = "200ms"
"""How long a migration waits to lock a table. Other transactions queue up behind it during that time."""

VACUUM_TIMEOUT_MS = 4_000
"""How long a migration waits for a cancelled autovacuum to end. No other transaction waits meanwhile."""

RETRY_DELAY = 1.0
"""Seconds between two attempts, in which other transactions can continue."""

TIMEOUT = 600.0
"""Seconds after which a failed attempt is the last one. A backup locks tables for as long as it runs."""

NEEDS_AUTOCOMMIT = re.compile(
    r"^(\s|--.*\n)*(SHOW|SET(?!\s+LOCAL)|RESET|BEGIN|START|DO|CALL|VACUUM|CLUSTER|REINDEX)\b|\bCONCURRENTLY\b",
    re.IGNORECASE,
)
"""Statements that PostgreSQL may reject in a transaction, or that concern the settings of the session."""


class Locks:
    """Runs the migrations of a connection, and prepares each of their transactions."""

    def __init__(self, connection: Connection, watcher: blockers.Watcher) -> None:
        self.connection = connection
        self.watcher = watcher
        self.vacuumed_tables: set[int] = set()
        """The ids of the tables whose vacuum has blocked the current revision."""
        event.listen(connection.engine, "do_execute", self._execute)
        event.listen(connection.engine, "do_execute_no_params", self._execute_plain)
        event.listen(connection.engine, "do_executemany", self._execute_many)

    def retry(self, migrate: Callable[[], None], started: float) -> None:
        """Call `migrate` until no lock stops it. After TIMEOUT, end with one line."""
        while not self._try(migrate):
            wait = self.watcher.wait
            if time.monotonic() - started > TIMEOUT:
                raise SystemExit(
                    f"punctual: the migration gave up after {TIMEOUT:.0f} s, because {wait or blockers.UNKNOWN_WAIT}."
                    " End that transaction or wait for it, then migrate again"
                )
            if wait and wait.table_id and wait.is_for_vacuum:
                self.vacuumed_tables.add(wait.table_id)
            self.watcher.log_wait()
            time.sleep(RETRY_DELAY)

    def end_revision(self, **_: Any) -> None:
        """Let autovacuum work again on the tables that the next revision may not need."""
        self.vacuumed_tables.clear()
        self.watcher.wait = None

    def _try(self, migrate: Callable[[], None]) -> bool:
        try:
            migrate()
        except (DBAPIError, psycopg.Error) as exc:
            if not _is_contention(getattr(exc, "orig", exc)):
                raise
            self.connection.rollback()
            return False
        return True

    def _execute(self, cursor: Any, statement: str, parameters: Any, _context: Any) -> bool:
        with self._prepared(cursor.connection, statement):
            cursor.execute(statement, parameters)
        return True

    def _execute_plain(self, cursor: Any, statement: str, context: Any) -> bool:
        return self._execute(cursor, statement, None, context)

    def _execute_many(self, cursor: Any, statement: str, parameters: Any, _context: Any) -> bool:
        with self._prepared(cursor.connection, statement):
            cursor.executemany(statement, parameters)
        return True

    @contextmanager
    def _prepared(self, driver: connections.Connection, statement: str) -> Iterator[None]:
        """Prepare the transaction if this is its first statement. In autocommit mode, open one for the statement."""
        with self.watcher.watching(), ExitStack() as stack:
            is_first = driver.info.transaction_status == TransactionStatus.IDLE
            if is_first and not driver.autocommit:
                self._begin(driver)
            elif is_first and not NEEDS_AUTOCOMMIT.search(statement):
                stack.enter_context(driver.transaction())
                if driver.local_settings:  # behind a pooler, the statement would otherwise have no lock timeout
                    driver.execute(driver.local_settings)
                self._begin(driver)
            yield

    def _begin(self, driver: connections.Connection) -> None:
        # PostgreSQL refuses to alter a table while a deferred trigger, such as `recount`, is pending for its rows
        driver.execute("SET CONSTRAINTS ALL IMMEDIATE")
        if self.vacuumed_tables:
            _lock_out_vacuum(driver, sorted(self.vacuumed_tables))


def _is_contention(error: BaseException) -> bool:
    """Return whether another statement has stopped this one, such as that of a killed migration, which continues."""
    # CREATE INDEX CONCURRENTLY unlocks its table just before its last commit, which then races with a waiting DROP.
    # PostgreSQL has neither a code nor a translation for this error.
    if isinstance(error, psycopg.errors.InternalError_):
        return error.diag.message_primary == "tuple concurrently updated"
    return isinstance(error, psycopg.errors.LockNotAvailable | psycopg.errors.DeadlockDetected)


def _lock_out_vacuum(driver: connections.Connection, table_ids: list[int]) -> None:
    """Cancel the autovacuum of these tables and their partitions, and keep it away until the transaction ends.

    PostgreSQL cancels it only for a lock that has waited for `deadlock_timeout`, which is too long for writers. This
    lock blocks neither reads nor writes. It must be the first one, so that the transaction holds no other meanwhile.
    """
    [(tables, usual_timeout, deadlock_timeout_ms)] = driver.execute(_FIND_TABLES, [table_ids])
    if tables:
        driver.execute(_SET_TIMEOUT, [str(deadlock_timeout_ms + VACUUM_TIMEOUT_MS)])
        driver.execute(f"LOCK TABLE {tables} IN SHARE UPDATE EXCLUSIVE MODE")
        driver.execute(_SET_TIMEOUT, [usual_timeout])


_SET_TIMEOUT = "SELECT set_config('lock_timeout', %s, true)"

_FIND_TABLES = """
    SELECT string_agg(oid::regclass::text, ', ' ORDER BY oid), current_setting('lock_timeout'),
        (SELECT setting::integer FROM pg_settings WHERE name = 'deadlock_timeout')
    FROM pg_class WHERE oid = ANY (%s::oid[]) AND relkind IN ('r', 'p') AND pg_has_role(relowner, 'USAGE')
"""
