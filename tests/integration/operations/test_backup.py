"""Backups: their content, their protection, and restoring them."""

import hashlib
import json
import os
import subprocess
import sys
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
import releases
from sqlalchemy import make_url, text
from support import backups, chains
from support.stores import DATABASE, ROOT, new_database, poll

from app import db
from app.db import revision_0014, schema
from deploy.server.backups import backup, overdue, restore
from deploy.server.stores import embedded_postgres, postgres_tools
from deploy.server.supervisor import StartError

pytestmark = pytest.mark.real_clock


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "backups"


@pytest.fixture
def empty():
    """The URL of an empty database."""
    with new_database(f"{DATABASE}_restored") as url:
        yield url


@pytest.fixture
def backup_file(register, database, folder):
    """A backup of a database with a task."""
    register(name="kept")
    return backup.make_backup(database, folder)


def ask(url, statement):
    libpq_url = make_url(url).set(drivername="postgresql").render_as_string(hide_password=False)
    with closing(psycopg.connect(libpq_url, autocommit=True)) as server:
        cursor = server.execute(statement)
        return cursor.fetchall() if cursor.description else []


def test_a_restored_database_has_the_same_content_and_can_be_used(
    client, task, backup_file, run, folder, database, empty
):
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET state = 'queued', published_at = now()"))
        session.execute(text("UPDATE tasks SET synced_version = version"))
    restore.restore(empty, backup.make_backup(database, folder))
    assert ask(empty, "SELECT name FROM tasks ORDER BY created_at") == ask(
        database, "SELECT name FROM tasks ORDER BY created_at"
    )
    assert ask(empty, "SELECT id::text, state, published_at FROM runs") == [(run["id"], "pending", None)]
    assert ask(empty, "SELECT DISTINCT synced_version, version > 1000 FROM tasks") == [(0, True)]
    assert ask(empty, "SELECT count(*) FROM nodes") == [(0,)]
    definers = "SELECT proname FROM pg_proc WHERE prosecdef AND has_function_privilege('public', oid, 'EXECUTE')"
    assert ask(empty, definers) == []


def test_a_backup_omits_long_output_but_the_copy_for_a_shard_has_it(folder, database, empty):
    values = "gen_random_uuid(), 1, 0, 0, gen_random_uuid(), now(), ''"
    ask(database, f"INSERT INTO long_output VALUES ({values})")
    for is_copy in (False, True):
        restore.restore(empty, backup.make_backup(database, folder, is_copy=is_copy), force=True)
        assert ask(empty, "SELECT count(*) FROM long_output") == [(int(is_copy),)]


def test_a_backup_keeps_calendars_and_unfinished_edits(client, register, folder, database, empty):
    client.put("/api/v1/calendars/office", json={"holidays": "DE"})
    register(schedule={"type": "cron", "expression": "0 7 * * *", "calendar": "office"})
    client.put("/api/v1/calendars/office", json={"holidays": "DE-BY"})
    restore.restore(empty, backup.make_backup(database, folder))
    query = "SELECT calendars.*, calendar_version FROM calendars JOIN tasks ON calendar_name = calendars.name"
    assert ask(empty, f"{query} WHERE is_retiming") == ask(database, query) != []


def test_a_restore_keeps_the_due_followers_and_makes_no_other_due(client, register, folder, database, empty):
    extract = register(name="extract")
    register(name="load", schedule=chains.after("extract"))
    chains.succeed(chains.start(client, extract), "fired")
    chains.fire_followers()
    chains.succeed(chains.start(client, extract), "due")
    running = chains.start(client, extract)
    restore.restore(empty, backup.make_backup(database, folder))
    for query in ("SELECT * FROM due_followers", "SELECT id, handover FROM runs WHERE task_name = 'load'"):
        [row] = ask(database, query)
        assert ask(empty, query) == [row]
    ask(empty, f"UPDATE runs SET state = 'succeeded', finished_at = now(), result = '7' WHERE id = '{running.run}'")
    assert ask(empty, "SELECT result FROM due_followers ORDER BY slot") == [("due",), (7,)]


def test_the_documented_statements_after_a_recovery_equal_those_of_a_restore():
    page = (ROOT / "docs/guides/operating/backup.md").read_text()
    assert [statement for statement in restore.PREPARATION if f"{statement};" not in page] == ["DELETE FROM nodes"]


