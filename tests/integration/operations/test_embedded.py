"""The embedded PostgreSQL and Redis, started and killed for real."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
import psycopg
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from sqlalchemy import make_url
from support.stores import ROOT

from beat.leases import Leases
from deploy.server import supervisor
from deploy.server.commands.doctor import machine
from deploy.server.stores import embedded_postgres, embedded_stores, postgres_tools, redis_files
from deploy.server.supervisor import leftovers

REDIS = Path(embedded_stores.redis_server()).name


@pytest.fixture(autouse=True)
def nothing_given(monkeypatch):
    """An environment without URLs of databases."""
    for name in embedded_stores.SERVERS:
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(f"{name}_FILE", raising=False)


@pytest.fixture
def data():
    with embedded_stores.temporary_folder() as folder:
        yield folder
        leftovers.stop_leftovers(folder)


def ask(urls, statement):
    address = make_url(urls["DATABASE_URL"]).set(drivername="postgresql").render_as_string(hide_password=False)
    with closing(psycopg.connect(address, autocommit=True, connect_timeout=3)) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def connect_redis(urls, name="REDIS_URL"):
    return closing(redis.Redis.from_url(urls[name], decode_responses=True))


def write(urls):
    ask(urls, "CREATE TABLE kept AS SELECT 42 AS answer")
    with connect_redis(urls) as client:
        client.set("kept", "42")
        # Redis writes this file each second, so the last second may be lost when it is killed.
        client.config_set("appendfsync", "always")


def is_kept(urls):
    with connect_redis(urls) as client:
        return ask(urls, "SELECT answer FROM kept") == [(42,)] and client.get("kept") == "42"


def running(data):
    """Return the processes that run for a data folder."""
    # with their names, because a backend of PostgreSQL may end before a test asks for it
    return [process for process in psutil.process_iter(["name"]) if leftovers._belongs_to(process, data)]


@contextmanager
def command(data, *words):
    """Run `deploy.embedded_stores` with a command that first prints `up`."""
    shell = ["sh", "-c", f"echo up; {words[0]}", *words[1:]]
    started = subprocess.Popen(
        [sys.executable, "-m", "deploy.embedded_stores", *(["--data", data] if data else []), "--", *shell],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    )
    with started as process:
        try:
            assert process.stdout.readline() == "up\n"
            yield process
        finally:
            process.kill()


def test_the_renewal_of_a_beats_leases_is_not_written_to_the_disk(data, monkeypatch):
    with embedded_stores.stores(data, servers=["redis"]) as urls, connect_redis(urls) as client:
        monkeypatch.undo()  # a beat reads the settings, which require the URLs
        if client.info("server")["redis_version"].startswith("6."):
            pytest.skip("Redis 6 writes an empty transaction instead")
        client.config_set("appendfsync", "always")
        beat = Leases(client, 4, time.monotonic)
        for _ in range(3):
            beat.renew()
        size = client.info("persistence")["aof_current_size"]
        beat.renew()
        assert len(beat.held_buckets()) == 4
        assert client.info("persistence")["aof_current_size"] == size
        client.lpush("queue", "a call")
        assert client.info("persistence")["aof_current_size"] > size


@pytest.fixture
def recovered(data):
    """Make the next start of PostgreSQL recover until the returned file exists."""
    with embedded_stores.stores(data, servers=["database"]) as urls:
        ask(urls, "CREATE TABLE kept AS SELECT 42 AS answer")
        ask(urls, "ALTER SYSTEM SET restore_command = 'until [ -e recovered ]; do sleep 0.1; done; false'")
    (data / embedded_postgres.FOLDER / "recovery.signal").touch()
    return data / embedded_postgres.FOLDER / "recovered"


@pytest.mark.slow
def test_a_start_waits_beyond_its_timeout_while_postgresql_recovers(data, recovered, monkeypatch, capfd):
    monkeypatch.setattr(embedded_postgres, "START_TIMEOUT", 5.0)
    timer = threading.Timer(8, recovered.touch)
    timer.start()
    with embedded_stores.stores(data, servers=["database"]) as urls:
        assert ask(urls, "SELECT answer FROM kept") == [(42,)]
    assert "PostgreSQL is recovering" in capfd.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["Ctrl-C", "PostgreSQL ends"])
def test_the_wait_for_a_recovery_can_end_early(data, recovered, is_killed):
    argv = [sys.executable, "-m", "deploy.embedded_stores", "--data", data, "--", "true"]
    with subprocess.Popen(argv, cwd=ROOT, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert "PostgreSQL is recovering" in process.stderr.readline()
            if is_killed:
                os.kill(int(recovered.with_name("postmaster.pid").read_text().split()[0]), signal.SIGQUIT)
            else:
                process.send_signal(signal.SIGINT)
            assert process.wait(60) == (1 if is_killed else 130)
        finally:
            process.kill()


def test_a_second_start_finds_the_data_of_the_first(data):
    with embedded_stores.stores(data) as urls:
        write(urls)
        assert len(running(data)) > 1
    assert running(data) == []
    with embedded_stores.stores(data) as urls:
        assert is_kept(urls)


@pytest.mark.slow
def test_a_start_after_sigkill_ends_the_remaining_processes_and_finds_the_data(data, eventually):
    with command(data, "exec sleep 600") as process:
        processes = eventually(lambda: running(data))
        assert {"postgres", REDIS, "sleep"} <= {each.info["name"] for each in processes}
        process.send_signal(signal.SIGKILL)
        process.wait()
    assert running(data) != []
    with embedded_stores.stores(data) as urls:
        assert [each for each in processes if leftovers.is_alive(each)] == []
        write(urls)
        os.kill(processes_of("postgres", data).pid, signal.SIGKILL)
    with embedded_stores.stores(data) as urls:
        assert is_kept(urls)


def processes_of(name, data):
    """Return the first process with this name, which is the parent of the others."""
    return min((each for each in running(data) if each.info["name"] == name), key=psutil.Process.create_time)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["postgres", REDIS])
def test_a_server_that_dies_is_restarted_on_the_same_port_with_its_data(data, eventually, name, capfd):
    with embedded_stores.stores(data) as urls:
        write(urls)
        processes_of(name, data).kill()

        def is_back():
            try:
                return is_kept(urls)
            except (psycopg.OperationalError, redis.ConnectionError):
                return False

        eventually(is_back, within=20)
    assert "restarting" in capfd.readouterr().err


def test_a_second_start_in_the_same_folder_is_rejected_with_the_process_id_of_the_first(data):
    with (
        embedded_stores.stores(data, servers=()),
        pytest.raises(supervisor.StartError, match=f"process {os.getpid()}:"),
    ):
        embedded_stores.stores(data).__enter__()


@pytest.mark.slow
def test_servers_of_two_folders_are_independent(data):
    with embedded_stores.stores(data / "one") as one, embedded_stores.stores(data / "two") as two:
        write(one)
        assert ask(two, "SELECT to_regclass('kept')") == [(None,)]
        with connect_redis(two) as client:
            assert client.get("kept") is None


@pytest.mark.slow
def test_a_path_that_is_too_long_for_a_socket_is_supported(data):
    deep_folder = data / ("d" * 80) / ("e" * 80)
    for _ in range(2):
        with embedded_stores.stores(deep_folder, servers=["database"]) as urls:
            assert ask(urls, "SELECT current_database()") == [("punctual",)]
            sockets = Path(make_url(urls["DATABASE_URL"]).query["host"])
        assert not sockets.exists()


@pytest.fixture
def no_programs(monkeypatch, tmp_path):
    """A machine without databases and package managers."""
    monkeypatch.setenv("PATH", "")
    monkeypatch.setenv("PUNCTUAL_PROGRAMS", str(tmp_path))
    monkeypatch.setattr(postgres_tools, "FOLDERS", ())


def test_one_line_names_the_packages_that_cannot_be_fetched(data, no_programs):
    with pytest.raises(supervisor.StartError, match=r"^cannot get PostgreSQL and Redis .*`postgresql redis-tools`.*$"):
        embedded_stores.stores(data).__enter__()


@pytest.mark.parametrize(
    ("version", "problem"), [("99\n", "opens only with PostgreSQL 99: .*postgresql-99"), ("", "missing or damaged")]
)
def test_data_that_cannot_be_opened_is_not_changed(data, no_programs, version, problem):
    (data / "postgresql").mkdir()
    (data / "postgresql/PG_VERSION").write_text(version)
    with pytest.raises(supervisor.StartError, match=problem) as error:
        embedded_stores.stores(data, servers=["database"]).__enter__()
    assert "delete" not in str(error.value)
    assert [file.read_text() for file in (data / "postgresql").iterdir()] == [version]


@pytest.mark.matrix
def test_data_of_another_major_version_opens_after_that_version_is_fetched(data, monkeypatch):
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba")
    monkeypatch.setenv("PUNCTUAL_PROGRAMS", str(data / "old"))
    with monkeypatch.context() as old_machine:
        old_machine.setenv("PATH", str(postgres_tools.get("postgres", 18).parent), prepend=os.pathsep)
        with embedded_stores.stores(data) as urls:
            write(urls)
    monkeypatch.setenv("PUNCTUAL_PROGRAMS", str(data / "new"))
    with embedded_stores.stores(data) as urls:
        assert ask(urls, "SHOW server_version")[0][0].startswith("18.")
        assert is_kept(urls)


def test_redis_keeps_its_port_unless_another_program_has_taken_it(data, capfd):
    def port():
        with embedded_stores.stores(data, servers=["redis"]) as urls:
            return make_url(urls["BROKER_URL"]).port

    first = port()
    assert port() == first
    with socket.create_server(("127.0.0.1", first)):
        assert f"moves to port {port()}, because {first} is in use" in capfd.readouterr().err


@pytest.mark.slow
def test_incomplete_data_is_created_again(data):
    (data / ".punctual-new-postgresql").mkdir()
    (data / ".punctual-new-postgresql/PG_VERSION").write_text("18\n")
    with embedded_stores.stores(data, servers=["database"]) as urls:
        assert ask(urls, "SELECT 1") == [(1,)]


@pytest.mark.slow
def test_postgresql_syncs_each_commit_to_the_disk_and_opens_no_port(data):
    with embedded_stores.stores(data, servers=["database"]) as urls:
        assert ask(urls, "SHOW fsync") == [("on",)]
        assert ask(urls, "SHOW synchronous_commit") == [("on",)]
        assert ask(urls, "SHOW max_connections") == [("200",)]
        assert ask(urls, "SHOW listen_addresses") == [("",)]


def test_redis_saves_its_data_and_requires_a_password(data):
    with embedded_stores.stores(data, servers=["redis"]) as urls:
        with connect_redis(urls) as client:
            expected = {"appendonly": "yes", "appendfsync": "everysec", "maxmemory-policy": "noeviction"}
            assert {name: client.config_get(name)[name] for name in expected} == expected
        port = make_url(urls["REDIS_URL"]).port
        with (
            closing(redis.Redis(port=port, retry=Retry(NoBackoff(), 0))) as anonymous,
            pytest.raises(redis.AuthenticationError),
        ):
            anonymous.ping()


@pytest.fixture
def redis_file(data):
    """The append-only file of a stopped Redis, which has one message."""
    with embedded_stores.stores(data, servers=["redis"]) as urls, connect_redis(urls) as client:
        client.set("message", "1")
    [file] = [*data.glob("redis/appendonlydir/*.incr.aof"), *data.glob("redis/appendonly.aof")]
    return file


def has_message(data):
    with embedded_stores.stores(data, servers=["redis"]) as urls, connect_redis(urls) as client:
        return bool(client.exists("message"))


@pytest.mark.parametrize("end", [b"", b"*3\r\n$3\r\nSE"], ids=["after a command", "within a command"])
def test_redis_keeps_its_messages_if_a_loss_of_power_left_zeros(data, redis_file, capfd, end):
    redis_file.write_bytes(redis_file.read_bytes() + end + bytes(100_000))
    assert has_message(data)
    assert capfd.readouterr().err == f"punctual: Redis {embedded_stores.REDIS_REPAIRED}\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "content"),
    [("*.base.rdb", b"REDIS0099"), ("*.incr.aof", b"\0garbage\r\n"), ("*.manifest", bytes(88))],
    ids=["newer version", "damaged", "damaged manifest"],
)
def test_redis_starts_empty_and_keeps_files_that_it_cannot_load(data, redis_file, capfd, pattern, content):
    file = next(redis_file.parent.glob(pattern), redis_file)  # Redis 6 has only one file
    if not content.strip(b"\0") and file == redis_file:
        pytest.skip("this Redis has no manifest")
    file.write_bytes(content)
    assert not has_message(data)
    [aside] = redis_files.find_unreadable(data / "redis")
    assert (aside / file.relative_to(data / "redis")).read_bytes() == content
    message = capfd.readouterr().err
    assert f"moved to {aside}" in message
    assert "their waiting messages and calls are lost" in message
    [finding] = machine.unreadable_redis_files(data)
    assert str(aside) in finding.remedy


def test_the_files_of_redis_stay_if_it_fails_for_another_reason(data, redis_file, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(embedded_stores, "REDIS_SETTINGS", embedded_stores.REDIS_SETTINGS + "unknown-setting 1\n")
        with pytest.raises(supervisor.StartError, match="Redis ended before it was ready"):
            has_message(data)
    assert redis_files.find_unreadable(data / "redis") == []
    assert has_message(data)


def test_the_queues_and_the_entries_have_separate_redis_databases(data):
    with (
        embedded_stores.stores(data, servers=["redis"]) as urls,
        connect_redis(urls) as entries,
        connect_redis(urls, "BROKER_URL") as queues,
    ):
        queues.set("message", "1")
        assert entries.dbsize() == 0


def test_only_missing_servers_are_started(data, monkeypatch, tmp_path):
    (tmp_path / "url").write_text("postgresql+psycopg://elsewhere/db")
    monkeypatch.setenv("DATABASE_URL_FILE", str(tmp_path / "url"))
    monkeypatch.setenv("BROKER_URL", "amqp://elsewhere")
    with embedded_stores.stores(data) as urls:
        assert list(urls) == ["REDIS_URL"]
        assert {process.name() for process in running(data)} == {REDIS}


@pytest.mark.slow
def test_the_exit_code_of_the_command_is_returned_and_sigterm_is_forwarded(data, tmp_path, eventually):
    ready = tmp_path / "ready"
    with command(data, f'trap "exit 7" TERM; touch {ready}; while :; do sleep 0.05; done') as process:
        eventually(ready.exists)
        process.terminate()
        assert process.wait(20) == 7
    assert running(data) == []


SIGNAL_AT_START = """
import os, signal, subprocess, sys, time
from deploy.server.stores import embedded_stores

