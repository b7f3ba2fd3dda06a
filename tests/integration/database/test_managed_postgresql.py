"""PostgreSQL as providers offer it: behind PgBouncer, with options in its URL, and closing idle connections."""

from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import make_url, text
from support.stores import fetched, new_database, poll

from app import db, errors
from app.db import engine
from beat.routines.retention import RetentionJob
from deploy.server.backups import backup, restore
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError
from drill import pgbouncer

pytestmark = pytest.mark.real_timeouts

LIMITS = """
    SELECT current_setting('statement_timeout'), current_setting('lock_timeout'),
        current_setting('idle_in_transaction_session_timeout')
"""
LOCKS = """
    SELECT count(*) FROM pg_locks JOIN pg_database ON database = oid
    WHERE locktype = 'advisory' AND datname = current_database()
"""


def one(statement, session_of=db.statement):
    with session_of() as session:
        return tuple(session.execute(text(statement)).one())


def with_options(url, options):
    return make_url(url).update_query_dict({"options": options}).render_as_string(hide_password=False)


@pytest.fixture
def use(configure):
    def forget():
        db.engines().dispose()
        db.engines.cache_clear()

    def set_url(url):
        forget()
        configure(DATABASE_URL=url)

    yield set_url
    forget()


@pytest.fixture(scope="module", params=["session", "transaction"])
def mode(request):
    return request.param


@pytest.fixture(scope="module")
def pooled(migrated, mode):
    """The URL of a database that was migrated through PgBouncer."""
    fetched(pgbouncer.program)
    with (
        new_database(f"punctual_test_{uuid4().hex}") as direct,
        embedded_stores.temporary_folder() as folder,
        pgbouncer.running(folder, direct, mode) as (_, url),
    ):
        restore.migrate(url)
        yield url


@pytest.mark.slow
def test_behind_pgbouncer_every_kind_of_connection_has_its_timeouts(use, pooled):
    use(pooled)
    for session_of in (db.statement, db.transaction, db.lookups):
        assert one(LIMITS, session_of) == ("5s", "3s", "4s")
    for connect in (lambda: engine.driver_connection(db.engines().lookups), db.long_connection):
        with connect() as connection:
            assert connection.execute(LIMITS, prepare=True).fetchone() == ("5s", "3s", "4s")
            assert connection.execute("SELECT * FROM pg_prepared_statements").fetchall() == []


def test_no_lock_or_setting_stays_in_pgbouncer(use, pooled):
    use(pooled)
    RetentionJob().delete_expired()
    assert one(LOCKS) == (0,)
    with psycopg.connect(pooled.replace("+psycopg", "")) as other_app:
        assert other_app.execute(LIMITS).fetchone() == ("0", "0", "0")
    with db.long_connection() as first, db.long_connection() as second:
        assert [db.try_hold(each, db.Lock.MIGRATE) for each in (first, second)] == [True, False]
        first.close()
        poll(lambda: db.try_hold(second, db.Lock.MIGRATE))


def test_a_backup_needs_a_pool_in_session_mode(pooled, mode, tmp_path):
    if mode == "session":
        assert backup.make_backup(pooled, tmp_path).stat().st_size > 10_000
    else:
        with pytest.raises(StartError, match="pooler in transaction mode"):
            backup.make_backup(pooled, tmp_path)


def test_the_reason_of_a_refusal_is_logged_once_without_the_password(use, pooled, caplog):
    use(make_url(pooled).set(password="wr0ng").render_as_string(hide_password=False))
    for _ in range(3):
        with pytest.raises(errors.Unavailable):
            db.ping()
    assert caplog.text.count("authentication failed") == 1
    assert "wr0ng" not in caplog.text


def test_options_of_the_url_hold_and_a_connection_that_the_server_closed_is_replaced(use, migrated):
    use(with_options(migrated, "-c work_mem=7MB"))
    pid, work_mem = one("SELECT pg_backend_pid(), current_setting('work_mem')")
    assert work_mem == "7MB"
    one("SELECT set_config('idle_session_timeout', '100', false)")
    poll(lambda: one(f"SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}", db.lookups) == (0,))
    assert one(LIMITS) == ("5s", "3s", "4s")


def test_another_schema_is_refused_unless_the_tables_are_in_public_already(use, migrated):
    with new_database(f"punctual_test_{uuid4().hex}") as url, backup.connection(url) as connection:
        connection.execute("CREATE SCHEMA other")
        elsewhere = with_options(url, "-c search_path=other")
        with pytest.raises(SystemExit, match="only the schema public"):
            restore.migrate(elsewhere)
        assert connection.execute("SELECT * FROM pg_stat_user_tables").fetchall() == []
        restore.migrate(url)
        restore.migrate(elsewhere)
        use(elsewhere)
        assert one("SELECT count(*) FROM tasks") == (0,)
