"""A connection pool that grows only while PostgreSQL has free connections, and closes the idle ones.

Each process needs its first connections more than any other needs further ones. So if few are free, threads wait for
each other. See docs/explanation/decisions/workers.md.
"""

import contextlib
import math
import mmap
import os
import struct
import threading
import time
from typing import Any, NamedTuple

import psycopg
import sqlalchemy
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.pool import PoolProxiedConnection

from app.db import connection_limits

IDLE_TIMEOUT = 60.0
"""Seconds without use after which a connection is closed, because each takes memory in PostgreSQL."""

SPARE_TIMEOUT = 3.0
"""Replaces IDLE_TIMEOUT while connections are scarce. The last connection of a pool then stays open."""

COUNT_INTERVAL = 5.0
"""Seconds after which a busy pool counts the free connections again."""

FREE_AFTER_SECOND = 3
"""Connections that a pool leaves free with its second one, for the first ones of other pools and for commands."""

FREE_AFTER_FURTHER = 10
"""Connections that it leaves free with each further one. They suffice for a beat or worker that starts."""

_TIME = struct.Struct("d")


class _Refusals:
    last_at: bytearray | mmap.mmap = bytearray(_TIME.size)


def share_refusals() -> None:
    """Let `was_refused` include the later forks of this process."""
    _Refusals.last_at = mmap.mmap(-1, _TIME.size)


def was_refused(within: float) -> bool:
    """Return whether a limit has recently left a pool of this process without any connection."""
    [refused_at] = _TIME.unpack(_Refusals.last_at[:])
    return bool(refused_at) and bool(time.monotonic() - refused_at < within)


class PoolSize(NamedTuple):
    """The connections that a pool keeps, and those that it opens for a moment if these are in use."""

    kept: int
    extra: int = 0
    timeout: float | None = 3
    """Seconds to wait for a connection that is in use."""

    @property
    def most(self) -> int:
        return self.kept + self.extra


class _Idle(NamedTuple):
    record: Any
    since: float