class Popen(subprocess.Popen):
    def __init__(self, command, **options):
        super().__init__(command, **options)
        if command[0] == "sh":
            while not os.path.exists(command[-1]):  # until the command has set its trap
                time.sleep(0.02)
            os.kill(os.getpid(), signal.SIGTERM)

subprocess.Popen = Popen
sys.exit(embedded_stores.main())
"""


@pytest.mark.slow
def test_a_signal_that_arrives_while_the_command_starts_is_forwarded(data, tmp_path):
    shell = ["sh", "-c", 'trap "exit 7" TERM; touch "$0"; while :; do sleep 0.05; done', tmp_path / "ready"]
    arguments = [sys.executable, "-c", SIGNAL_AT_START, "--data", data, "--", *shell]
    assert subprocess.run(arguments, cwd=ROOT, timeout=60, check=False).returncode == 7


@pytest.mark.slow
def test_a_temporary_folder_of_a_killed_process_is_deleted_by_a_later_start(tmp_path, monkeypatch, eventually):
    tmp_path.chmod(0o755)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)  # Python caches TMPDIR there
    with command(None, "exec sleep 600") as process:
        folder = eventually(lambda: list(tmp_path.glob("punctual-data-*")))[0]
        process.kill()
        process.wait()
    assert running(folder) != []
    with embedded_stores.temporary_folder():
        assert folder.exists()  # it may have just been created
    os.utime(folder, (time.time() - 3600,) * 2)
    with embedded_stores.temporary_folder():
        assert not folder.exists()
        assert running(folder) == []
    assert not embedded_postgres._socket_folder_for(folder / "postgresql").exists()
