"""The environment of a measurement: given or embedded servers, a separate database, and processes that use them.

Redis and the queues are emptied before each measurement. So a given Redis or broker must hold no other data: `stores`
refuses to use it otherwise.
"""

import math
import os
import secrets
import shlex
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from subprocess import run
from typing import Any

import psycopg
from sqlalchemy import make_url

from bench import scale
from deploy.server import supervisor
from deploy.server.stores import embedded_stores

ROOT = Path(__file__).parents[2]
TABLES = """
    tasks, task_terms, task_versions, runs, attempts, output, rollups, durations, incidents, keys, audit,
    saved_responses, sources, source_entries, source_gates, obstacles, unchecked_tasks, survey
"""
PARTITIONED = ("runs", "attempts", "output")
STOCK_QUEUE = "stock"

AGE_IN_MONTHS = 12
"""The past months that the default retention keeps."""

LAST_OUTPUT: deque[str] = deque(maxlen=30)
"""The last output of the processes, which is shown only if a measurement fails."""

NOT_EMPTY_ERROR = (
    "{name} is not empty, and the benchmarks would empty it. Use a separate one, or omit the setting to start one."
)


class ForeignData(Exception):
    """A given server holds other data."""


class NotReached(Exception):
    """An expected state was not reached in time. The message says which."""


@contextmanager
def stores() -> Iterator[Path | None]:
    """Set the settings to separate databases, for this process and its children. May raise ForeignData.

    Yield the log of PostgreSQL, or None if the server was given.
    """
    with tempfile.TemporaryDirectory(prefix="punctual-bench-") as folder:
        data = Path(folder)
        data.chmod(0o711)  # root's embedded PostgreSQL runs as another account, which must pass this folder
        with embedded_stores.stores(data) as urls:
            os.environ |= urls | {"LOG_LEVEL": "WARNING", supervisor.DATA_VARIABLE: str(data)}
            os.environ |= {"SECRET_KEY": secrets.token_hex(), "PUNCTUAL_ADMIN_KEY": secrets.token_hex()}
            os.environ |= {"PUNCTUAL_RATE_LIMIT_PER_KEY": "0", "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "0"}
            os.environ["PUNCTUAL_HTTP_ALLOW_PRIVATE"] = "on"  # the HTTP calls stay on this machine
            os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
            with _database(f"punctual_bench_{os.getpid()}"):
                os.environ |= _stock()
                _check_empty()
                yield data / "postgresql.log" if "DATABASE_URL" in urls else None
                clean()


def clean(shards: int = 1) -> None:
    """Empty the tables, Redis and the queues. The announced targets stay."""
    from app import messages  # noqa: PLC0415 - as below

    for queue in (*_queues(), *(f"shard{shard}.{messages.DEFAULT_QUEUE}" for shard in range(1, shards))):
        _purge(queue)
        _purge(messages.async_queue(queue))
    client().flushdb()
    with connection() as database:
        database.execute(f"TRUNCATE {TABLES}")
        database.execute("DROP TABLE IF EXISTS celery_taskmeta, celery_tasksetmeta, apscheduler_jobs")
    set_age(months=AGE_IN_MONTHS)


def set_age(*, months: int) -> None:
    """Give the empty tables the partitions of so many past months, because each slows down query plans."""
    month = datetime.now(UTC).date()
    with connection() as database:
        for number in range(AGE_IN_MONTHS):
            month = previous_month(month)
            if number < months:
                add_month(database, month)
                continue
            for table in PARTITIONED:
                database.execute(f"DROP TABLE IF EXISTS {table}_{month:%Y_%m}")


def add_month(database: psycopg.Connection[Any], month: date) -> None:
    """Create the missing partitions of the month that begins on this day."""
    bounds = f"FROM ('{month} UTC') TO ('{next_month(month)} UTC')"
    for table in PARTITIONED:
        database.execute(f"CREATE TABLE IF NOT EXISTS {table}_{month:%Y_%m} PARTITION OF {table} FOR VALUES {bounds}")


def previous_month(day: date) -> date:
    return (day.replace(day=1) - timedelta(days=1)).replace(day=1)


def next_month(day: date) -> date:
    return (day.replace(day=1) + timedelta(days=32)).replace(day=1)


def client() -> Any:
    """Return a client of the Redis at REDIS_URL."""
    from app.redis import clients  # noqa: PLC0415 - reads the settings, which are set only now

    return clients.connect(socket_timeout=60)


def connection() -> psycopg.Connection[Any]:
    """Return a connection without the product's time limits, to fill and empty tables."""
    url = make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql")
    return psycopg.connect(url.render_as_string(hide_password=False), autocommit=True)


@contextmanager
def running(lines: Mapping[str, str], env: Mapping[str, str] | None = None) -> Iterator[None]:
    """Run processes, given by name and command, and stop them at the end."""
    environment = os.environ | (env or {})
    processes = [
        supervisor.SupervisedProcess(_program(name, line, environment), _record_output) for name, line in lines.items()
    ]
    try:
        for process in processes:
            process.start()
        yield
    finally:
        supervisor.stop(processes)


def wait(
    ready: Callable[[], bool],
    *,
    within: float,
    missing: Callable[[], str],
    every: float = 0.1,
    max_pause: float = math.inf,
) -> None:
    """Poll until ready. Raise Missing at the deadline.

    A slow check is repeated less often, so that polling does not affect the measurement.
    """
    within = scale.timeout(within)
    end = time.monotonic() + within
    while True:
        started = time.monotonic()
        if ready():
            return
        if started > end:
            raise NotReached(f"after {within:.0f} s {missing()}")
        pause = max(every, 20 * (time.monotonic() - started))
        time.sleep(min(pause, max_pause))


def _record_output(name: str, line: str) -> None:
    LAST_OUTPUT.append(f"{name}: {line}")


def _program(name: str, line: str, env: Mapping[str, str]) -> supervisor.Program:
    return supervisor.Program(name=name, argv=[sys.executable, "-m", *shlex.split(line)], cwd=ROOT, env=env)


@contextmanager
def _database(name: str) -> Iterator[None]:
    url = make_url(os.environ["DATABASE_URL"])
    admin = url.set(drivername="postgresql").render_as_string(hide_password=False)
    with closing(psycopg.connect(admin, autocommit=True)) as server:
        server.execute(f'CREATE DATABASE "{name}"')
        os.environ["DATABASE_URL"] = url.set(database=name).render_as_string(hide_password=False)
        try:
            run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=ROOT, check=True)
            yield
        finally:
            from app import db  # noqa: PLC0415 - as above

            db.engines().dispose()
            server.execute(f'DROP DATABASE "{name}" WITH (FORCE)')


