"""Fixtures for PostgreSQL, Redis and the broker, each of which starts empty.

`script/test` or plain_pytest.py sets the three URLs, by default to servers that it starts. The database is created for
each session and emptied for each test. The broker's virtual host and the Redis database must belong to the tests,
because they are emptied too.
"""

import gc
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path
from unittest import mock
from uuid import UUID

import hypothesis
import psycopg
import pytest
from playwright.sync_api import Browser, expect, sync_playwright
from sqlalchemy import Engine, NullPool, create_engine, event, make_url
from suite import plan
from support import database_timeouts, loopback, own_server, quick_start, tables
from support.receivers import box, receiver, sink_fixture, slow_receiver  # noqa: F401 - fixtures
from support.stores import DATABASE, GIVEN, ROOT, need, new_database, poll, url_of

from app import clock

pytest_plugins = ["levels", "timeouts", "server_log", "suite.reports"]

CHROMIUM_OPTIONS = [
    "--no-sandbox",  # root has none
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
]

# Child processes import the drill and the targets of the tests.
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(ROOT / "tests"), os.environ.get("PYTHONPATH")]))

# Punctual's modules read the settings when they are imported, so these must be set before the first import.
# Unit tests need no servers: without them, the URLs name a closed port.
os.environ |= {
    "DATABASE_URL": url_of(DATABASE) if GIVEN["DATABASE_URL"] else "postgresql+psycopg://127.0.0.1:1/none",
    "REDIS_URL": GIVEN["REDIS_URL"] or "redis://127.0.0.1:1/0",
    "BROKER_URL": GIVEN["BROKER_URL"] or "redis://127.0.0.1:1/1",
    "SECRET_KEY": "a key that signs sessions in tests only",
    "PUNCTUAL_ADMIN_KEY": "punctual-test-key-for-every-test-here",
    "LOG_FORMAT": "console",
    # the tests send more requests than a client may; tests of the limits set their own
    "PUNCTUAL_RATE_LIMIT_PER_KEY": "0",
    "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "0",
    "PUNCTUAL_RATE_LIMIT_FAILED_AUTH": "0",
}


def pytest_configure(config):
    # by default, Hypothesis tries other examples in each run, and fails a test if the machine is slow
    hypothesis.settings.register_profile(
        "repeatable", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
    )
    hypothesis.settings.load_profile("repeatable")
    config.addinivalue_line("markers", "real_clock: time passes in this test; by default it stands almost still")
    config.addinivalue_line("markers", "real_timeouts: keeps the database timeouts of production")
    quick_start.apply()
    folder = tempfile.mkdtemp(prefix="punctual-loopback-")
    config.add_cleanup(lambda: shutil.rmtree(folder))
    loopback.guard_with_children(Path(folder, "refusals"), GIVEN.values())


def pytest_collection_finish():
    database_timeouts.lift()
    gc.freeze()  # scanning the collected tests would pause this process again and again


@pytest.fixture(autouse=True, scope="module")
def _freeze_survivors():
    """Exclude the objects that outlive a file from later collections, because a test may fork or collect often."""
    yield
    gc.collect()
    gc.freeze()


def _fail_after_refusals():
    yield
    if refusals := loopback.take_refusals():
        pytest.fail(f"tried to leave this machine: {'; '.join(sorted(set(refusals)))}", pytrace=False)


loopback_only = pytest.fixture(_fail_after_refusals, autouse=True, name="loopback_only")
# for fixtures that end after the last test
loopback_only_session = pytest.fixture(
    _fail_after_refusals, autouse=True, scope="session", name="loopback_only_session"
)


@pytest.fixture(autouse=True, scope="module")
def _autovacuum(request):
    """Keep autovacuum away from in-process tests, because it would change their query plans at any moment."""
    own_server.configure({"autovacuum": "on" if plan.has_stacks(request.node.nodeid) else "off"})


@pytest.fixture(autouse=True)
def _real_timeouts(request):
    if not request.node.get_closest_marker("real_timeouts"):
        yield
        return
    from support.shards import forget_connections  # noqa: PLC0415 - only after the environment is set

    from app.redis import clients  # noqa: PLC0415

    database_timeouts.restore()
    forget_connections()
    clients.client.cache_clear()
    yield
    database_timeouts.lift()
    forget_connections()
    clients.client.cache_clear()