@pytest.fixture
def working(template):
    """The URL of a database with a limit that no backup contains."""
    with new_database(f"{DATABASE}_working", template) as url:
        ask(url, "INSERT INTO limits (name) VALUES ('precious')")
        yield url


def is_untouched(url):
    return ask(url, "SELECT name FROM limits") == [("precious",)]


def dump_everything(url, file):
    """Back up the whole database, as earlier releases did."""
    conninfo, env = backup.connection_options(url)
    programs = postgres_tools.installed("pg_dump")
    backup.run("pg_dump", [programs[max(programs)], "--format=custom", f"--file={file}", conninfo], env)
    return file


def test_a_database_with_content_is_only_replaced_with_force(backup_file, working):
    with pytest.raises(StartError, match="not empty"):
        restore.restore(working, backup_file)
    assert is_untouched(working)
    restore.restore(working, backup_file, force=True)
    assert ask(working, "SELECT name FROM tasks UNION ALL SELECT name FROM limits") == [("kept",)]


@pytest.mark.slow
@pytest.mark.parametrize("release", releases.NAMES)
def test_the_backup_of_a_release_is_restored_from_a_folder(release, empty, working, tmp_path):
    releases.load(release, empty)
    file = dump_everything(empty, tmp_path / "database.dump")
    (tmp_path / "manifest.json").write_text('{"sha256": "other"}')
    with pytest.raises(StartError, match="is damaged"):
        restore.restore(working, tmp_path, force=True)
    (tmp_path / "manifest.json").write_text(json.dumps({"sha256": hashlib.sha256(file.read_bytes()).hexdigest()}))
    restore.restore(working, tmp_path, force=True)
    restore.restore(working, backup.make_backup(working, tmp_path), force=True)
    for query in ("id, result FROM runs", "id, state FROM tasks", "* FROM audit", "nextval('audit_id_seq')"):
        assert ask(working, f"SELECT {query} ORDER BY 1") == ask(empty, f"SELECT {query} ORDER BY 1")
    with backup.connection(working) as connection:
        assert schema.problem(connection.execute) is None
        assert revision_0014.was_upgraded(connection.execute) == (release == "46810f7")
        overdue.hold(connection)
    assert ask(working, "SELECT name FROM tasks WHERE state = 'active' AND target NOT LIKE 'punctual.%'") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("UPDATE alembic_version SET version_num = '0013'", "unknown revision 0013"),
        ("UPDATE alembic_version SET version_num = '9999'", "unknown revision 9999"),
        ("ALTER TABLE keys DROP labels", "keys.labels is missing"),
        ("DROP TABLE runs", "no tables of Punctual"),
    ],
)
def test_an_unusable_backup_changes_nothing(empty, working, tmp_path, statement, message):
    releases.load("0810e51", empty)
    ask(empty, statement)
    with pytest.raises(StartError, match=message):
        restore.restore(working, dump_everything(empty, tmp_path / "file"), force=True)
    assert is_untouched(working)


def test_a_backup_with_a_changed_schema_can_be_repaired_in_an_empty_database(working, empty, folder):
    ask(working, "DROP INDEX ix_audit_at")
    with pytest.raises(SystemExit, match="index ix_audit_at is missing"):
        restore.restore(empty, backup.make_backup(working, folder))
    ask(empty, "CREATE INDEX ix_audit_at ON audit (at)")
    restore.migrate(empty)
    assert is_untouched(empty)


@pytest.mark.slow
def test_an_ordinary_user_restores_beside_extensions_and_other_apps(empty, tmp_path):
    user = f"{DATABASE}_owner"
    url = make_url(empty).set(username=user, password="throwaway").render_as_string(hide_password=False)
    ask(empty, f"CREATE USER {user} PASSWORD 'throwaway'; GRANT ALL ON SCHEMA public TO {user}")
    try:
        ask(
            empty,
            "CREATE EXTENSION pg_stat_statements; CREATE SCHEMA shop CREATE TABLE tasks ();"
            ' CREATE TABLE "My orders" (id serial PRIMARY KEY); CREATE TABLE "tasks old" ();'
            " CREATE TABLE alembic_version AS SELECT 'ae1027a6acf' AS version_num;"
            " CREATE FUNCTION delete_keys(int) RETURNS int SECURITY DEFINER RETURN 7",
        )
        restore.migrate(url)
        ask(url, "INSERT INTO limits (name) VALUES ('precious')")
        assert "orders" not in backups.content(url, tmp_path)
        files = [*backup.backups(tmp_path), dump_everything(empty, tmp_path / "file")]
        ask(empty, 'INSERT INTO "My orders" DEFAULT VALUES')
        for file in files:
            ask(url, "DELETE FROM limits")
            restore.restore(url, file, force=True)
            assert is_untouched(url)
        assert ask(empty, 'SELECT *, delete_keys(1) FROM "My orders", alembic_version') == [(1, "ae1027a6acf", 7)]
    finally:
        ask(empty, f"DROP OWNED BY {user}; DROP USER {user}")


