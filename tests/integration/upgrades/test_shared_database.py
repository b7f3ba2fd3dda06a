"""Migrations and restores check names and rights before they write, and leave the objects of other apps alone."""

import json
import os
import re
import subprocess
from datetime import UTC, datetime

import psycopg
import pytest
from sqlalchemy import make_url
from support.migrations import ordinary_user
from support.shards import connect
from support.stores import DATABASE, GIVEN, new_database

from app.db import schema
from deploy import launcher
from deploy.server.backups import backup, restore
from deploy.server.supervisor import StartError

pytestmark = pytest.mark.real_clock

HEARTBEATS = """
    CREATE TYPE mood AS ENUM ('fine');
    CREATE TABLE heartbeats (id serial PRIMARY KEY, worker text, seen_at timestamptz, mood mood);
    INSERT INTO heartbeats (worker) VALUES ('mine')
"""

CATALOG = """
    SELECT relname::text FROM pg_class WHERE relnamespace = 'public'::regnamespace
    UNION ALL SELECT proname || prosrc FROM pg_proc WHERE pronamespace = 'public'::regnamespace
    UNION ALL SELECT table_name || column_name FROM information_schema.columns WHERE table_schema = 'public'
    ORDER BY 1
"""


@pytest.fixture
def empty(template):
    with new_database(f"{DATABASE}_shared") as url:
        yield url


@pytest.fixture
def current(template):
    with new_database(f"{DATABASE}_current", template) as url:
        ask(url, "INSERT INTO limits (name) VALUES ('precious')")
        yield url


@pytest.fixture
def adopted(current):
    """A database as an earlier release has left it, if an app had a table `heartbeats`."""
    ask(current, f"DROP TABLE heartbeats; {HEARTBEATS}")
    return current


def ask(url, statement):
    with connect(url) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def refusal(url, admin_url=None):
    """Return the only line of a migration that must fail without a change."""
    before = ask(admin_url or url, CATALOG)
    with pytest.raises(SystemExit) as failure:
        restore.migrate(url)
    assert ask(admin_url or url, CATALOG) == before
    [line] = str(failure.value).splitlines()
    return line


def assert_migrates(url):
    restore.migrate(url)
    with connect(url) as connection:
        assert schema.problem(connection.execute) is None


def test_the_first_migration_names_all_taken_names_and_changes_nothing(empty):
    future = f"{datetime.now(UTC).year + 1}_01"
    objects = {
        "table heartbeats": HEARTBEATS,
        "table tasks": "CREATE TABLE tasks (id int)",
        "view calendars": "CREATE VIEW calendars AS SELECT 1",
        "type machines": "CREATE TYPE machines AS ENUM ()",
        "sequence audit_id_seq": "CREATE SEQUENCE audit_id_seq",
        "index ix_tasks_calendar": "CREATE INDEX ix_tasks_calendar ON tasks (id)",
        "index pk_sources": "ALTER TABLE tasks ADD CONSTRAINT pk_sources PRIMARY KEY (id)",
        f"table output_{future}": f"CREATE TABLE output_{future} ()",
        # revision 0125 would replace it, and 0132 would drop it
        "function keep_task_disabled()": "CREATE FUNCTION keep_task_disabled() RETURNS int RETURN 1",
    }
    ask(empty, "; ".join(objects.values()))
    line = refusal(empty)
    assert [name for name in objects if name not in line] == []
    assert "its own database" in line


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("revision", "statement", "name"),
    [
        ("0141", "CREATE TABLE machines (name text CONSTRAINT pk_machines PRIMARY KEY)", "table machines"),
        ("0100", "CREATE TABLE heartbeats (worker text PRIMARY KEY, seen_at timestamptz NOT NULL)", "table heartbeats"),
        ("0138", "CREATE TABLE log (id int); CREATE INDEX ix_audit_rare_actions ON log (id)", "ix_audit_rare_actions"),
        ("0139", "CREATE FUNCTION outgrown_tables() RETURNS int RETURN 1", "function outgrown_tables()"),
    ],
)
def test_an_upgrade_stops_at_a_name_that_a_later_revision_needs(empty, revision, statement, name):
    restore.migrate(empty, revision)
    ask(empty, statement)
    assert name in refusal(empty)


@pytest.mark.thorough
def test_similar_names_do_not_stop_a_migration(empty):
    ask(
        empty,
        "CREATE SCHEMA shop CREATE TABLE tasks (); CREATE TABLE answers (); CREATE TABLE runs_2020_01 ();"
        ' CREATE TABLE "Tasks" (); CREATE TYPE ix_tasks_due AS ENUM ();'
        " CREATE FUNCTION delete_keys(int) RETURNS int RETURN 7",
    )
    assert_migrates(empty)


