"""Connects to one of a broker's addresses, without waiting again for the silent hosts.

Punctual's processes use this too. In a connected app, it affects only the connections that this package opens.
"""

import contextlib
import socket
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from celery import Celery
from kombu import Connection
from kombu.exceptions import OperationalError
from kombu.utils.url import parse_url

from punctual.execution import hosts

SCHEMES = ("amqp://", "amqps://", "pyamqp://", "redis://", "rediss://")
"""Other transports, such as that for Sentinels, read the list of addresses themselves."""

KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3, "TCP_USER_TIMEOUT": 4000}
"""Ends an idle connection to a dead machine within seconds. With py-amqp's defaults, that takes over a minute."""


def connect(connection: Connection, before_try: Callable[[], None] = lambda: None) -> hosts.Host:
    """Try each address once, except the failed ones. Return the host that has answered, or raise kombu's errors."""
    urls = connection.alt or [connection.as_uri(include_password=True)]
    return _connect_to_any(connection, hosts.worth_trying(urls, hosts.get), before_try)


def connect_app(connection: Connection) -> None:
    """Connect if an app lists several addresses. Try the failed ones last, because the app's code may see an error."""
    if connection.connected or len(connection.alt) <= 1 or not all(url.startswith(SCHEMES) for url in connection.alt):
        return
    if connection.failover_strategy not in connection.failover_strategies.values():  # the app has its own
        return
    # no check in the background, because the app may fork while that thread holds a lock of kombu
    _connect_to_any(connection, sorted(connection.alt, key=lambda url: hosts.get(url).has_failed), lambda: None)


def avoid_failed(connection: Connection) -> Connection:
    """Let a new connection that Celery opens by itself begin with an address that has not failed."""
    for number, url in enumerate(connection.alt):
        if not hosts.get(url).has_failed:
            for _ in range(number):
                connection.maybe_switch_next()
            break
    return connection


def note_timeout(host: hosts.Host, connection: Connection, error: Exception) -> None:
    """Avoid the present address of a connection until it accepts another one."""
    host.fail(error, partial(_check, connection.clone()))


def keepalive_options(app: Celery) -> dict[str, Any]:
    """Return the transport options for a connection to RabbitMQ that only listens. The app's own ones win."""
    ours = {getattr(socket, name): value for name, value in KEEPALIVE.items() if hasattr(socket, name)}
    return {"socket_settings": ours | (app.conf.broker_transport_options.get("socket_settings") or {})}


def _connect_to_any(connection: Connection, urls: Iterable[str], before_try: Callable[[], None]) -> hosts.Host:
    error = OperationalError("the broker has timed out, and has accepted no connection since then")
    for number, url in enumerate(urls):
        before_try()
        if connection.alt and (number or not _begins_with(connection, url)):
            connection.switch(url)
        host, started_at = hosts.get(url), time.monotonic()
        try:
            connection.ensure_connection(max_retries=0)
        except OperationalError as exc:
            error = exc
            if hosts.was_slow(started_at):
                note_timeout(host, connection, exc)
        else:
            host.recover()
            return host
    raise error


def _begins_with(connection: Connection, url: str) -> bool:
    """Return whether a connection is at its first address. A needless switch would drop settings like `broker_user`."""
    parts = parse_url(url)
    names = ("hostname", "port", "userid", "password", "virtual_host")
    return url == connection.alt[0] and all(parts[name] in {None, getattr(connection, name)} for name in names)


def _check(model: Connection) -> None:
    connection = model.clone()
    try:
        connection.ensure_connection(max_retries=0)
    finally:
        with contextlib.suppress(Exception):
            connection.collect()
