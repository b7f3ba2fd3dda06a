"""Limit the requests per minute of each key and address, counted in Redis for all web processes.

While Redis is down, each process counts by itself and logs this once.
"""

import logging
import threading
from collections.abc import Callable
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from typing import Any, NamedTuple, TypeVar

import flask
from limits import RateLimitItemPerMinute, WindowStats
from limits.storage import MemoryStorage, RedisStorage
from limits.strategies import RateLimiter, SlidingWindowCounterRateLimiter

from app import clock, settings
from app.redis import clients
from web.access import auth

Result = TypeVar("Result")

UNLIMITED = auth.PUBLIC.keys() - {"ui.sign_in", "ui.begin_sign_on", "ui.finish_sign_on", "ui.calendar"}
"""Endpoints without a limit: health checks and static files."""

log = logging.getLogger(__name__)


class Storage(RedisStorage):
    """Counts with our own client, because REDIS_URL may name Sentinels or a cluster."""

    def __init__(self, client: Any) -> None:
        self.client = client
        super().__init__("redis://", connection_pool=client.connection_pool)

    def get_connection(self, readonly: bool = False) -> Any:  # noqa: ARG002, FBT001, FBT002 - as in the base class
        return self.client


class Counter(NamedTuple):
    """The requests of one key or address. The fields are the arguments of a `RateLimiter`."""

    rate: RateLimitItemPerMinute
    prefix: str
    client: str
    scope: str


class Counters:
    """Counts in Redis, or in memory while Redis is unavailable."""

    def __init__(self) -> None:
        self.shared = SlidingWindowCounterRateLimiter(Storage(clients.client()))
        self.local = SlidingWindowCounterRateLimiter(MemoryStorage())
        self.is_down = False
        self.lock = threading.Lock()

    def add(self, counter: Counter) -> bool:
        """Count a request. Return False if it exceeds the limit."""
        return self._call(lambda limiter: limiter.hit(*counter))

    def read(self, counter: Counter) -> WindowStats:
        return self._call(lambda limiter: limiter.get_window_stats(*counter))

    def _call(self, step: Callable[[RateLimiter], Result]) -> Result:
        try:
            with clients.unless_silent():
                result = step(self.shared)
        except self.shared.storage.base_exceptions as exc:
            with self.lock:  # several threads may notice the outage at once
                if not self.is_down:
                    log.warning("Redis unavailable, this process counts requests by itself: %s", type(exc).__name__)
                self.is_down = True
            return step(self.local)
        self.is_down = False
        return result


class RequestLimits:
    """The hooks around each request. `flask.g.counter` is the counter that its response reports."""

    def __init__(self) -> None:
        self.config = settings.load()
        self.counters = Counters()

    def check_address(self) -> None:
        if not _is_limited():
            return
        address = _address()
        failures = _counter(self.config.PUNCTUAL_RATE_LIMIT_FAILED_AUTH, address, "anonymous")
        if failures and not auth.is_known_client():
            flask.g.counter = flask.g.failure_counter = failures
            if not self.counters.read(failures).remaining:
                flask.abort(HTTPStatus.TOO_MANY_REQUESTS)
        self._count(_counter(self.config.PUNCTUAL_RATE_LIMIT_PER_ADDRESS, address, "address"))

    def check_key(self) -> None:
        if actor := auth.actor():
            self._count(_counter(self.config.PUNCTUAL_RATE_LIMIT_PER_KEY, actor.id, "key"))

    def _count(self, counter: Counter | None) -> None:
        if counter:
            flask.g.counter = counter
            if not self.counters.add(counter):
                flask.abort(HTTPStatus.TOO_MANY_REQUESTS)

    def report(self, response: flask.Response) -> flask.Response:
        """Count a failed authentication, and add the headers."""
        counter: Counter | None = flask.g.get("counter")
        if response.status_code == HTTPStatus.UNAUTHORIZED and (failures := flask.g.get("failure_counter")):
            self.counters.add(failures)
            counter = failures
        if counter:
            window = self.counters.read(counter)
            reset_at = int(window.reset_time) + 1
            response.headers["RateLimit-Limit"] = str(counter.rate.amount)
            response.headers["RateLimit-Remaining"] = str(window.remaining)
            response.headers["RateLimit-Reset"] = str(reset_at)
            if response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
                response.headers["Retry-After"] = str(max(1, reset_at - int(clock.now().timestamp())))
        return response


def register(app: flask.Flask) -> None:
    """Install the limits.

    Addresses are counted before a key is looked up, so that many invalid keys do not cause queries. Keys are counted
    after `auth.identify`.
    """
    limits = RequestLimits()
    app.before_request(limits.check_address)
    app.before_request(auth.identify)
    app.before_request(limits.check_key)
    app.after_request(limits.report)


def _is_limited() -> bool:
    """Return whether the request counts. Unknown addresses below the API do, because they check a key too."""
    endpoint = flask.request.endpoint
    return endpoint not in UNLIMITED if endpoint else flask.request.path.startswith(auth.API)


def _counter(rate: int, client: str, scope: str) -> Counter | None:
    """Return None if the limit is off, or if the client uses a Unix socket and therefore has no address."""
    return Counter(RateLimitItemPerMinute(rate), "punctual", client, scope) if rate and client else None


def _address() -> str:
    """Return the client's address. Of IPv6 only the first 64 bits count, because one client controls the rest."""
    text = flask.request.remote_addr or ""
    try:
        address = ip_address(text)
    except ValueError:
        return text
    if address.version == 4:  # noqa: PLR2004 - the name of the protocol
        return text
    return str(address.ipv4_mapped or ip_network((address, 64), strict=False))