@pytest.mark.slow
def test_each_migration_resumes_after_each_of_its_commits(empty):
    """An event trigger fails the migration at each statement that follows a commit, and at no statement twice."""
    restore.migrate(empty, "0100")
    ask(
        empty,
        """
        CREATE SCHEMA faults CREATE TABLE seen (query text PRIMARY KEY);
        CREATE FUNCTION faults.interrupt() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            IF pg_current_xact_id_if_assigned() IS NULL AND md5(current_query()) NOT IN (TABLE faults.seen) THEN
                RAISE 'interrupted at %', md5(current_query());
            END IF;
        END $$;
        CREATE EVENT TRIGGER interrupt ON ddl_command_start EXECUTE FUNCTION faults.interrupt()
        """,
    )
    for _ in range(300):
        try:
            assert_migrates(empty)
            break
        except Exception as exc:  # noqa: BLE001 - any other error lacks this text
            digest = str(exc).split("interrupted at ")[1][:32]
            ask(empty, f"INSERT INTO faults.seen VALUES ('{digest}')")
    assert 50 < len(ask(empty, "TABLE faults.seen")) < 300


@pytest.mark.thorough
def test_a_user_without_the_right_to_create_gets_the_statement_that_grants_it(empty):
    with ordinary_user(empty, may_create=False) as url:
        ask(empty, "CREATE TABLE tasks (); REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC")
        line = refusal(url, empty)
        assert "table tasks" in line
        ask(empty, "; ".join(["DROP TABLE tasks", *(part for part in line.split("`") if part.startswith("GRANT"))]))
        assert_migrates(url)


@pytest.mark.thorough
def test_a_user_without_access_to_the_schema_is_not_sent_to_the_search_path(empty):
    with ordinary_user(empty) as url:
        ask(empty, "REVOKE USAGE ON SCHEMA public FROM PUBLIC")
        assert "GRANT USAGE, CREATE ON SCHEMA public" in refusal(url, empty)


@pytest.mark.thorough
@pytest.mark.parametrize("rights", ["ALL", "TRIGGER"])
def test_a_user_who_does_not_own_the_tables_learns_their_owner(empty, rights):
    with ordinary_user(empty, "owner") as owner_url, ordinary_user(empty) as url:
        owner, user = make_url(owner_url).username, make_url(url).username
        restore.migrate(owner_url, "0140")
        ask(empty, f"GRANT {rights} ON ALL TABLES IN SCHEMA public TO {user}")
        assert f"as {owner}" in refusal(url, empty)
        ask(empty, f"GRANT {owner} TO {user}")
        assert_migrates(url)


@pytest.mark.thorough
def test_rights_that_no_pending_migration_needs_are_not_required(empty):
    with ordinary_user(empty) as url:
        restore.migrate(url, "0141")
        ask(empty, "ALTER TABLE forecasts OWNER TO CURRENT_USER")
        assert_migrates(url)
        ask(empty, f"REVOKE CREATE ON SCHEMA public FROM {make_url(url).username}")
        assert_migrates(url)


def doctor_advice(url, data):
    env = {"PATH": os.defpath, **GIVEN, "DATABASE_URL": url}
    argv = [*launcher.argv("doctor"), "--json", "--data", data]
    result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert "Traceback" not in result.stderr
    problems = [each for each in json.loads(result.stdout) if each["level"] == "problem"]
    [finding] = [each for each in problems if each["subject"] == "PostgreSQL"]
    return f"{finding['text']} / {finding['remedy']}"


@pytest.mark.slow
def test_doctor_names_what_prevents_the_migration(empty, adopted, tmp_path):
    with ordinary_user(empty, may_create=False) as url:
        assert "GRANT CREATE ON SCHEMA public" in doctor_advice(url, tmp_path)
        assert "run `punctual migrate`" in doctor_advice(empty, tmp_path)
        restore.migrate(empty, "0141")
        assert f"as {make_url(empty).username}" in doctor_advice(url, tmp_path)
        restore.migrate(empty)
        assert "as the owner" in doctor_advice(url, tmp_path)
    assert re.search("table heartbeats.*its own database", doctor_advice(adopted, tmp_path))


