"""Prepares a worker whose threads connect to the broker while its main thread forks pool processes."""

import codecs
import functools
import importlib.util
import logging
import os
import sys
import threading
from collections.abc import Iterator
from typing import Any

from celery import Celery
from kombu.utils.objects import cached_property

from app import models


def prepare(app: Celery) -> None:
    """Keep children from waiting for a lock that a thread held during their fork. Call this before the threads start.

    The thread does not exist in the child, so it never releases the lock there.
    """
    import_for_connections(app)
    # Otherwise the first statement does this, with a lock that a child needs to record its outcomes. The models of a
    # project are left alone, because they may be incomplete.
    models.Base.registry.configure()
    importlib.import_module("importlib.readers")  # the first read of a package's data imports it
    _hold_logs_during_forks()
    _renew_property_locks()
    if pool_class := getattr(sys.modules.get("redis"), "ConnectionPool", None):  # an app may have its own `redis`
        _renew_pool_locks(pool_class)


def import_for_connections(app: Celery) -> None:
    """Import now what a connection needs. A child that is forked during an import waits for its lock forever."""
    if importlib.util.find_spec("librabbitmq") is None:
        # kombu tries this import for each new connection; with None it fails without taking the lock
        sys.modules["librabbitmq"] = None  # type: ignore[assignment]
    app.connection_for_write().get_transport_cls()
    codecs.lookup("idna")  # for host names


def _hold_logs_during_forks() -> None:
    """Wait for a thread that writes a log line, because the child would inherit the closed lock of the stream."""
    held = threading.local()  # several threads may fork, and the handlers may change meanwhile

    def acquire() -> None:
        held.handlers = []
        for handler in [*logging.getLogger("punctual").handlers, *logging.getLogger().handlers]:
            handler.acquire()
            held.handlers.append(handler)

    def release() -> None:
        for handler in held.handlers:
            handler.release()

    os.register_at_fork(before=acquire, after_in_parent=release)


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
        if name.startswith(("celery.", "kombu.")) and module is not None:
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