class Pool(sqlalchemy.Pool):
    """Hands out the newest connection first, so that the spare ones stay idle."""

    def __init__(self, creator: Any, bounds: PoolSize, **options: Any) -> None:
        super().__init__(creator, **options)
        self.bounds = bounds
        self.changed = threading.Condition()
        self.idle: list[_Idle] = []
        self.holders: dict[Any, int] = {}
        """The thread that uses each connection."""
        self.opening = 0
        self.limit = bounds.most
        """The connections that may be open now."""
        self.is_scarce = False
        """Whether the free connections do not suffice for the whole pool."""
        self.counted_at = -math.inf
        self.is_disposed = False
        self.pid = os.getpid()

    def connect(self) -> PoolProxiedConnection:
        """Borrow a connection. If PostgreSQL refuses a further one, wait for another thread's."""
        while True:
            has_rivals = self.limit > 1  # then a simultaneous try may get the last connection
            try:
                borrowed = super().connect()
                break
            except psycopg.OperationalError as exc:
                if not connection_limits.is_refusal(exc) or not self._shrink(has_rivals=has_rivals):
                    raise
        try:
            if self._needs_count(borrowed):
                self._count_free(borrowed.driver_connection)
        except BaseException as exc:
            borrowed.invalidate(exc)
            raise
        return borrowed

    def _shrink(self, *, has_rivals: bool) -> bool:
        """Make do with the open connections after a refusal. Return whether another try can succeed."""
        with self.changed:
            self.limit, self.is_scarce, self.counted_at = max(1, self._count_open()), True, time.monotonic()
            if threading.get_ident() in self.holders.values():
                return False
            if has_rivals or self._count_open():
                return True
        _Refusals.last_at[:] = _TIME.pack(time.monotonic())
        return False

    def _needs_count(self, borrowed: PoolProxiedConnection) -> bool:
        """Return whether to count now. A pool that only one thread uses pays nothing after its first connection."""
        if self.bounds.most == 1:
            return False
        is_new = "was_borrowed" not in borrowed.info
        borrowed.info["was_borrowed"] = True
        if is_new and self.is_scarce:
            return True
        is_busy = len(self.holders) >= min(2, self.limit)
        return (is_new or is_busy) and time.monotonic() >= self.counted_at + COUNT_INTERVAL

    def _count_free(self, connection: Any) -> None:
        """Set the limit by PostgreSQL's free connections."""
        self.counted_at = time.monotonic()
        free = math.inf
        connection.autocommit = True
        with contextlib.suppress(psycopg.errors.InsufficientPrivilege):  # a hardened server may hide the connections
            limits = connection_limits.read(connection.execute)
            free = min((each.free for each in limits if each.is_own), default=free)
        connection.autocommit = False
        with self.changed:
            own = self._count_open()
            allowed = max(1, min(2, own + free - FREE_AFTER_SECOND), own + free - FREE_AFTER_FURTHER)
            self.is_scarce = allowed < self.bounds.most
            # one at a time, because the other processes have counted the same free connections
            self.limit = int(min(allowed, own + 1)) if self.is_scarce else self.bounds.most
            self.changed.notify_all()

    def _count_open(self) -> int:
        return len(self.idle) + len(self.holders)

    def _do_get(self) -> Any:
        thread = threading.get_ident()
        with self.changed:
            if not self.changed.wait_for(lambda: self._has_room(thread), self.bounds.timeout):
                raise PoolTimeout(f"all {self.limit} connections of this pool are in use")
            if self.idle:
                record = self.idle.pop().record
                self.holders[record] = thread
                return record
            self.opening += 1
        record = None
        try:
            record = self._create_connection()
        finally:
            with self.changed:
                self.opening -= 1
                if record is None:
                    self.changed.notify_all()
                else:
                    self.holders[record] = thread
        return record

    def _has_room(self, thread: int) -> bool:
        taken = len(self.holders) + self.opening
        if self.idle or taken < self.limit:
            return True
        return taken < self.bounds.most and thread in self.holders.values()  # it would wait for itself

    def _do_return_conn(self, record: Any) -> None:
        with self.changed:
            self.holders.pop(record, None)
            # `dispose` races with threads that use a connection
            is_wanted = not self.is_disposed and len(self.idle) < self.bounds.kept and self._count_open() < self.limit
            is_kept = is_wanted and record.dbapi_connection is not None
            if is_kept:
                self.idle.append(_Idle(record, time.monotonic()))
                self.changed.notify()
            else:  # only a thread that has another connection may have room now
                self.changed.notify_all()
        if not is_kept:
            record.close()

    def keep_open(self) -> bool:
        """Restart the idle time of the newest connection. Return whether one is open. It needs no round trip."""
        with self.changed:
            if not self.idle:
                return any(record.dbapi_connection for record in self.holders)
            newest = self.idle[-1].record
            self.idle[-1] = _Idle(newest, time.monotonic())
            return not newest.dbapi_connection.was_closed()

    def close_idle(self) -> None:
        """Close the connections that have not been used for a while."""
        if self.pid != os.getpid():  # the parent still uses them
            return
        expired = []
        with self.changed:
            timeout, least = IDLE_TIMEOUT, 0
            if self.is_scarce:  # another client could take the place of the last one
                timeout, least = SPARE_TIMEOUT, 1
            while self.idle and self._count_open() > least and time.monotonic() > self.idle[0].since + timeout:
                expired.append(self.idle.pop(0).record)
            if self.is_scarce:
                self.limit = min(self.limit, self._count_open() + 1)
        for record in expired:
            record.close()

    def checkedin(self) -> int:
        return len(self.idle)

    def checkedout(self) -> int:
        return len(self.holders)

    def status(self) -> str:
        return f"{self.checkedin()} connections idle, {self.checkedout()} in use, at most {self.limit}"

    def dispose(self) -> None:
        with self.changed:
            self.is_disposed = True
            idle, self.idle = self.idle, []
            self.changed.notify_all()
        for each in idle:
            each.record.close()

    def recreate(self) -> "Pool":
        """Return an empty pool with the same listeners. It takes no lock, because a fork calls it."""
        return Pool(self._creator, self.bounds, dialect=self._dialect, _dispatch=self.dispatch)