def test_a_restore_does_not_drop_a_table_that_an_earlier_release_has_adopted(current, tmp_path):
    file = backup.make_backup(current, tmp_path)
    ask(current, f"DROP TABLE heartbeats; {HEARTBEATS}")
    with pytest.raises(StartError, match=r"table heartbeats.*its own database"):
        restore.restore(current, file, force=True)
    assert ask(current, "SELECT worker FROM heartbeats") == [("mine",)]
    ask(current, "ALTER TABLE heartbeats RENAME TO pings")
    restore.restore(current, file, force=True)
    assert ask(current, "SELECT worker FROM pings") == [("mine",)]


@pytest.mark.thorough
def test_a_backup_moves_punctual_away_from_an_adopted_table(adopted, empty, tmp_path):
    assert "table heartbeats" in refusal(adopted)
    restore.restore(empty, backup.make_backup(adopted, tmp_path))
    assert ask(empty, "SELECT name FROM limits UNION ALL SELECT worker FROM heartbeats") == [("precious",)]
    assert_migrates(empty)


@pytest.mark.thorough
def test_a_migration_creates_its_own_tables_after_the_adopted_ones_were_renamed(adopted, database, register, tmp_path):
    ask(adopted, "ALTER TABLE heartbeats RENAME TO pings")
    assert_migrates(adopted)
    assert ask(adopted, "SELECT worker FROM pings") == [("mine",)]
    register(name="searchable")
    restore.restore(adopted, backup.make_backup(database, tmp_path), force=True)
    ask(adopted, "DROP TABLE task_terms, due_followers, calendars, task_versions")
    assert_migrates(adopted)
    assert ask(adopted, "TABLE task_terms") == ask(database, "TABLE task_terms") != []


@pytest.mark.thorough
def test_a_restore_replaces_a_damaged_table_of_punctual(current, tmp_path):
    file = backup.make_backup(current, tmp_path)
    ask(current, "ALTER TABLE rollups RENAME on_time TO in_time; ALTER TABLE limits ADD other text NOT NULL DEFAULT ''")
    ask(current, "ALTER TABLE limits ALTER other DROP DEFAULT; ALTER TABLE tasks DROP CONSTRAINT pk_tasks")
    restore.restore(current, file, force=True)
    assert_migrates(current)


@pytest.mark.thorough
def test_a_restore_of_an_old_backup_does_not_empty_a_table_with_a_newer_name(empty, tmp_path):
    restore.migrate(empty, "0141")
    ask(empty, "CREATE TABLE machines AS SELECT 'lathe' AS name")
    with pytest.raises(StartError, match="table machines"):
        restore.restore(empty, backup.make_backup(empty, tmp_path), force=True)
    assert ask(empty, "TABLE machines") == [("lathe",)]


@pytest.mark.thorough
def test_an_old_backup_with_the_table_of_another_app_does_not_replace_that_table(current, tmp_path):
    ask(current, "CREATE TABLE output_2020_01 AS SELECT 7 AS tons; DROP INDEX ix_audit_at")  # so all tables are saved
    file = backup.make_backup(current, tmp_path)
    ask(current, "UPDATE output_2020_01 SET tons = 8")
    with pytest.raises(StartError, match=r"output_2020_01.*its own database"):
        restore.restore(current, file, force=True)
    assert ask(current, "TABLE output_2020_01") == [(8,)]


@pytest.mark.thorough
def test_a_table_that_is_named_like_a_month_is_neither_saved_nor_dropped(current, empty, tmp_path):
    ask(current, "CREATE TABLE output_2020_01 AS SELECT 7 AS tons; CREATE TABLE runs_2020_01 AS TABLE runs")
    ask(current, "CREATE TABLE runs_2020_02 PARTITION OF runs FOR VALUES FROM ('2020-02-01') TO ('2020-03-01')")
    ask(current, "SELECT detach_month('2020-02-01')")
    file = backup.make_backup(current, tmp_path)
    restore.restore(current, file, force=True)
    ask(current, "SELECT detach_month('2020-01-01'), drop_month('2020-01-01')")
    assert ask(current, "SELECT tons, (SELECT count(*) FROM runs_2020_01) FROM output_2020_01") == [(7, 0)]
    restore.restore(empty, file)
    assert ask(empty, "SELECT tablename FROM pg_tables WHERE tablename ~ '_2020_'") == [("runs_2020_02",)]
    ask(empty, "SELECT drop_month('2020-02-01')")
    with pytest.raises(psycopg.errors.UndefinedTable):
        ask(empty, "TABLE runs_2020_02")