def test_a_view_of_another_app_is_named_instead_of_dropped(backup_file, working):
    ask(working, "CREATE VIEW report AS SELECT name FROM tasks")
    with pytest.raises(StartError, match="view report depends on table tasks"):
        restore.restore(working, backup_file, force=True)
    assert is_untouched(working)


def test_a_database_in_use_is_not_restored(backup_file, database):
    db.ping()  # this process is connected itself
    with pytest.raises(StartError, match="is connected to this database"):
        restore.restore(database, backup_file, force=True)
    assert ask(database, "SELECT name FROM tasks") == [("kept",)]


def test_a_damaged_backup_is_rejected_and_changes_nothing(backup_file, working):
    backup_file.write_bytes(backup_file.read_bytes()[:-5_000])
    with pytest.raises(StartError, match="pg_restore failed"):
        restore.restore(working, backup_file, force=True)
    with pytest.raises(StartError, match="cannot read the backup"):
        restore.restore(working, backup_file.with_name("missing.dump"), force=True)
    assert is_untouched(working)


WHILE_LOADING = '"$program" "$@"; test "$1" = --no-owner || exit 0; '


def test_a_failed_restore_changes_nothing(backup_file, working, tmp_path, monkeypatch):
    use_program("pg_restore", tmp_path, monkeypatch, f"{WHILE_LOADING} exit 1")
    with pytest.raises(StartError, match="pg_restore failed"):
        restore.restore(working, backup_file, force=True)
    assert is_untouched(working)


@pytest.mark.slow
def test_a_restore_that_is_stopped_changes_nothing(backup_file, working, tmp_path, monkeypatch):
    use_program("pg_restore", tmp_path, monkeypatch, f"{WHILE_LOADING} touch loading; sleep 100")
    argv = [sys.executable, "-m", "deploy.restore", "--force", backup_file, "--data", tmp_path / "data"]
    with subprocess.Popen(argv, cwd=ROOT, env=os.environ | {"DATABASE_URL": working}) as running:
        poll((tmp_path / "loading").exists, within=60)
        running.terminate()
        assert running.wait(60) == 130
    assert is_untouched(working)


def test_a_newer_client_restores_into_an_older_server(backup_file, empty, tmp_path, monkeypatch):
    # pg_restore 17 prints this line, which servers before 17 reject
    use_program("pg_restore", tmp_path, monkeypatch, 'echo "SET transaction_timeout = 0;"; exec "$program" "$@"')
    restore.restore(empty, backup_file)
    assert ask(empty, "SELECT name FROM tasks") == [("kept",)]


def use_program(name, folder, monkeypatch, command):
    """Put a script before an installed program of PostgreSQL. The script finds the installed one in `$program`."""
    installed = postgres_tools.installed(name)
    oldest = min(major for major in installed if major >= embedded_postgres.OLDEST_VERSION)
    version = max(installed) if name == "pg_restore" else oldest
    program = folder / name
    program.write_text(
        f"#!/bin/bash\nprogram={installed[version]}\n"
        f'[ "$1" = --version ] && echo "{name} (PostgreSQL) {version}.0" && exit\ncd {folder}\n{command}\n'
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}{os.pathsep}{os.environ['PATH']}")


def test_only_the_owner_can_read_a_backup(backup_file):
    assert {path.stat().st_mode & 0o077 for path in (backup_file.parent, backup_file)} == {0}


