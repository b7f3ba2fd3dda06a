"""Read-only sessions for lists and statistics.

They read from the replica in DATABASE_READ_URL if it lags by at most MAX_LAG, and otherwise from the primary.
"""

import logging
import math
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import cache

from sqlalchemy import ColumnElement, Engine, func, literal_column, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from app import clock, db, errors, settings
from app.process.routine import Routine

MAX_LAG = 10.0
"""Maximum lag in seconds at which the replica is still used."""

CHECK_INTERVAL = 1.0
"""Seconds between two checks of the replica's lag."""

OPTIONS = db.DEFAULT_OPTIONS | {"default_transaction_read_only": "on"}

log = logging.getLogger(__name__)


@contextmanager
def reading(actor: object = None) -> Iterator[Session]:
    """Open a read-only session whose data may be up to MAX_LAG old. May raise Unavailable.

    `actor` is the actor, see `app.access.actors`.
    """
    replica = replica_monitor()
    if replica is None or not replica.is_up_to_date():
        with on_primary(actor) as session:
            yield session
        return
    try:
        with db.session_on(replica.engine, actor) as session:
            yield session
    except errors.TimedOut:
        raise  # the replica answers, but this query took too long
    except errors.Unavailable:
        replica.distrust("it did not answer")  # the next request reads from the primary
        raise


@contextmanager
def on_primary(actor: object = None) -> Iterator[Session]:
    """Open a read-only session with current data."""
    with db.session_on(db.shard_engines().read_only, actor) as session:
        yield session


def complete_until(session: Session, now: datetime) -> datetime:
    """Return a time up to which a session of `reading` sees every commit."""
    replica = replica_monitor()
    if replica is None or session.connection().engine.pool is not replica.engine.pool:
        return now
    return now - timedelta(seconds=min(clock.monotonic() - replica.synced_until, MAX_LAG))


@cache
def replica_monitor() -> "ReplicaMonitor | None":
    """Return the monitor of the replica, or None if no replica is configured."""
    url = settings.load().DATABASE_READ_URL
    if url is None:
        return None
    monitor = ReplicaMonitor(db.make_engine(url, server="any", options=OPTIONS))
    monitor.start()
    return monitor


class ReplicaMonitor(Routine):
    """Checks the replica's lag every second, so that no request has to wait for the check.

    It compares positions in the write-ahead log instead of clocks. Clocks differ between machines, and the time of the
    last change does not show whether an idle replica is up to date. If the replica has replayed the position that the
    primary had at some moment, it has all commits up to that moment.
    """

    def __init__(self, engine: Engine) -> None:
        super().__init__("replica", CHECK_INTERVAL, self.check, log)
        self.engine = engine.execution_options(**db.READ_ONLY)
        self.positions: deque[tuple[int, float]] = deque(maxlen=600)
        """Log positions of the primary that the replica has not reached, oldest first.

        Each has the time at which the primary was at this position.
        """
        self.synced_until = -math.inf
        """The latest time up to which the replica is known to have all commits."""
        self.trusted: bool | None = None
        """Whether the last log line reported the replica as up to date. None before the first log line."""

    def is_up_to_date(self) -> bool:
        """Return whether the replica lags by at most MAX_LAG. False if the checks have stopped."""
        return clock.monotonic() - self.synced_until <= MAX_LAG

    def check(self) -> None:
        try:
            with db.statement() as session:
                of_primary, of_replica = _BY_TRANSACTION if session.scalar(_IS_AURORA) else _BY_LOG
                now = clock.monotonic()
                self.positions.append((int(session.scalars(of_primary).one()), now))
            with db.session_on(self.engine) as session:
                is_replica, replayed = session.execute(of_replica).one()
        except errors.Unavailable:
            self.distrust("it or the primary did not answer")
        except DBAPIError as exc:
            self.distrust(f"its lag cannot be determined: {exc.orig}")
        else:
            if is_replica and replayed is not None:
                self._record_position(int(replayed))
            else:
                self.distrust("the server is not a replica")

    def _record_position(self, replayed: int) -> None:
        """Record how far the replica has replayed the log. Log when its lag becomes acceptable or too long."""
        while self.positions and self.positions[0][0] <= replayed:
            _, self.synced_until = self.positions.popleft()
        if self.positions and clock.monotonic() - self.positions[0][1] > MAX_LAG:
            self.distrust(f"it lags by more than {MAX_LAG:.0f} s")
        elif self.is_up_to_date() and not self.trusted:
            log.info("replica is up to date, reading lists and statistics from it")
            self.trusted = True

    def distrust(self, reason: str) -> None:
        """Read from the primary until a check succeeds. Logs the first failure only."""
        self.synced_until = -math.inf
        if self.trusted is not False:
            log.warning("reading lists and statistics from the primary instead of the replica: %s", reason)
            self.trusted = False


_LOG_START: ColumnElement[str] = literal_column("'0/0'::pg_lsn")
_BY_LOG = (
    select(func.pg_wal_lsn_diff(func.pg_current_wal_lsn(), _LOG_START)),
    select(func.pg_is_in_recovery(), func.pg_wal_lsn_diff(func.pg_last_wal_replay_lsn(), _LOG_START)),
)

# Aurora has no log positions. The highest finished transaction is nearly as exact, because beats commit every second.
_IS_AURORA = select(func.to_regproc("aurora_version").is_not(None))
_LAST_TRANSACTION = func.txid_snapshot_xmax(func.txid_current_snapshot())
_BY_TRANSACTION = (select(_LAST_TRANSACTION), select(func.pg_is_in_recovery(), _LAST_TRANSACTION))
