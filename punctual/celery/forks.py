"""Prepares a worker whose threads connect to the broker while its main thread forks pool processes."""

import codecs
import functools
import importlib.util
import os
import sys
import threading
from collections.abc import Iterator
from typing import Any

from celery import Celery
from kombu.utils.objects import cached_property


def prepare(app: Celery) -> None:
    """Keep children from waiting for a lock that a thread held during their fork. Call this before the threads start.

    The thread does not exist in the child, so it never releases the lock there.
    """
    import_for_connections(app)
    _renew_property_locks()
    if redis := sys.modules.get("redis"):
        _renew_pool_locks(redis.ConnectionPool)


def import_for_connections(app: Celery) -> None:
    """Import now what a connection needs. A child that is forked during an import waits for its lock forever."""
    if importlib.util.find_spec("librabbitmq") is None:
        # kombu tries this import for each new connection; with None it fails without taking the lock
        sys.modules["librabbitmq"] = None  # type: ignore[assignment]
    app.connection_for_write().get_transport_cls()
    codecs.lookup("idna")  # for host names


def _renew_property_locks() -> None:
    """Give each child new locks for kombu's cached properties. Each has one lock for all objects, and for each read."""
    properties = set(_cached_properties())

    def renew() -> None:
        for each in properties:
            each.lock = threading.RLock()

    os.register_at_fork(after_in_child=renew)


def _cached_properties() -> Iterator[Any]:
    """Yield the cached properties of Celery's and kombu's classes. `isinstance` would evaluate Celery's proxies."""
    for name, module in sys.modules.copy().items():
        if module and name.startswith(("celery.", "kombu.")):
            classes = [value for value in vars(module).values() if issubclass(type(value), type)]
            for each in classes:
                yield from (value for value in vars(each).values() if type(value) is cached_property)


def _renew_pool_locks(pool_class: Any) -> None:
    """Give an inherited pool of Redis connections a new lock before it is reset.

    kombu resets the pools of all threads in each child, and newer versions of redis-py take the old lock for that.
    """
    reset = pool_class.reset

    @functools.wraps(reset)
    def reset_with_new_lock(pool: Any) -> None:
        if getattr(pool, "pid", os.getpid()) != os.getpid():
            pool._lock = threading.RLock()  # noqa: SLF001 - redis-py has no other way
        reset(pool)

    pool_class.reset = reset_with_new_lock
