"""The upkeep of Django's database connections, which Django itself only does around web requests.

This module never imports Django, because a project may set it up at any time, or not use it at all.
"""

import contextlib
import sys
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

_checked: ContextVar[set[Any] | None] = ContextVar("checked", default=None)
"""The connections that the current call has used."""


class Checks:
    """A block whose code checks each open connection before its first use, and reconnects if it is broken.

    The check runs in the connection's own thread. So it also reaches the thread of the asynchronous ORM, whose
    connection must stay open after a run, because concurrent runs may have cursors in it.
    """

    def __enter__(self) -> None:
        if base := getattr(sys.modules.get("django.db.backends.base.base"), "BaseDatabaseWrapper", None):
            _check_before_use(base)
        self.previous = _checked.set(set())

    def __exit__(self, *_: object) -> None:
        _checked.reset(self.previous)


@cache
def _check_before_use(base: Any) -> None:
    ensure_connection = base.ensure_connection

    @wraps(ensure_connection)
    def ensure_usable_connection(database: Any) -> None:
        checked = _checked.get()
        if checked is not None and database not in checked:
            checked.add(database)
            if database.connection is not None and not database.in_atomic_block and not database.is_usable():
                database.close()
        ensure_connection(database)

    base.ensure_connection = ensure_usable_connection


def close_old() -> None:
    """Close this thread's connections that are broken, older than CONN_MAX_AGE, or still in a transaction."""
    for database in _databases():
        with contextlib.suppress(Exception):  # each driver raises other errors
            database.close_if_unusable_or_obsolete()
        if database.closed_in_transaction:  # it would never reconnect, because no code will leave its `atomic` block
            del sys.modules["django.db"].connections[database.alias]


def close_all(*, with_pools: bool = False) -> None:
    """Close all connections of this thread. Before a fork, also close their pools."""
    for database in _databases():
        with contextlib.suppress(Exception):  # as above
            database.close()
            if with_pools and hasattr(database, "close_pool"):
                database.close_pool()


def _databases() -> list[Any]:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return []
    if sys.modules["django"].VERSION < (4, 1):
        return list(connections.all())
    return list(connections.all(initialized_only=True))
