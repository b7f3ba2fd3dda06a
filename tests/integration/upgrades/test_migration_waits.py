"""A migration gets past autovacuum, blocks no writer while it waits, and names the process that it waits for."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from support import own_server
from support.migrations import copy_with_migration, migrating, ordinary_user
from support.shards import connect
from support.stores import DATABASE, SLOWDOWN, fetched, need, new_database, poll

from app.db import schema
from deploy.server.backups import restore
from deploy.server.stores import embedded_stores
from drill import pgbouncer

pytestmark = [pytest.mark.real_clock, pytest.mark.thorough]

SECRET = "a-secret-in-a-query"

ADD_ATTEMPTS = """
    INSERT INTO attempts (run_id, scheduled_for, attempt, finished_at, outcome)
    SELECT gen_random_uuid(), '2020-01-01', 1, now(), 'failed' FROM generate_series(1, {count})
"""

ALTER = "op.execute('ALTER TABLE attempts ADD other text')"

SLOW_VACUUM = "ALTER TABLE attempts_default SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)"

FIND_VACUUM = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND query ~ '^autovacuum.*attempts_def'"


@pytest.fixture
def empty(template):
    with new_database(f"{DATABASE}_waits") as url:
        yield url


@pytest.fixture
def current(template):
    with new_database(f"{DATABASE}_waits", template) as url:
        yield url


@contextmanager
def through(route, url):
    if route == "direct":
        yield url
        return
    fetched(pgbouncer.program)
    with embedded_stores.temporary_folder() as folder, pgbouncer.running(folder, url, "transaction") as (_, pooled):
        yield pooled


@contextmanager
def report(url, table):
    """Keep a transaction with a snapshot open. Yield its connection."""
    with closing(connect(url)) as connection:
        connection.execute("SET application_name = 'monthly-report'; BEGIN ISOLATION LEVEL REPEATABLE READ")
        connection.execute(f"SELECT '{SECRET}' FROM {table}")
        yield connection


@contextmanager
def slow_autovacuum(url):
    """Keep autovacuum busy with a partition of `attempts`. It starts again a second after it was cancelled."""
    need("a PostgreSQL of the tests", there=own_server.data_folder())
    with connect(url) as connection:
        connection.execute(SLOW_VACUUM)
        connection.execute(ADD_ATTEMPTS.format(count=50_000))
    own_server.configure({"autovacuum": "on", "autovacuum_naptime": "1s"})
    try:
        with connect(url) as connection:
            poll(lambda: connection.execute(FIND_VACUUM).rowcount, within=30)
        yield
    finally:
        own_server.configure({"autovacuum": "off", "autovacuum_naptime": "1min"})


@pytest.mark.parametrize(
    ("revision", "route", "lines"),
    [
        ("0139", "direct", ["pass"]),
        pytest.param("0139", "pooled", ["pass"], marks=pytest.mark.slow),
        pytest.param("head", "direct", [ALTER], marks=pytest.mark.slow),
        pytest.param("head", "pooled", [f"with op.get_context().autocommit_block(): {ALTER}"], marks=pytest.mark.slow),
    ],
)
def test_an_ordinary_user_migrates_during_a_long_autovacuum(empty, tmp_path, revision, route, lines):
    with ordinary_user(empty) as url:
        restore.migrate(url, revision)
        with (
            slow_autovacuum(empty),
            through(route, url) as address,
            migrating(address, copy_with_migration(tmp_path, *lines)) as (job, output),
        ):
            assert job.wait(15 * SLOWDOWN) == 0, output
    assert any("attempts" in line and "autovacuum" in line for line in output), output


@pytest.mark.slow
def test_a_migration_holds_no_lock_against_writers_while_it_waits_for_a_vacuum(current, tmp_path):
    folder = copy_with_migration(tmp_path, "op.execute('ALTER TABLE tasks ADD other text')", ALTER)
    waits_long = """
        SELECT ARRAY(SELECT mode FROM pg_locks WHERE pid = waiting.pid AND mode IN ('AccessExclusiveLock', 'ShareLock'))
        FROM pg_locks AS waiting WHERE NOT granted AND mode = 'ShareUpdateExclusiveLock'
    """
    with closing(connect(current)) as vacuum, connect(current) as other:
        vacuum.execute("BEGIN; LOCK attempts_default IN SHARE UPDATE EXCLUSIVE MODE")
        with migrating(current, folder) as (job, _):
            assert poll(lambda: other.execute(waits_long).fetchall(), within=20) == [([],)]
            vacuum.rollback()
            assert job.wait(20 * SLOWDOWN) == 0


@pytest.mark.parametrize("indent", ["", "with op.get_context().autocommit_block(): "])
def test_a_migration_can_alter_a_table_after_it_has_added_rows(current, tmp_path, indent):
    statements = f"{ADD_ATTEMPTS.format(count=3_000)}; ALTER TABLE attempts ADD other text"
    with migrating(current, copy_with_migration(tmp_path, f"{indent}op.execute({statements!r})")) as (job, lines):
        assert job.wait(30 * SLOWDOWN) == 0, lines
    with connect(current) as connection:
        assert connection.execute("SELECT FROM attempts WHERE other IS NULL").rowcount == 3_000


@pytest.mark.parametrize("route", ["direct", pytest.param("pooled", marks=pytest.mark.slow)])
def test_a_concurrent_index_build_names_the_report_that_it_waits_for(empty, route, caplog):
    restore.migrate(empty, "0138")
    with ExitStack() as stack:
        stack.enter_context(connect(empty)).execute("CREATE TABLE orders ()")
        address, pool = stack.enter_context(through(route, empty)), stack.enter_context(ThreadPoolExecutor())
        with report(empty, "orders") as reader:
            job = pool.submit(restore.migrate, address)
            expected = rf'audit.*process {reader.info.backend_pid} \(application "monthly-report", user \w+, .* \d+ s\)'
            poll(lambda: re.search(expected, caplog.text))
        job.result()
    assert SECRET not in caplog.text


def test_a_migration_that_gives_up_names_the_blocker_in_one_line(empty, monkeypatch, caplog):
    monkeypatch.setattr("app.db.migration_locks.RETRY_DELAY", 0.01)
    with ordinary_user(empty) as url, ThreadPoolExecutor() as pool:
        restore.migrate(url, "0140")
        caplog.clear()
        with report(empty, "sources") as reader:
            pid, job = reader.info.backend_pid, pool.submit(restore.migrate, url)
            poll(lambda: f"sources, by process {pid}" in caplog.text)
            time.sleep(1.5)  # several attempts, which must add no lines
            monkeypatch.setattr("app.db.migration_locks.TIMEOUT", 0.0)
            [line] = str(job.exception(30 * SLOWDOWN)).splitlines()
        assert re.search(rf'sources.*process {pid} \(application "monthly-report", user \w+.*migrate again', line)
        assert 1 <= len(caplog.messages) <= 3
        assert SECRET not in line + caplog.text
        monkeypatch.undo()
        restore.migrate(url)


@pytest.mark.slow
def test_a_migration_resumes_while_the_statement_of_a_killed_one_still_waits(empty):
    restore.migrate(empty, "0138")
    with connect(empty) as connection, ExitStack() as stack:
        with report(empty, "limits"):
            with migrating(empty) as (_, lines):
                poll(lambda: lines, within=20)
            job, lines = stack.enter_context(migrating(empty))
            poll(lambda: any("punctual-migration" in line for line in lines), within=20)
        assert job.wait(30 * SLOWDOWN) == 0, lines
        assert schema.problem(connection.execute) is None


@pytest.mark.slow
@pytest.mark.parametrize(("message", "code"), [("tuple concurrently updated", 0), ("cache lookup failed", 1)])
def test_a_migration_starts_again_only_after_the_internal_error_of_a_race(current, tmp_path, message, code):
    with connect(current) as connection:
        connection.execute("CREATE SEQUENCE tries")
    fail_once = f"IF nextval('tries') = 1 THEN RAISE '{message}' USING ERRCODE = 'XX000'; END IF"
    with migrating(current, copy_with_migration(tmp_path, f'op.execute("DO $$ BEGIN {fail_once}; END $$")')) as (
        job,
        _,
    ):
        assert job.wait(15 * SLOWDOWN) == code