def _stock() -> dict[str, str]:
    """Return the same servers for stock Celery. Its result table has no time zones, so its sessions use UTC."""
    database = make_url(os.environ["DATABASE_URL"]).update_query_dict({"options": "-c timezone=UTC"})
    return {
        "STOCK_BROKER_URL": os.environ["BROKER_URL"],
        "STOCK_REDIS_URL": os.environ["REDIS_URL"],
        "STOCK_RESULT_BACKEND": f"db+{database.render_as_string(hide_password=False)}",
    }


def _check_empty() -> None:
    if keys := client().dbsize():
        raise ForeignData(NOT_EMPTY_ERROR.format(name=f"the Redis database of TEST_REDIS_URL, with {keys} keys,"))
    for queue in _queues():
        if _messages(queue):
            raise ForeignData(NOT_EMPTY_ERROR.format(name=f"queue {queue!r} of TEST_BROKERS"))


def _queues() -> tuple[str, ...]:
    from app import messages  # noqa: PLC0415

    return messages.DEFAULT_QUEUE, messages.CALLS_QUEUE, messages.DEAD_LETTERS, STOCK_QUEUE


def _messages(queue: str) -> int:
    from app.broker import connections  # noqa: PLC0415

    return connections.depth(queue) or 0


def _purge(queue: str) -> None:
    from app.broker import celery_app  # noqa: PLC0415

    with celery_app.celery_app.connection_for_write() as connection_:
        try:
            connection_.default_channel.queue_purge(queue)
        except connection_.channel_errors:  # the queue does not exist
            return
