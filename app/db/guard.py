"""The guard, which ends the waits for a PostgreSQL server that no longer answers."""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import psycopg

from app.db import stalls

TIMEOUT_SECONDS = 6.0
"""Maximum duration of a transaction, including waits for the server. Normal transactions are far shorter."""

CHECK_INTERVAL = 3.0
"""Maximum number of seconds between two calls of the guard's `on_check`."""

WAIT_LIMIT = TIMEOUT_SECONDS * 1.1 + 2
"""Seconds after which a beat's watchdog treats a wait for PostgreSQL as a hang. The guard ends the wait earlier."""


@dataclass
class WatchedConnection:
    """A connection that is in use and that the guard watches."""

    connection: psycopg.Connection[Any]
    deadline: float
    """Deadline of its transaction, on the monotonic clock."""
    is_over: bool = False
    """Whether the guard has shut the connection down."""


class TransactionGuard:
    """Ends transactions that take longer than TIMEOUT_SECONDS, from a separate thread.

    If the network fails, the server cannot report its timeouts to this process. TCP timeouts do not help if a device on
    the way still answers. The guard therefore shuts down the socket that the driver uses, and the driver raises the
    same error as for any lost connection.
    """

    def __init__(self, on_check: Callable[[], None] = lambda: None) -> None:
        self.on_check = on_check
        """Other work for the thread of the guard. It must not wait."""
        self.lock = threading.Lock()
        self.running: dict[int, WatchedConnection] = {}
        self.pid: int | None = None

    def begin(self, connection: Any, record: Any, _proxy: Any) -> None:
        """Watch a connection that was opened or taken from the pool."""
        if self.pid != os.getpid():  # threads do not survive a fork
            self.lock, self.running, self.pid = threading.Lock(), {}, os.getpid()
            threading.Thread(target=self._watch, name="guard", daemon=True).start()
        with self.lock:
            watched = WatchedConnection(connection=connection, deadline=time.monotonic() + TIMEOUT_SECONDS)
            self.running[id(record)] = record.info[WatchedConnection] = watched

    def end(self, _connection: Any, record: Any, *_: Any) -> None:
        """Stop watching a connection that was returned to the pool or is about to be closed.

        Afterwards, another socket may get the same file descriptor.
        """
        with self.lock:
            self.running.pop(id(record), None)

    def _watch(self) -> None:
        while True:
            self.on_check()
            time.sleep(self._end_overdue())

    def _end_overdue(self) -> float:
        """Shut down the overdue connections. Return the seconds until the next check."""
        with self.lock:
            now = time.monotonic()
            # a deadline that another thread sets during the pause is at least TIMEOUT_SECONDS away
            pause = min(TIMEOUT_SECONDS, CHECK_INTERVAL)
            for key, watched in tuple(self.running.items()):
                if watched.deadline > now:
                    pause = min(pause, watched.deadline - now)
                    continue
                del self.running[key]
                watched.is_over = True
                _shut_down(watched.connection)
        return pause


def count_if_abandoned(shard: int, _connection: Any, record: Any, *_: Any) -> None:
    """Count an invalidated connection if the guard has shut it down, because the server may keep its end open."""
    watched = record.info.get(WatchedConnection)
    if watched and watched.is_over:
        stalls.note_abandoned(shard)


@contextlib.contextmanager
def watch_once(connection: psycopg.Connection[Any]) -> Iterator[None]:
    """Limit the use of a connection outside of a pool. No thread remains, so the process may fork afterwards."""
    timer = threading.Timer(TIMEOUT_SECONDS, _shut_down, [connection])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


def _shut_down(connection: psycopg.Connection[Any]) -> None:
    # The pool closes a connection without an event if its first statements fail, and another socket may get its
    # descriptor. So the descriptor is read only now, which raises if the connection is closed.
    with (
        contextlib.suppress(OSError, psycopg.OperationalError),
        socket.socket(fileno=os.dup(connection.fileno())) as duplicate,
    ):
        if not connection.closed:  # its thread may have closed it just before `dup`
            duplicate.shutdown(socket.SHUT_RDWR)
