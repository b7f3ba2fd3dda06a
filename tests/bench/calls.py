"""The duration of single large calls: the forecast for 100,000 tasks, and applying 500 schedules."""

import http.client
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

from app import forecast as app_forecast
from bench import api, environment, load, mixed, scale
from bench.figures import Figure

SCHEDULES = scale.count(500)


def forecast() -> list[Figure]:
    """Measure how long a beat computes the forecast, and how long a client waits for the stored one."""
    mixed.fill(scale.count(mixed.TASKS))
    with environment.connection() as connection:  # as autovacuum does for tables of this size
        connection.execute("ANALYZE tasks, durations")
    with api.web() as port:
        return [_timed("forecast: compute", app_forecast.store), _request("forecast: read", port, "GET", "/forecast")]


def apply() -> list[Figure]:
    """Measure the request of `punctual apply`, with new and with unchanged schedules."""
    with load.running(beats=0):
        pass  # a worker announces its targets
    schedule = {"type": "cron", "expression": "0 9 * * *"}
    items = [{"name": f"t{number}", "target": load.TARGET, "schedule": schedule} for number in range(SCHEDULES)]
    body = {"items": items, "owner": "bench", "prune": True}
    with api.web() as port:
        return [
            _request(f"apply: {SCHEDULES} {kind}", port, "POST", "/tasks/import", body) for kind in ("new", "unchanged")
        ]


def _request(name: str, port: int, method: str, path: str, body: Any = None) -> Figure:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        return _timed(name, lambda: api._ask(connection, method, f"/api/v1{path}", body))


def _timed(name: str, call: Callable[[], object]) -> Figure:
    started = time.monotonic()
    call()
    return Figure(name=name, value=(time.monotonic() - started) * 1000, unit="ms")
