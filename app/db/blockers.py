"""Find and log the table and the processes that a migration waits for.

The text of their queries is never read, because it may contain secrets.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import NamedTuple, Self

import psycopg

from app.db import connections
from punctual.text import wording

APPLICATION_NAME = "punctual-migration"

MIN_POLL_INTERVAL = 0.04
"""Seconds between two queries while a statement is young. Several must fit into the lock timeout of a migration."""

MAX_POLL_INTERVAL = 1.0
"""Seconds between two queries during a long statement."""

RECONNECT_DELAY = 5.0
"""Seconds after which the watcher connects again, for example if the server had no free connection."""

SILENT_TIME = 2.0
"""Seconds that a statement runs before its wait is logged."""

MAX_LOG_INTERVAL = 60.0
"""Seconds after which an unchanged wait is logged again."""

MAX_NAMED = 3
"""Maximum number of processes that a message names."""

UNKNOWN_WAIT = "a table is in use"

log = logging.getLogger(__name__)


class Blocker(NamedTuple):
    """A process that a migration waits for."""

    pid: int
    application: str | None
    user: str | None
    age: int | None
    """Seconds since its transaction began. PostgreSQL shows that only to its own user and to monitoring roles."""
    is_autovacuum: bool
    holds_vacuum_lock: bool

    def __str__(self) -> str:
        if self.pid == 0:
            return "a prepared transaction (see pg_prepared_xacts)"
        origin = "autovacuum" if self.is_autovacuum else f'application "{self.application}", user {self.user}'
        age = "age hidden from this user" if self.age is None else f"transaction open for {self.age} s"
        return f"process {self.pid} ({origin}, {age})"


@dataclass(frozen=True)
class Wait:
    """A lock that a migration waits for."""

    lock_type: str
    table_id: int | None
    """The table, or the parent of a partition."""
    table: str
    blockers: tuple[Blocker, ...]

    @property
    def is_for_vacuum(self) -> bool:
        return self.lock_type == "relation" and any(blocker.holds_vacuum_lock for blocker in self.blockers)

    def __str__(self) -> str:
        named = wording.listing(list(map(str, self.blockers)), MAX_NAMED, before_rest=", and ")
        if self.lock_type == "virtualxid":
            return f"an index of {self.table} can change only after older transactions have ended: {named}"
        return f"{UNKNOWN_WAIT}: {self.table}, by {named}"


class Watcher:
    """Observes slow statements from a thread with its own connection, which it opens only if a statement is slow.

    It must not borrow the connection that holds the migration's advisory lock. CREATE INDEX CONCURRENTLY could see the
    snapshot of its query, and would then wait for the end of that transaction, which waits for the migration.
    """

    def __init__(self, connect: Callable[[], connections.Connection]) -> None:
        self.wait: Wait | None = None
        """The last wait that was seen."""
        self._connect = connect
        self._statement_start: float | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="blockers", daemon=True)
        self._log_lock = threading.Lock()
        self._logged: object = None
        self._logged_at = -MAX_LOG_INTERVAL
        self._log_interval = 0.0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join(RECONNECT_DELAY)  # it may be queued for a connection of a full pooler

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Observe the statements of this block."""
        self._statement_start = time.monotonic()
        try:
            yield
        finally:
            self._statement_start = None

    def log_wait(self) -> None:
        """Log the last wait. If the blockers keep changing, the pauses between two lines grow."""
        with self._log_lock:  # the migration and the watcher's thread both call this
            wait, now = self.wait, time.monotonic()
            subject = (wait.table, {blocker.pid for blocker in wait.blockers}) if wait else UNKNOWN_WAIT
            interval = MAX_LOG_INTERVAL if subject == self._logged else self._log_interval
            if now - self._logged_at < interval:
                return
            self._logged, self._logged_at = subject, now
            if wait:
                self._log_interval = min(2 * self._log_interval + 1, MAX_LOG_INTERVAL)
            log.warning("waiting, because %s", wait or UNKNOWN_WAIT)

    def _watch(self) -> None:
        while not self._stopping.wait(MIN_POLL_INTERVAL):
            if self._statement_age() < MIN_POLL_INTERVAL:
                continue
            # the migration continues without a watcher, and reports an unavailable server itself
            with suppress(psycopg.Error, SystemExit), closing(self._connect()) as connection:
                connection.autocommit = True
                self._poll(connection)
            self._stopping.wait(RECONNECT_DELAY)

    def _poll(self, connection: connections.Connection) -> None:
        while True:
            age = self._statement_age()
            if age >= MIN_POLL_INTERVAL and (wait := _find_wait(connection)):
                self.wait = wait
                if age >= SILENT_TIME:
                    self.log_wait()
            if self._stopping.wait(MAX_POLL_INTERVAL if age >= SILENT_TIME else MIN_POLL_INTERVAL):
                return

    def _statement_age(self) -> float:
        start = self._statement_start  # read once, because the statement may end at any time
        return 0.0 if start is None else time.monotonic() - start


def _find_wait(connection: connections.Connection) -> Wait | None:
    rows = connection.execute(_FIND_WAIT, {"name": APPLICATION_NAME, "pooled": connections.POOLED_NAME}).fetchall()
    if not rows:
        return None
    lock_type, table_id, table = rows[0][:3]
    return Wait(lock_type, table_id, table, tuple(Blocker(*row[3:]) for row in rows))


# Behind a pooler, the migration's process id changes, and a statement outside of a transaction has the pooled name.
# The statement of a killed migration may still wait too, so the newest one counts.
# A wait for a row or for an older transaction names no table. Then the table follows from the locks that are held.
# An ordinary user cannot read `backend_type`, but only autovacuum locks tables without a user.
_FIND_WAIT = """
    WITH waiter AS MATERIALIZED (
        SELECT pid FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event_type = 'Lock'
            AND (application_name = %(name)s OR application_name = %(pooled)s AND query ~* 'CONCURRENTLY')
        ORDER BY query_start DESC LIMIT 1
    ), locks AS MATERIALIZED (
        SELECT pid, locktype, mode, granted, coalesce(indrelid, relation) AS table_id
        FROM pg_locks LEFT JOIN pg_index ON indexrelid = relation
        WHERE EXISTS (TABLE waiter)
    ), wait AS MATERIALIZED (
        SELECT pid, locktype, pg_blocking_pids(pid) AS blockers, (
            SELECT table_id FROM locks
            WHERE pid = waiter.pid AND table_id IS NOT NULL
                AND (NOT granted OR locktype = 'tuple' OR mode = 'ShareUpdateExclusiveLock')
            ORDER BY granted, locktype <> 'tuple' LIMIT 1
        ) AS table_id
        FROM waiter JOIN locks USING (pid) WHERE NOT granted
    )
    SELECT locktype, root::oid, coalesce(root::text, 'a table'), blocker, application_name, usename,
        extract(epoch FROM clock_timestamp() - xact_start)::integer,
        coalesce(backend_type = 'autovacuum worker', usesysid IS NULL),
        (blocker, table_id, 'ShareUpdateExclusiveLock') IN (SELECT pid, table_id, mode FROM locks WHERE granted) IS TRUE
    FROM wait
    CROSS JOIN coalesce(pg_partition_root(table_id), table_id::regclass) AS root
    CROSS JOIN LATERAL (SELECT DISTINCT unnest(blockers)) AS found (blocker)
    LEFT JOIN pg_stat_activity AS activity ON activity.pid = blocker
    WHERE activity.pid IS NOT NULL OR blocker = 0
    ORDER BY xact_start, blocker
"""
