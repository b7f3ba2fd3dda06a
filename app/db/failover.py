"""Connects to one of PostgreSQL's addresses, without waiting again for the silent hosts."""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import psycopg

from punctual.execution import hosts

Opened = TypeVar("Opened")

Attempt = Mapping[str, Any]
"""libpq's parameters for one address of one host."""


def connect(attempts: Sequence[Attempt], open_one: Callable[..., Opened]) -> tuple[Opened, hosts.Host]:
    """Return the first connection that succeeds, with its host. Raise OperationalError with all reasons."""
    reasons = {}
    for attempt in hosts.worth_trying(attempts, _host):
        host, started_at = _host(attempt), time.monotonic()
        try:
            connection = open_one(**attempt)
        except psycopg.OperationalError as exc:
            reasons[host] = str(exc)
            if hosts.was_slow(started_at):
                host.fail(exc, partial(_check, attempt))
            continue
        host.recover()  # another thread may have timed out meanwhile
        for other in map(_host, attempts):
            other.is_replaced = other.has_failed
        return connection, host
    lines = []
    for attempt in attempts:
        reason = reasons.get(_host(attempt), _host(attempt).reason)
        lines.append(f"host {attempt.get('host') or attempt.get('hostaddr')!r}: {reason}")
    raise psycopg.OperationalError("; ".join(lines))


def _host(attempt: Attempt) -> hosts.Host:
    names = ("host", "hostaddr", "port", "dbname", "user", "target_session_attrs")
    return hosts.get(*(attempt.get(name) for name in names))


def _check(attempt: Attempt) -> None:
    parameters: Attempt = {**attempt, "target_session_attrs": "any"}  # a former primary returns as a standby
    psycopg.connect(**parameters).close()