@pytest.fixture(autouse=True)
def _forget_failed_hosts():
    from punctual.execution import hosts  # noqa: PLC0415

    hosts._known.clear()


@pytest.fixture(autouse=True)
def still_clock(request):
    """The clock of this process and of its database, or None if the test needs real time."""
    if request.node.get_closest_marker("real_clock") or plan.has_stacks(request.node.nodeid):
        yield None
        return
    from support.still_clock import StillClock  # noqa: PLC0415 - only after the environment is set

    with pytest.MonkeyPatch.context() as monkeypatch:
        yield StillClock(monkeypatch)


@pytest.fixture(scope="session")
def template() -> Iterator[str]:
    """Yield the name of a migrated, empty database without connections, from which others are cloned."""
    assert all(GIVEN.values()), "unit tests get no servers: move this test to tests/integration"
    name = f"{DATABASE}_template"
    with new_database(name) as url:
        env = os.environ | {"DATABASE_URL": url}
        subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=ROOT, env=env, check=True)
        yield name


@pytest.fixture(scope="session")
def migrated(template: str) -> Iterator[str]:
    """Yield the URL of this process's database."""
    with new_database(DATABASE, template) as url:
        yield url
        from app import db  # noqa: PLC0415 - only after the environment is set

        db.engines().dispose()


@pytest.fixture(scope="module")
def _restore_database_clock(migrated):
    """Give the next file the real clock. Not after each test, because it closes all connections."""
    from support import database_clock  # noqa: PLC0415

    yield
    database_clock.restore()


@pytest.fixture(scope="module")
def _drop_added_partitions(migrated):
    """Keep the months that a moved clock has added from the next file, whose queries would search them too."""
    engine = create_engine(make_url(migrated).set(drivername="postgresql+psycopg"), poolclass=NullPool)
    with tables.temporary_partitions(engine.begin):
        yield


@pytest.fixture
def database(migrated: str, still_clock, _restore_database_clock, _drop_added_partitions) -> Iterator[str]:
    """The database, empty except for Punctual's own targets."""
    from support import database_clock, shards  # noqa: PLC0415

    from app import db  # noqa: PLC0415

    if still_clock:
        still_clock.install()
    else:
        database_clock.restore()
    shards.clear_caches()
    with db.engines().default.begin() as connection:
        tables.empty(connection)
    yield migrated
    with db.engines().default.begin() as connection:
        tables.check_runs(connection)


@pytest.fixture(scope="session")
def installations(template):
    from support.shards import Installations  # noqa: PLC0415 - only after the environment is set

    with Installations(template) as templates:
        yield templates


@pytest.fixture
def analyze(database):
    """Return a function that analyzes a table. Until then, tasks and runs have no statistics and no deleted rows."""
    from app import db  # noqa: PLC0415

    def execute(statement):
        with db.long_connection() as connection:
            return connection.execute(statement)

    def alter_tables(change):
        partitions = execute("SELECT relid::text FROM pg_partition_tree('runs') WHERE isleaf").fetchall()
        for [table] in [*partitions, ["tasks"]]:
            execute(f"ALTER TABLE {table} {change}")

    db.engines().dispose()  # the connections of earlier tests could still report their changes
    alter_tables("SET (autovacuum_enabled = false)")  # it stays on in a server that TEST_DATABASE_URL names
    execute(f"TRUNCATE tasks, task_terms, runs; {tables.FORGET_STATISTICS}")
    yield lambda table: execute(f"ANALYZE {table}")
    alter_tables("RESET (autovacuum_enabled)")


@pytest.fixture
def set_clock(database):
    """Return a function that replaces PostgreSQL's clock by an SQL expression, in which `{now}` is the real time."""
    from support import database_clock  # noqa: PLC0415 - only after the environment is set

    return database_clock.replace


