"""The servers that the tests use, and databases on them. Must be imported before Punctual's modules."""

import json
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import make_url

from deploy.server.supervisor import StartError

# `script/test` starts servers for each worker of pytest-xdist. Its children inherit only the chosen ones.
if "PYTEST_XDIST_WORKER" in os.environ and "TEST_SERVERS" in os.environ:
    _worker = int(os.environ["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    os.environ |= json.loads(os.environ.pop("TEST_SERVERS"))[_worker]

ROOT = Path(__file__).parents[2]
GIVEN = {name: os.environ.get(name) for name in ("DATABASE_URL", "REDIS_URL", "BROKER_URL")}
DATABASE = f"punctual_test_{uuid4().hex[:8]}"
IN_CI = bool(os.environ.get("CI"))
"""In CI no requirement may be missing."""

SLOWDOWN = 3
"""How many times longer a wait may take on a busy machine. It never applies to the delay of a run."""

MAX_PAUSE = 0.3
"""Seconds to which the pause between two polls grows."""


def url_of(database: str) -> str:
    """Return the URL of a database on the given server."""
    return make_url(GIVEN["DATABASE_URL"]).set(database=database).render_as_string(hide_password=False)


BROKER = "rabbitmq" if (GIVEN["BROKER_URL"] or "").startswith("amqp") else "redis"
BROKERS = ["redis", pytest.param("rabbitmq", marks=pytest.mark.rabbitmq)]
ON_ONE_BROKER = pytest.mark.parametrize("stack", [BROKER], indirect=True)
"""Marks tests that do not depend on the broker. They run with one broker only."""


def need(what: str, *, there: object) -> None:
    """Skip a test if its requirement `what` is missing. In CI, fail instead."""
    if not there:
        message = f"needs {what}"
        pytest.fail(message) if IN_CI else pytest.skip(message)


def fetched(fetch, *args):
    """Return the result of a function of `drill.programs`. If it fails, skip the test or its module; in CI, fail."""
    try:
        return fetch(*args)
    except StartError as exc:
        if IN_CI:
            raise
        pytest.skip(f"needs a program that cannot be fetched: {exc}", allow_module_level=True)


@contextmanager
def new_database(name: str, template: str = "template1") -> Iterator[str]:
    """Create a database, yield its URL, and drop it at the end."""
    admin = make_url(GIVEN["DATABASE_URL"]).set(drivername="postgresql").render_as_string(hide_password=False)
    with closing(psycopg.connect(admin, autocommit=True)) as connection:
        connection.execute(f'CREATE DATABASE "{name}" TEMPLATE "{template}"')  # type: ignore[arg-type]
        # do not wait for the disk at each commit
        connection.execute(f'ALTER DATABASE "{name}" SET synchronous_commit = off')  # type: ignore[arg-type]
        try:
            yield url_of(name)
        finally:
            connection.execute(f'DROP DATABASE IF EXISTS "{name}" WITH (FORCE)')  # type: ignore[arg-type]


def poll(look, within=10.0, every=0.02):
    """Return the first true result of `look`. `within` is the most seconds that this takes on an idle machine.

    The pauses grow during a long wait, because a request every 20 ms would occupy half a core.
    """
    within *= SLOWDOWN
    began = time.monotonic()
    while not (value := look()):
        waited = time.monotonic() - began
        if waited > within:
            pytest.fail(f"not within {within} s: {value!r}")
        grown_pause = min(waited / 10, MAX_PAUSE)
        time.sleep(max(every, grown_pause))
    return value
