"""Connect to the Redis in REDIS_URL."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.connection import parse_url
from redis.retry import Retry
from redis.sentinel import Sentinel

from app import errors, machine, settings
from app.process import liveness
from app.redis import cluster, private_authority
from app.settings import redis_url
from punctual.execution import hosts

SHORT_TIMEOUT = 0.3
"""Seconds for which a request to the API waits for Redis."""


class MarkingRetry(Retry):
    """Sets a liveness mark before and after each try. The client's timeouts limit each try, but not their sum."""

    def __init__(self, longest_try: float, *, repeats_timeouts: bool = True) -> None:
        # retry once for a stale connection; the default of redis-py would wait several seconds in between
        super().__init__(NoBackoff(), retries=1, supported_errors=(redis.ConnectionError,))
        if repeats_timeouts:
            self.update_supported_errors([redis.TimeoutError, TimeoutError])
        self.wait_limit = max(liveness.HANG_TIMEOUT, longest_try + 1)

    def call_with_retry(self, do: Callable[[], Any], *args: Any, **options: Any) -> Any:
        def marked() -> Any:
            liveness.mark("Redis", self.wait_limit)
            answer = do()
            liveness.mark("Redis answered", self.wait_limit)  # if this try only connected, the command follows
            return answer

        return super().call_with_retry(marked, *args, **options)


class SentinelClient(redis.Redis):
    """Asks one Sentinel, unless it has timed out. During a failover, redis-py asks all of them for each retry."""

    def sentinel_masters(self) -> Any:
        options = self.get_connection_kwargs()
        host = hosts.get(options["host"], options["port"], options["socket_timeout"])
        if host.has_failed:
            host.start_check()
            raise redis.TimeoutError(host.reason)
        try:
            return super().sentinel_masters()
        except redis.TimeoutError as exc:
            host.fail(exc, super().sentinel_masters)
            raise


def connect(**options: Any) -> redis.Redis:
    """Create a client for the Redis in REDIS_URL: a server, a socket, a cluster, or a master behind Sentinels."""
    url = redis_url.parse(settings.load().REDIS_URL.get_secret_value())
    limits = {"socket_timeout": 2, "socket_connect_timeout": 1}
    # another program may have written invalid UTF-8; it must be readable, so that the entry can be quarantined
    options = {"decode_responses": True, "encoding_errors": "surrogateescape"} | limits | options
    effective = options | parse_url(url.plain)  # type: ignore[no-untyped-call]  # the URL may have other timeouts
    options.setdefault("retry", MarkingRetry(effective["socket_connect_timeout"] + effective["socket_timeout"]))
    if url.service is not None:
        return _master(url, options)
    created = cluster.Client(url, **options)
    if machine.joined_name():
        private_authority.use_in(created)
    return created


def _master(url: redis_url.RedisUrl, options: dict[str, Any]) -> redis.Redis:
    """Create a client for the master. The Sentinels share its timeouts and TLS options, but not its login."""
    options = options | parse_url(url.plain)  # type: ignore[no-untyped-call]
    if options.pop("connection_class", None):
        options["ssl"] = True
    options = {name: value for name, value in options.items() if name not in {"host", "port"}}
    shared = {name: value for name, value in options.items() if name.startswith(("socket_", "ssl"))}
    longest_try = options["socket_connect_timeout"] + options["socket_timeout"]
    shared["retry"] = MarkingRetry(longest_try, repeats_timeouts=False)
    login = {"username": url.sentinel_username, "password": url.sentinel_password}
    sentinel = Sentinel([], **options)  # type: ignore[no-untyped-call]
    sentinel.sentinels = [SentinelClient(host, port, **shared | login) for host, port in url.hosts]
    master: redis.Redis = sentinel.master_for(url.service)  # type: ignore[no-untyped-call]
    return master


@cache
def client() -> redis.Redis:
    """Return the client of this process. Its timeouts are short, because Redis must not slow the API down."""
    return connect(socket_timeout=SHORT_TIMEOUT, socket_connect_timeout=SHORT_TIMEOUT)


@contextmanager
def unless_silent() -> Iterator[None]:
    """Guard the optional calls of a request. After a timeout, raise RedisError at once until Redis answers a ping."""
    host = hosts.get("Redis", settings.load().REDIS_URL)
    if not host.is_usable():
        raise redis.ConnectionError(host.reason)
    started_at = time.monotonic()
    try:
        yield
    except redis.RedisError as exc:
        if time.monotonic() - started_at >= SHORT_TIMEOUT:  # Sentinels and clusters turn a timeout into other errors
            host.fail(exc, ping)
        raise


def ping() -> None:
    """Raise Unavailable if Redis does not answer."""
    try:
        client().ping()
    except redis.RedisError as exc:
        raise errors.Unavailable("Redis is unavailable.") from exc