@pytest.fixture
def frozen_clock(set_clock):
    """Stop PostgreSQL's clock entirely, for a test that compares its stamps exactly."""
    set_clock(f"timestamptz '{clock.now()}'")


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    """A headless Chromium. The headless shell builds no windows, and so needs half the processor time."""
    installed = filter(None, map(shutil.which, ("chromium-headless-shell", "chromium", "chromium-browser")))
    path = os.environ.get("CHROMIUM") or next(installed, None)
    need("Chromium: set CHROMIUM to its path", there=path)
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=CHROMIUM_OPTIONS)
        yield browser
        browser.close()


@pytest.fixture
def rabbitmq() -> str:
    """Return the URL of a RabbitMQ, for tests that need AMQP."""
    url = GIVEN["BROKER_URL"] or ""
    need("RabbitMQ in TEST_BROKERS", there=url.startswith("amqp"))
    return url


@pytest.fixture
def fields():
    """Return a function that creates the fields of a task, as `schemas.TaskSchema` would load them."""

    def make(**changed):
        return {
            "name": None,
            "description": "",
            "labels": {},
            "target": "debug.echo",
            "args": [],
            "kwargs": {},
            "queue": "default",
            "priority": 5,
            "message_headers": {},
            "message_priority": None,
            "sent_by": "punctual",
            "schedule": {"type": "interval", "every": 60},
            "starts_at": None,
            "ends_at": None,
            "max_runs": None,
            "jitter": timedelta(0),
            "overlap": "allow",
            "catchup": {"policy": "latest", "window": None},
            "retry": {
                "max_attempts": 1,
                "celery_retries": False,
                "backoff": timedelta(seconds=5),
                "backoff_max": timedelta(minutes=10),
                "jitter": False,
            },
            "timeout": timedelta(minutes=5),
            "expires": None,
        } | changed

    return make


class Postbox:
    """Replaces the broker's publisher: stores messages, and accepts them if `takes` is set."""

    def __init__(self):
        self.outgoings = []
        self.takes = True
        self.answers = True
        self.connection = None

    def is_connected(self):
        return self.answers

    def is_stable(self, _within):
        return self.answers

    def publish(self, batch):
        self.outgoings += batch
        return list(batch) if self.takes else []

    def close(self):
        """There is no connection."""

    @property
    def sent(self):
        """Return the messages of all runs, batched or not."""
        return [message for outgoing in self.outgoings for message in outgoing.messages]

    @property
    def runs(self) -> list[UUID]:
        return [message.reference.run for message in self.sent]


@pytest.fixture
def postbox():
    return Postbox()


@pytest.fixture
def statements():
    """Collect the SQL statements that this thread executes, on any pool and also without SQLAlchemy."""

    @contextmanager
    def collect():
        seen, thread, execute = [], threading.current_thread(), psycopg.Cursor.execute

        def note(_connection, _cursor, statement, *_):
            if threading.current_thread() is thread:
                seen.append(statement)

        def note_prepared(cursor, statement, *args, **options):
            if options.get("prepare"):  # it bypasses SQLAlchemy; other such calls only set up a new connection
                note(None, cursor, statement)
            return execute(cursor, statement, *args, **options)

        event.listen(Engine, "before_cursor_execute", note)
        try:
            with mock.patch.object(psycopg.Cursor, "execute", note_prepared):
                yield seen
        finally:
            event.remove(Engine, "before_cursor_execute", note)

    return collect


@pytest.fixture
def redis_client(migrated):
    """A client of the tests' Redis, emptied."""
    from app.redis import clients as app_redis_client  # noqa: PLC0415

    client = app_redis_client.connect()
    client.flushdb()
    with closing(client):
        yield client


@pytest.fixture
def publisher(migrated, rabbitmq):
    """A publisher on RabbitMQ, with its queues empty."""
    from app.broker import celery_app  # noqa: PLC0415
    from app.broker import publisher as broker_publisher  # noqa: PLC0415

    new_publisher = broker_publisher.Publisher()
    celery_app.declare_queues()
    with celery_app.celery_app.connection_for_write() as connection:
        for name in ("default", "default.async", "punctual", "punctual.dead", "test.lost"):
            connection.default_channel.queue_delete(name)
    yield new_publisher
    new_publisher.close()


@pytest.fixture
def eventually():
    """Poll a function until it returns a true value, and return that value. Fail at the deadline."""
    return poll
