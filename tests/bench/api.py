"""Requests per second of the API with 100,000 tasks: two web processes of the Procfile, and clients beside them.

The clients share the machine's processors with web and PostgreSQL. With clients on a second machine the figures would
be higher.
"""

import http.client
import json
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from typing import Any

from app import settings
from bench import environment, load, pages, scale
from bench.figures import Figure
from deploy.server.supervisor import free_port

WEB = "gunicorn --config python:web.gunicorn_config web.main:app"
CLIENTS = 8
SECONDS = scale.pick(5, tiny=1)
BULK = scale.pick(1_000, tiny=5)
BULKS = scale.pick(20, tiny=4)
BULK_CLIENTS = 4

SendRequest = Callable[[http.client.HTTPConnection, int], None]


def api() -> list[Figure]:
    """Measure requests per second and their 99th percentile, one kind after the other, and bulk requests."""
    with load.running(beats=0):
        pass  # starts a worker, which announces its targets and is not needed afterwards
    pages.fill(runs=0)
    with web() as port:
        with environment.connection() as connection:
            [(task,)] = connection.execute("SELECT id FROM tasks LIMIT 1").fetchall()
        figures_ = [
            *_measure("GET /tasks/{id}", port, _get(f"/api/v1/tasks/{task}")),
            *_measure("GET /tasks", port, _get("/api/v1/tasks")),
            *_measure("POST /tasks", port, _post),
        ]
        return [*figures_, *_bulk(port)]


@contextmanager
def web() -> Iterator[int]:
    port = free_port()
    with environment.running({"web": WEB}, {"PORT": str(port), "HOST": "127.0.0.1"}):
        environment.wait(lambda: _answers(port), within=30, missing=lambda: "web did not answer")
        yield port


def _answers(port: int) -> bool:
    try:
        _ask(http.client.HTTPConnection("127.0.0.1", port, timeout=5), "GET", "/healthz")
    except OSError:
        return False
    return True


def _ask(connection: http.client.HTTPConnection, method: str, path: str, body: Any = None) -> bytes:
    key = settings.load().PUNCTUAL_ADMIN_KEY
    assert key is not None
    headers = {"Authorization": f"Bearer {key.get_secret_value()}", "Content-Type": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise environment.NotReached(f"{method} {path} answered {response.status}: {text[:200]!r}")
    return text


def _get(path: str) -> SendRequest:
    def ask(connection: http.client.HTTPConnection, _number: int) -> None:
        _ask(connection, "GET", path)

    return ask


def _post(connection: http.client.HTTPConnection, number: int) -> None:
    _ask(connection, "POST", "/api/v1/tasks", _body(number))


def _body(number: int) -> dict[str, Any]:
    schedule = {"type": "cron", "expression": f"{number % 60} {number % 24} * * *", "timezone": "Europe/Paris"}
    return {"target": load.TARGET, "labels": {"team": "bench"}, "schedule": schedule}


def _measure(name: str, port: int, ask: SendRequest) -> list[Figure]:
    """Let CLIENTS send one request after the other for SECONDS."""
    request_numbers, durations = count(), []
    end = time.monotonic() + SECONDS

    def client() -> None:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
        while (started := time.monotonic()) < end:
            ask(connection, next(request_numbers))
            durations.append(time.monotonic() - started)

    _run_concurrently(CLIENTS, client)
    p99 = statistics.quantiles(durations, n=100)[98]
    return [
        Figure(name=f"api: {name}", value=len(durations) / SECONDS, unit="request/s"),
        Figure(name=f"api: {name}, p99", value=p99 * 1000, unit="ms"),
    ]


def _bulk(port: int) -> list[Figure]:
    numbers, durations = count(), []

    def client() -> None:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        for _ in range(BULKS // BULK_CLIENTS):
            body = {"items": [_body(next(numbers)) for _ in range(BULK)]}
            started = time.monotonic()
            _ask(connection, "POST", "/api/v1/tasks/bulk", body)
            durations.append(time.monotonic() - started)

    started = time.monotonic()
    _run_concurrently(BULK_CLIENTS, client)
    total_seconds = time.monotonic() - started
    return [
        Figure(name=f"api: bulk of {BULK:,}", value=BULKS * BULK / total_seconds, unit="task/s"),
        Figure(name=f"api: bulk of {BULK:,}, a request", value=statistics.median(durations) * 1000, unit="ms"),
    ]


def _run_concurrently(number: int, work: Callable[[], None]) -> None:
    """Raise the error of a client, because the figure would lack its requests."""
    with ThreadPoolExecutor(number) as threads:
        futures = [threads.submit(work) for _ in range(number)]
    for future in futures:
        future.result()
