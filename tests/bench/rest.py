"""Processor time of a request, in Python and PostgreSQL, against a bare Flask and SQLAlchemy view of the same table.

Both apps are called through WSGI with prepared requests, because the cost of a client or server would lower the ratio.
Punctual gets an editor's key, and counts all rate limits. PostgreSQL must run on this machine.
"""

import os
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from unittest import mock
from uuid import UUID, uuid4

import flask
import psutil
from sqlalchemy import Engine, create_engine, inspect
from sqlalchemy.orm import Session
from werkzeug.test import create_environ

from app import db, settings
from app.models import Target, Task
from bench import environment, scale
from bench.figures import Figure
from web import main

TASKS = "/api/v1/tasks"
STORED_TASKS = scale.count(500)
TURNS = 3
REQUESTS = scale.pick(60, tiny=2)
"""Requests to one app in each turn."""

WARM_UP = scale.pick(20, tiny=2)
LIMITS = {"PUNCTUAL_RATE_LIMIT_PER_KEY": "1000000", "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "2000000"}
COLUMNS = [column.key for column in inspect(Task).column_attrs if not column.deferred]

Json = dict[str, Any]


def rest() -> list[Figure]:
    with apps() as (by_name, key, ids):
        return [figure for method in ("GET", "POST") for figure in _compare(by_name, method, key, ids)]


@contextmanager
def apps() -> Iterator[tuple[dict[str, flask.Flask], str, list[str]]]:
    """Yield both apps by name, an editor's key, and the ids of stored tasks."""
    with mock.patch.dict(os.environ, LIMITS):
        settings.load.cache_clear()
        app = main.create_app()
    settings.load.cache_clear()
    with db.transaction() as session:
        target = {"name": "reports.send", "queue": "default", "signature": "(number)", "documentation": ""}
        session.merge(Target(**target, last_seen_at=db.now(session)))
    client, admin = app.test_client(), {"Authorization": f"Bearer {settings.load().admin_keys[0]}"}
    key = client.post("/api/v1/keys", json={"name": "bench", "role": "editor"}, headers=admin).get_json()["key"]
    stored = client.post(f"{TASKS}/bulk", json={"items": [_body(n) for n in range(STORED_TASKS)]}, headers=admin)
    ids = [task["id"] for task in stored.get_json()["items"]]
    engine = create_engine(settings.load().DATABASE_URL.get_secret_value())
    try:
        yield {"Punctual": app, "bare": _bare_app(engine, UUID(ids[0]))}, key, ids
    finally:
        engine.dispose()


def _bare_app(engine: Engine, example: UUID) -> flask.Flask:
    """Return an app that checks nothing. New rows get their other columns from the task `example`."""
    app = flask.Flask("bare")
    with Session(engine) as session:
        row = session.get_one(Task, example)
        defaults = {name: getattr(row, name) for name in COLUMNS}

    @app.get(f"{TASKS}/<uuid:task_id>")
    def show(task_id: UUID) -> Json:
        with Session(engine) as session, session.begin():
            return _dump(session.get_one(Task, task_id))

    @app.post(TASKS)
    def create() -> tuple[Json, int]:
        with Session(engine) as session, session.begin():
            task = Task(**defaults | flask.request.get_json() | {"id": uuid4()})
            session.add(task)
            return _dump(task), 201

    return app


def _dump(task: Task) -> Json:
    values = {name: getattr(task, name) for name in COLUMNS}
    return {name: value.total_seconds() if isinstance(value, timedelta) else value for name, value in values.items()}


def _body(number: int) -> Json:
    schedule = {"type": "cron", "expression": f"{number % 60} {number % 23} * * *", "timezone": "Europe/Paris"}
    call = {"target": "reports.send", "kwargs": {"number": number}}
    return call | {"name": uuid4().hex, "labels": {"team": "bench"}, "schedule": schedule}


def prepare(method: str, key: str, ids: list[str], numbers: range) -> list[Json]:
    headers = {"Authorization": f"Bearer {key}"}
    options = {"method": method, "headers": headers, "environ_base": {"REMOTE_ADDR": "127.0.0.1"}}
    if method == "GET":
        return [create_environ(f"{TASKS}/{ids[number % len(ids)]}", **options) for number in numbers]
    return [create_environ(TASKS, json=_body(number), **options) for number in numbers]


def send(app: flask.Flask, requests: list[Json]) -> None:
    def check(status: str, *_: Any) -> Any:
        if not status.startswith("2"):
            raise environment.NotReached(f"{app.name} answered {status}")

    for request in requests:
        b"".join(app(request, check))


def _compare(by_name: dict[str, flask.Flask], method: str, key: str, ids: list[str]) -> Iterator[Figure]:
    for app in by_name.values():
        send(app, prepare(method, key, ids, range(WARM_UP)))
    backends = _backends()
    seconds: dict[tuple[str, str], float] = defaultdict(float)
    for turn in range(TURNS):
        for name, app in by_name.items():
            requests = prepare(method, key, ids, range(turn * REQUESTS, (turn + 1) * REQUESTS))
            postgresql, python = _processor_time(backends), time.process_time()
            send(app, requests)
            seconds[name, "Python"] += time.process_time() - python
            seconds[name, "PostgreSQL"] += _processor_time(backends) - postgresql
    for (name, part), value in seconds.items():
        yield Figure(name=f"rest: {method} a task, {name}, {part}", value=value * 1000 / TURNS / REQUESTS, unit="ms")
    punctual, bare = (seconds[name, "Python"] + seconds[name, "PostgreSQL"] for name in by_name)
    yield Figure(name=f"rest: {method} a task, against the bare view", value=punctual / bare, unit="times")


def _backends() -> list[psutil.Process]:
    with environment.connection() as connection:
        rows = connection.execute("""
            SELECT pid FROM pg_stat_activity
            WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
        """).fetchall()
    if not all(psutil.pid_exists(pid) and "postgres" in psutil.Process(pid).name() for (pid,) in rows):
        raise environment.NotReached("PostgreSQL must run on this machine. Omit TEST_DATABASE_URL to start one.")
    return [psutil.Process(pid) for (pid,) in rows]


def _processor_time(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)