def test_only_the_newest_backups_are_kept_and_other_files_remain(database, folder):
    folder.mkdir()
    (folder / "mine").touch()
    old = [folder / f"punctual-2026010{day}T000000Z.dump" for day in (1, 2)]
    old[0] = old[0].with_suffix("")  # a folder of release 46810f7
    old[0].mkdir()
    (old[0] / "manifest.json").touch()
    for day, path in enumerate(old):
        path.touch()
        os.utime(path, (day, day))
    backup_path = backup.make_backup(database, folder, keep=2)
    assert backup.backups(folder) == [old[1], backup_path]
    assert (folder / "mine").exists()
    assert not old[0].exists()


def test_the_new_backup_is_kept_even_if_another_one_looks_newer(database, folder):
    folder.mkdir()
    future = folder / "punctual-20990101T000000Z.dump"
    future.touch()
    os.utime(future, (time.time() + 86_400,) * 2)
    assert backup.make_backup(database, folder, keep=1).exists()


def test_a_backup_is_due_when_the_newest_one_has_the_configured_age(database, folder):
    day = timedelta(days=1)
    assert backup.is_due(folder, day, datetime.now(UTC))
    backup.make_backup(database, folder)
    assert not backup.is_due(folder, day, datetime.now(UTC) + day - timedelta(minutes=1))
    assert backup.is_due(folder, day, datetime.now(UTC) + day)


def test_a_backup_from_the_future_does_not_prevent_new_ones(database, folder):
    future = time.time() + 400 * 86_400
    os.utime(backup.make_backup(database, folder), (future, future))
    assert backup.is_due(folder, timedelta(days=1), datetime.now(UTC))


@pytest.mark.slow
def test_with_every_a_backup_is_made_immediately_and_the_command_waits_until_it_is_stopped(database, folder):
    argv = [sys.executable, "-m", "deploy.backup", folder, "--every", "24", "--data", folder / "data"]
    env = os.environ | {"DATABASE_URL": database}
    with subprocess.Popen(
        argv, cwd=ROOT, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as running:
        backup_path = running.stdout.readline().strip()
        running.terminate()
        assert running.wait(10) == 130
        assert running.stderr.read() == ""
    assert [str(path) for path in backup.backups(folder)] == [backup_path]


def test_a_failed_backup_leaves_no_file_that_looks_complete_or_fills_the_disk(database, folder, tmp_path, monkeypatch):
    with pytest.raises(StartError, match="cannot connect"):
        backup.make_backup("postgresql+psycopg://nobody@127.0.0.1:1/none", folder)
    use_program("pg_dump", tmp_path, monkeypatch, '"$program" "$@"; echo No space left on device >&2; exit 1')
    with pytest.raises(StartError, match="No space left"):
        backup.make_backup(database, folder)
    assert [path.name for path in folder.iterdir()] == ["lock"]


def test_passwords_are_not_passed_as_arguments_to_programs():
    conninfo, env = backup.connection_options(
        "postgresql+psycopg://me:s3cret%40@/db?host=one:1&host=two:2&sslmode=prefer"
    )
    assert "s3cret" not in conninfo
    assert env["PGPASSWORD"] == "s3cret@"
    assert psycopg.conninfo.conninfo_to_dict(conninfo) == {
        "user": "me",
        "dbname": "db",
        "host": "one,two",
        "port": "1,2",
        "sslmode": "prefer",
        "target_session_attrs": "read-write",
    }


def test_a_missing_program_is_named_with_the_package_to_install():
    with pytest.raises(StartError, match="postgresql-client-99"):
        postgres_tools.find("pg_dump", 99)
    assert postgres_tools.find("pg_dump", 1).name == "pg_dump"


def test_the_commands_make_and_restore_a_backup(backup_file, database, empty, folder):
    def call(module, url, *words, code=0):
        env = os.environ | {"DATABASE_URL": url}
        argv = [sys.executable, "-m", module, *map(str, words), "--data", folder / "data"]
        result = subprocess.run(argv, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
        assert result.returncode == code, result.stderr
        return result

    backup_path = call("deploy.backup", database, folder, "--keep", 1).stdout.strip()
    assert "are fired according to" in call("deploy.restore", empty, backup_path).stdout
    refused = call("deploy.restore", empty, backup_path, code=1)
    assert refused.stderr.startswith("punctual: this database is not empty")
    assert ask(empty, "SELECT name FROM tasks") == [("kept",)]
