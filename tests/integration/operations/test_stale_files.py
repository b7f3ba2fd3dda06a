"""The embedded PostgreSQL starts on files that a loss of power or an upgrade of the system has outdated."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import replace

import psycopg
import pytest
from support.machine_events import reused_process_id
from support.ports import free_port
from support.stores import ROOT, need, poll

from deploy.server import supervisor
from deploy.server.stores import embedded_postgres, embedded_stores, postgres_files
from deploy.server.stores.postgres_account import Command
from deploy.server.supervisor import data_files, leftovers

LOCKS = ("postmaster.pid", ".s.PGSQL.5432.lock")


@pytest.fixture
def data(monkeypatch):
    for name in ("DATABASE_URL", "DATABASE_URL_FILE"):
        monkeypatch.delenv(name, raising=False)
    with embedded_stores.temporary_folder() as folder:
        yield folder
        leftovers.stop_leftovers(folder)


@contextmanager
def connected(data):
    with (
        embedded_stores.stores(data, servers=["database"], scratch=True) as urls,
        psycopg.connect(urls["DATABASE_URL"].replace("+psycopg", ""), autocommit=True) as connection,
    ):
        yield connection


def leave_locks(data):
    """Run the server, and put its locks back after it has stopped."""
    folder = data / "postgresql"
    with connected(data) as connection:
        connection.execute("CREATE TABLE kept AS SELECT 42")
        locks = {folder / name: (folder / name).read_bytes() for name in LOCKS}
    for path, content in locks.items():
        path.write_bytes(content)
        os.chown(path, folder.stat().st_uid, -1)


def check_start(data):
    with connected(data) as connection:
        assert connection.execute("TABLE kept").fetchall() == [(42,)]


def test_the_server_starts_although_another_process_has_the_id_in_its_locks(data):
    leave_locks(data)
    with reused_process_id(data / "postgresql"):
        check_start(data)


@pytest.mark.thorough
@pytest.mark.parametrize("content", [b"", b"\0" * 5], ids=["empty", "zeros"])
def test_the_server_starts_with_locks_that_never_reached_the_disk(data, content):
    leave_locks(data)
    for name in (*LOCKS, "postmaster.opts"):
        (data / "postgresql" / name).write_bytes(content)
    data_files.stored_secret(data / "flower_password")  # each server has one, which marks the folder as its own
    (data / "lock").write_bytes(content)
    check_start(data)


@pytest.mark.thorough
def test_a_zone_and_a_locale_that_are_gone_are_disabled_and_other_settings_stay(data):
    leave_locks(data)
    with (data / "postgresql/postgresql.conf").open("a") as file:
        file.write("timezone = 'US/Gone'\n Log_Timezone 'US/Gone'\nlc_messages='xx_XX'\nwork_mem = 7MB\n")
        file.write("timezone_abbreviations = 'India'")
    with connected(data) as connection:
        assert connection.execute("SHOW work_mem").fetchone() == ("7MB",)
        assert connection.execute("SHOW timezone_abbreviations").fetchone() == ("India",)


def test_settings_in_another_encoding_keep_their_bytes(tmp_path):
    own = "archive_command = 'cp %p /données/%f'\n".encode("latin-1")
    file = tmp_path / "postgresql.conf"
    file.write_bytes(b"timezone = 'US/Gone'\n" + own)
    postgres_files.disable_machine_settings(tmp_path)
    assert file.read_bytes() == b"#timezone = 'US/Gone'\n" + own


@pytest.mark.slow
@pytest.mark.parametrize(
    ("namespaces", "options"),
    [(["--ipc"], []), ([], ["-c", "unix_socket_directories=", "-c", "listen_addresses=127.0.0.1"])],
    ids=["known by its socket", "known by its shared memory"],
)
def test_the_lock_of_a_server_in_another_container_stays(data, namespaces, options):
    need("root, and namespaces", there=Command(argv=["unshare", "--pid", "--fork", "true"]).succeeds())
    lock = data / "postgresql/postmaster.pid"
    start = (
        "import sys, pathlib; from deploy.server.stores import embedded_stores as e;"
        "e.start(pathlib.Path(sys.argv[1])).__enter__()"
    )
    leave_locks(data)
    with embedded_postgres.prepare(data, port=str(free_port()), fsync="off") as server:
        other = supervisor.spawn(replace(server.program, argv=[*server.program.argv, *options]))
        try:
            poll(lambda: lock.exists() and "ready" in lock.read_text(), within=60)
            before = lock.read_text()
            container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", *namespaces]
            argv = [*container, sys.executable, "-c", start, data]
            result = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
            assert "another PostgreSQL is running on" in result.stderr
            assert lock.read_text() == before
            assert other.poll() is None
        finally:
            other.send_signal(signal.SIGINT)
            other.wait()
