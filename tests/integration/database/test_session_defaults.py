"""Punctual sets the session defaults that it relies on, and keeps the plans of its polls, also behind PgBouncer."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psycopg
import pytest
from pydantic import SecretStr
from sqlalchemy import text
from support.odd_databases import ODD_DEFAULTS, set_defaults
from support.replicas import plain
from support.stores import fetched, new_database, poll

from app import db
from app.db import engine, schema
from app.dispatch import sweep
from beat.chores import work
from deploy.server.backups import restore
from deploy.server.stores import database, embedded_stores
from drill import pgbouncer

pytestmark = [pytest.mark.real_clock, pytest.mark.thorough]

VALUES = """
    SELECT timestamptz '2090-03-04 05:06:07 UTC', interval '1 day -2 s', 0.1::float8 + 0.2, 'ü\\ 🙂',
        '{NULL}'::text[], current_setting('transaction_isolation'), current_setting('enable_nestloop')
"""
EXPECTED = (
    datetime(2090, 3, 4, 5, 6, 7, tzinfo=UTC),
    timedelta(days=1, seconds=-2),
    0.1 + 0.2,
    "ü\\ 🙂",
    [None],
    "read committed",
    "on",
)

PLANS = "SELECT sum(generic_plans), sum(custom_plans), count(*) FROM pg_prepared_statements"


@pytest.fixture(scope="module", params=["direct", "transaction"])
def url(request, migrated):
    """The URL of a database with unusual defaults, which it had during its migration too."""
    with ExitStack() as running:
        url = running.enter_context(new_database(f"punctual_test_{uuid4().hex}"))
        set_defaults(url, ODD_DEFAULTS)
        restore.migrate(url)
        if request.param != "direct":
            fetched(pgbouncer.program)
            folder = running.enter_context(embedded_stores.temporary_folder())
            _, url = running.enter_context(pgbouncer.running(folder, url, request.param))
        yield url


@pytest.fixture
def used(url, configure):
    db.engines().dispose()
    db.engines.cache_clear()
    configure(DATABASE_URL=url)
    yield
    db.engines().dispose()
    db.engines.cache_clear()


def test_a_long_transaction_notices_that_it_has_the_last_connection_of_a_pooler(used, url):
    with db.lookups() as session, ExitStack() as others:
        db.now(session)
        poll(lambda: db.leaves_connections(session), within=60)
        is_pooled = bool(session.connection().connection.driver_connection.local_settings)
        for _ in range(pgbouncer.POOL_SIZES["transaction"] - 1):
            others.enter_context(psycopg.connect(plain(url))).execute("SELECT")
        assert db.leaves_connections(session) is not is_pooled


def test_every_kind_of_connection_reads_the_same_values(used):
    for session_of in (db.statement, db.transaction, db.lookups, db.statement, db.transaction):
        with session_of() as session:
            assert tuple(session.connection().exec_driver_sql(VALUES).one()) == EXPECTED
    for connect in (lambda: engine.driver_connection(db.engines().lookups), db.long_connection):
        with connect() as connection:
            assert connection.execute(VALUES).fetchone() == EXPECTED


def test_the_supervisor_reads_the_same_values(url):
    query = VALUES.replace(", current_setting('enable_nestloop')", "")
    assert database.query(SecretStr(url), query) == [EXPECTED[:-1]]
    with database.reading(SecretStr(url)) as session:
        assert session.connection().exec_driver_sql(query).all() == [EXPECTED[:-1]]


def test_the_schema_fits(used):
    with db.transaction() as session:
        assert schema.problem(session.connection().exec_driver_sql) is None


def test_a_transaction_sees_the_change_that_it_has_waited_for(used):
    def is_waiting():
        with db.statement() as session:
            return session.scalar(text("SELECT count(*) FROM pg_locks WHERE NOT granted"))

    with db.transaction() as session:
        session.execute(text("INSERT INTO machines (name) VALUES ('web2')"))
    change = text("UPDATE machines SET name = name || 'x' RETURNING name")
    with ThreadPoolExecutor(1) as other:
        with db.transaction() as first:
            first.execute(change)
            second = other.submit(db.run_in_transaction, lambda session: session.scalar(change))
            poll(is_waiting)
        assert second.result() == "web2xx"


@pytest.mark.parametrize("url", ["transaction"], indirect=True)
def test_behind_pgbouncer_the_polls_of_an_idle_system_are_planned_once(used, url):
    def poll_all():
        assert work.find_rescues() | work.find_repairs() == set()
        assert sweep.Search().find_lines(["default", "it's 100% \\ odd"]) == []

    with psycopg.connect(plain(url), autocommit=True, prepare_threshold=None) as other_app:
        for _ in range(2):  # another client may remove them, and PgBouncer replaces its connections
            other_app.execute("DEALLOCATE ALL")
            for _ in range(10):
                poll_all()
            assert other_app.execute(PLANS).fetchone() == (30, 0, 3)
