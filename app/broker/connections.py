"""Connections to the broker with short timeouts, and the queries that use them: pings and queue depths."""

import contextlib
import logging
from collections.abc import Iterable, Iterator
from functools import cache, partial
from typing import Any

from amqp import AccessRefused
from kombu import Connection

from app import errors, settings
from app.broker import celery_app, queue_names
from app.db import shards
from app.messages import CALLS_QUEUE, DEAD_LETTERS, async_queue
from app.process import liveness
from punctual.celery.shared import failover
from punctual.execution import hosts

CONNECT_TIMEOUT = 2.0
"""Seconds to wait for a connection to one address of the broker, for publishing, pings and queue depths."""

CLOSE_TIMEOUT = 0.3
"""Seconds to wait until the broker confirms that a connection is closed."""

SHORT_TIMEOUTS = {"read_timeout": 3, "write_timeout": 3, "socket_timeout": 3}
"""Seconds to wait for each response of the broker, for publishing, pings and queue depths."""

WAIT_LIMIT = 6.0
"""Seconds after which a beat's watchdog treats a wait for the broker as a hang. Longer than SHORT_TIMEOUTS, because a
busy machine adds delays."""

CONNECT_LIMIT = 12.0
"""Seconds after which the watchdog treats an attempt to connect as a hang. Longer than WAIT_LIMIT, because one host
name may have several addresses."""

log = logging.getLogger(__name__)


def depth(name: str) -> int | None:
    """Return the number of messages in a queue and in its queue for asynchronous runs, or None if it does not exist.

    Raise AccessRefused without a permission, because a caller would take None for an empty queue and resend its runs.
    """
    with open_connection() as connection:
        return _total_depth(connection, name)


def depths(names: Iterable[str]) -> dict[str, int | None]:
    """Return the depth of several queues, for all shards together. All are None if the broker is unavailable."""
    depths_by_queue: dict[str, int | None] = dict.fromkeys(names)
    try:
        with open_connection() as connection:
            for name in depths_by_queue:
                with contextlib.suppress(AccessRefused):
                    depths_by_queue[name] = _depth_in_all_shards(connection, name)
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("broker unavailable, cannot read the depth of queues: %r", exc)
    return depths_by_queue


@contextlib.contextmanager
def open_connection(timeout: float | None = None) -> Iterator[Connection]:
    """Open a connection with short timeouts, or with this one for connecting and for each response.

    It ends without a handshake, and RabbitMQ may then drop its last messages. So publish within `channel_of`, whose
    end waits until the broker has read them.
    """
    options = dict.fromkeys([*SHORT_TIMEOUTS, "socket_connect_timeout"], timeout) if timeout else SHORT_TIMEOUTS
    connection = celery_app.celery_app.connection_for_read(
        connect_timeout=timeout or CONNECT_TIMEOUT, heartbeat=celery_app.HEARTBEAT, transport_options=options
    )
    try:
        connect(connection)
        yield connection
    finally:
        close(connection)


def connect(connection: Connection) -> hosts.Host:
    """Try each address once, except the silent hosts. Return its host, or raise the transport's errors."""
    return failover.connect(connection, partial(liveness.mark, "connecting to the broker", CONNECT_LIMIT))


def mark_wait(step: str, waits: int = 1) -> None:
    """Record for the watchdog that this thread begins a step with up to `waits` waits for the broker."""
    liveness.mark(step, waits * WAIT_LIMIT)


def close(connection: Connection) -> None:
    """Close a connection and its channels. Never raise, and do not wait long for a silent broker."""
    mark_wait("closing the connection to the broker")
    with contextlib.suppress(Exception), _short_close(connection):
        connection.collect()


@contextlib.contextmanager
def _short_close(connection: Connection) -> Iterator[None]:
    transport = getattr(connection.connection, "transport", None) if connection.connected else None
    with transport.having_timeout(CLOSE_TIMEOUT) if transport is not None else contextlib.nullcontext():
        yield


@contextlib.contextmanager
def channel_of(connection: Connection) -> Iterator[Any]:
    """Open a channel for one command. Do not close it after a connection error, because that waits for the broker."""
    mark_wait("opening a channel")
    channel = connection.channel()
    mark_wait("asking the broker", 2)  # if the broker refuses, the driver reopens the channel before it raises
    try:
        yield channel
    except connection.channel_errors:
        _close(channel)
        raise
    _close(channel)


def _close(channel: Any) -> None:
    mark_wait("closing a channel")
    channel.close()


def _depth_in_all_shards(connection: Connection, name: str) -> int | None:
    by_broker_name = {}  # all shards share the queues of other apps
    for shard in range(shards.count()):
        with shards.on(shard):
            by_broker_name[queue_names.on_broker(name)] = _total_depth(connection, name)
    known = [depth for depth in by_broker_name.values() if depth is not None]
    return sum(known) if known else None


def _total_depth(connection: Connection, name: str) -> int | None:
    depth = _depth(connection, name)
    if depth is None or name in {CALLS_QUEUE, DEAD_LETTERS, *settings.load().external_queues}:
        return depth  # RabbitMQ logs an error for each query of a missing queue
    return depth + (_depth(connection, async_queue(name)) or 0)


def _depth(connection: Connection, name: str) -> int | None:
    try:
        with channel_of(connection) as channel:
            if name == CALLS_QUEUE and not celery_app.is_amqp():
                channel.priority_steps = celery_app.REDIS_CALL_PRIORITIES
            return int(channel.queue_declare(queue_names.on_broker(name), passive=True).message_count)
    except AccessRefused:
        _log_refusal(name)
        raise
    except connection.channel_errors:
        return None


@cache  # once per queue
def _log_refusal(name: str) -> None:
    log.warning(
        "cannot read the depth of queue %s: this user needs a permission on it, see docs/guides/operating/security.md",
        name,
    )


def ping() -> None:
    """Raise Unavailable if the broker does not answer."""
    try:
        with open_connection():
            pass
    except Exception as exc:
        raise errors.Unavailable("The broker is unavailable.") from exc
