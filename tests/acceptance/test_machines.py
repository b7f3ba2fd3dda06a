"""Machines join a real `punctual server` on loopback. `test_machines_guide.py` has the faults of a network."""

import json
import os
import pty
import re
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import psutil
import psycopg
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from support.joined_machines import KEY, WITHIN, Machine, Server, command, ended, loopback_address, opened
from support.stores import poll

from app.access import audit_log
from app.machine import JOINED_VARIABLE
from deploy.server.backups import backup
from deploy.server.folder import data_folder
from deploy.server.joining import certificates, join_file, logins, redis_relay
from deploy.server.joining.connection import redis_problem
from deploy.server.stores import embedded_postgres
from punctual.errors import Rejected

pytestmark = pytest.mark.timeout(900)

HOLD = "echo start >>held; until [ -e go ]; do sleep 0.1; done; pwd"

JOBS = """
import pathlib
from celery import shared_task

@shared_task(name="child")
def child():
    pathlib.Path("called").touch()

@shared_task(name="parent")
def parent():
    child.delay()
"""


def listening(server):
    """Return the ports that the server's processes have opened beyond 127.0.0.1."""
    # The server and its relay share a socket. psutil names only the higher process id, and ids wrap around.
    pids = {server.process.pid, *(process.pid for process in server.processes())}
    sockets = [each for each in psutil.net_connections() if each.status == "LISTEN" and each.pid in pids]
    return {each.laddr.port for each in sockets if each.laddr.ip != "127.0.0.1"}


def statuses(server):
    return {row["name"]: row["status"] for row in json.loads(server.call("machines", "--json").stdout)}


def database(machine, **changes):
    conninfo, env = backup.connection_options(machine.urls["DATABASE_URL"])
    return psycopg.connect(conninfo, **{"password": env["PGPASSWORD"], "autocommit": True} | changes)


def broker(machine):
    return redis.Redis.from_url(machine.urls["BROKER_URL"], socket_timeout=30, retry=Retry(NoBackoff(), 0))


def contents(folder):
    return {path: path.read_bytes() for path in folder.glob("*") if path.is_file() and path.suffix != ".log"}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """A server that has added web2 while a job was running, and that machine."""
    root = tmp_path_factory.mktemp("machines")
    with opened(Server, root / "server") as server, opened(Machine, root / "web2") as web2:
        server.set(PUNCTUAL_QUEUE_PREFIX="punctual.q.", PUNCTUAL_SECRETS="OURS@shell")
        server.set(PUNCTUAL_SECRET_OURS="a secret of the server")
        server.start()
        server.ports_before = listening(server)
        server.held = command(server.api, "default", HOLD)
        poll((server.folder / "held").exists, within=WITHIN)
        server.addition = server.call("machines", "add", "web2", "--address", server.address)
        (server.folder / "go").touch()
        web2.join(server.addition.stdout)
        web2.call("config", "set", "PUNCTUAL_SHELL=on")
        web2.env |= {"DATABASE_URL": "postgresql://127.0.0.1:1/project", "BROKER_URL": "redis://127.0.0.1:1"}
        web2.env |= {"PGOPTIONS": "-c search_path=project", "PGSSLMODE": "disable"}
        web2.start()
        yield server, web2


@pytest.fixture
def other(tmp_path):
    with opened(Machine, tmp_path) as machine:
        yield machine


def test_a_machine_joins_and_runs_its_commands_while_a_job_of_the_server_survives(pair):
    server, web2 = pair
    assert (server.ports_before, listening(server)) == (set(), {7432, 7379})
    assert "ports 7432 (PostgreSQL) and 7379 (Redis)" in server.addition.stderr
    assert "Restarting PostgreSQL" in server.addition.stderr
    held = ended(server.api, server.held)
    assert (held["state"], held["attempt"], (server.folder / "held").read_text()) == ("succeeded", 1, "start\n")

    run = ended(server.api, command(server.api, "web2", "pwd"))
    assert (run["output"].strip(), run["worker"].partition("@")[2]) == (str(web2.folder), "web2")
    assert statuses(server) == {"web2": "connected"}
    assert "[queues] .> punctual.q.web2" in " ".join((web2.data / data_folder.WORKER_LOG).read_text().split())
    assert "Problems: 0." in web2.call("doctor").stdout
    assert {path.name for path in web2.data.iterdir()}.isdisjoint({"postgresql", "redis", "admin_key", "client.env"})
    for secret in ("a secret of the server", KEY):
        assert secret not in server.addition.stdout
    logs = [path.read_text() for place in pair for path in place.data.rglob("*.log")]
    assert web2.file.password not in "".join([*logs, server.output(), web2.output()])


def test_the_ports_refuse_plain_connections_and_administrators(pair):
    server, web2 = pair
    with pytest.raises(psycopg.OperationalError, match="no encryption"):
        database(web2, sslmode="disable")
    for changes in ({"user": "postgres"}, {"user": "postgres", "sslmode": "disable"}, {"dbname": "postgres"}):
        with pytest.raises(psycopg.OperationalError, match=r"no pg_hba\.conf entry"):
            database(web2, **changes)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        database(web2, password="wrong")
    with database(web2) as connection:
        for statement in (
            "DELETE FROM runs",
            "SELECT * FROM keys",
            "UPDATE machines SET is_removed = false",
            "CREATE TABLE own ()",
            "CREATE TEMPORARY TABLE own ()",
            "SET ROLE postgres",
            "SELECT recount_tables()",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(statement)

    with broker(web2) as client:
        for words in (["FLUSHALL"], ["CONFIG", "GET", "requirepass"], ["ACL", "USERS"], ["SHUTDOWN"]):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*words)
    password, login = (server.data / "redis_password").read_text(), "punctual_machine_web2"
    context = ssl.create_default_context(cadata=web2.file.authority)
    for commands in (
        [["AUTH", password]],
        [["AUTH", "default", password]],
        [["HELLO", "3", "AUTH", "default", password]],
        [["HELLO", "2", "AUTH", login, "wrong", "AUTH", "default", password]],
        [["AUTH", login, "wrong"], ["AUTH", password]],
    ):
        with context.wrap_socket(
            socket.create_connection((server.address, 7379), 30), server_hostname=server.address
        ) as tls:
            assert b"PONG" not in converse(tls, [*commands, ["PING"]])
    with socket.create_connection((server.address, 7379), 30) as plain:
        assert b"PONG" not in converse(plain, [["AUTH", login, web2.file.password], ["PING"]])


def converse(connection, commands):
    """Return all that Redis answers until the connection is closed."""
    connection.sendall(b"".join(redis.Connection().pack_commands(commands)))
    try:
        with connection.makefile("rb") as answers:
            return answers.read()
    except ConnectionResetError:
        return b""


def test_a_failed_join_prints_one_line_and_writes_nothing(pair, other):
    server, web2 = pair
    file = web2.file
    for text, cause in (
        ("", "is empty"),
        (file.render()[:-60], "is cut off"),
        (replace(file, address=loopback_address()).render(), "cannot connect to port 7432"),
        (replace(file, redis_port=1).render(), "cannot connect to port 1 "),
        (replace(file, authority=certificates.create_authority()[0]).render(), "the certificate on port 7432"),
        (replace(file, name="unknown").render(), "rejects the login of unknown"),
    ):
        [line] = other.join(text, code=1).stderr.splitlines()
        assert cause in line
        assert not other.data.exists()
    for place, name, cause in ((server, "web2", "already has a server"), (web2, "web3", "has already joined as web2")):
        before = contents(place.data)
        [line] = place.call("join", "-", stdin=replace(file, name=name).render(), code=1).stderr.splitlines()
        assert cause in line
        assert contents(place.data) == before


def test_redis_with_another_certificate_is_refused_even_if_the_system_trusts_it(pair, tmp_path, monkeypatch):
    _, web2 = pair
    (tmp_path / "other.pem").write_text(certificates.create_authority()[0])
    monkeypatch.setenv("SSL_CERT_FILE", str(join_file.path(web2.data)))
    assert "the certificate on port 7379" in redis_problem(web2.file, tmp_path / "other.pem").text


def test_a_machine_refuses_a_database_whose_certificate_names_another_host(pair):
    server, web2 = pair
    with pytest.raises(psycopg.OperationalError, match=r'does not match host name "other\.invalid"'):
        database(web2, host="other.invalid", hostaddr=server.address)


@pytest.mark.parametrize(
    "code",
    [
        "from app.redis import clients; clients.connect().ping()",
        "from app.broker.celery_app import celery_app; celery_app.connection_for_write().connect()",
    ],
    ids=["wake-ups", "broker"],
)
def test_the_worker_of_a_machine_trusts_no_authority_of_the_system(pair, tmp_path, code):
    _, web2 = pair
    (tmp_path / "other.pem").write_text(certificates.create_authority()[0])
    env = web2.env | {JOINED_VARIABLE: "web2", "SSL_CERT_FILE": str(join_file.path(web2.data))}

    def connect(authority):
        argv = [sys.executable, "-c", code]
        return subprocess.run(argv, env=env | web2.file.urls(authority), capture_output=True, text=True, check=False)

    assert connect(join_file.path(web2.data)).returncode == 0
    assert "certificate verify failed" in connect(tmp_path / "other.pem").stderr


@pytest.mark.parametrize("start", [b"*1000000\r\n", b"*3\r\n$1000000\r\n"], ids=["many words", "long word"])
def test_the_port_of_redis_refuses_a_long_login_without_reading_it(pair, start):
    server, web2 = pair
    context = ssl.create_default_context(cadata=web2.file.authority)
    with context.wrap_socket(
        socket.create_connection((server.address, 7379), 30), server_hostname=server.address
    ) as tls:
        tls.sendall(start)
        assert tls.recv(100) == redis_relay.REFUSAL


def test_connections_without_a_login_are_limited_and_lock_no_machine_out(pair):
    server, web2 = pair
    [relay] = [each for each in server.processes() if "relay-redis" in " ".join(each.cmdline())]
    context = ssl.create_default_context(cadata=web2.file.authority)
    with ExitStack() as stack, broker(web2) as client:
        logged_in = stack.enter_context(closing(client.client()))
        session, memory = logged_in.client_id(), relay.memory_info().rss
        slow = stack.enter_context(socket.create_connection((server.address, 7379), 30))
        source, flood = (loopback_address(), 0), []
        for number in range(300):
            connection = socket.create_connection((server.address, 7379), 30, source)
            if number % 3 == 0:  # others never begin their handshake
                connection = context.wrap_socket(connection, server_hostname=server.address)
            flood.append(stack.enter_context(connection))
        assert answers(web2)  # the relay has now accepted all earlier connections

        def held():
            return sum(each.raddr[:1] == source[:1] for each in relay.net_connections())

        assert held() <= redis_relay.MAX_ANONYMOUS
        assert relay.memory_info().rss - memory < 40e6
        with context.wrap_socket(slow, server_hostname=server.address) as tls:
            tls.sendall(b"".join(redis.Connection().pack_command("AUTH", "punctual_machine_web2", web2.file.password)))
            assert tls.recv(100) == b"+OK\r\n"
        assert ended(server.api, command(server.api, "web2", "true"))["state"] == "succeeded"
        poll(lambda: not held(), within=WITHIN)
        assert logged_in.client_id() == session


def test_adding_and_removing_a_machine_is_audited_once(pair):
    server, _ = pair
    for _ in range(2):
        server.add("audited")
    server.call("machines", "remove", "audited", "--yes")

    def entries():
        found = server.api.get("/audit?subject=key")["items"]
        return [each for each in found if each["subject_name"] == "machine audited" and each["hash"]]

    poll(lambda: entries() and entries()[0]["action"] == "revoke", within=WITHIN)
    assert [(each["action"], each["actor"]) for each in entries()] == [("revoke", "server"), ("create", "server")]
    assert all(each["hash"] == audit_log.digest(each) for each in entries())


def test_a_machine_cannot_take_all_connections_of_the_database(pair):
    with database(pair[1]) as connection:
        [(limit,)] = connection.execute("SELECT rolconnlimit FROM pg_roles WHERE rolname = current_user")
    assert limit == logins.MAX_CONNECTIONS


def test_only_their_owner_can_read_the_files_with_a_login(pair, tmp_path):
    server, web2 = pair
    printed = tmp_path / "web2.join"
    with printed.open("w") as file:
        printed.chmod(0o644)
        subprocess.run(server.argv("machines", "add", "web2"), env=server.env, stdout=file, check=True)
    for path in (printed, join_file.path(web2.data), server.data / data_folder.MACHINES):
        assert web2.file.password in path.read_text()
        assert path.stat().st_mode & 0o077 == 0, path


@pytest.mark.parametrize("words", [["backup"], ["restore", "x.dump"], ["machines"], ["channels", "set", "ops"]])
def test_commands_of_a_server_create_no_database_on_a_machine(pair, words):
    _, web2 = pair
    assert "belongs to a joined machine" in web2.call(*words, code=1).stderr
    assert not (web2.data / "postgresql").exists()


def test_secrets_and_settings_concern_only_their_machine(pair):
    server, web2 = pair
    web2.call("secrets", "set", "LOCAL", "--host", "shell", stdin="a secret of web2")
    env = {"kwargs": {"env": {"VALUE": "{{secret.LOCAL}}"}}}
    assert ended(server.api, command(server.api, "web2", "echo ${#VALUE}", **env))["output"].strip() == "16"
    assert "There is no secret 'LOCAL'" in str(command(server.api, "default", "true", **env)["warnings"])
    with pytest.raises(Rejected, match="For a task of a joined machine, run these commands there"):
        command(server.api, "web2", "true", kwargs={"env": {"VALUE": "{{secret.UNKNOWN}}"}})
    listed = subprocess.check_output(web2.argv("secrets", "--json")[:-2], cwd=web2.data, env=web2.env)
    assert json.loads(listed) == [{"name": "LOCAL", "hosts": [], "shell": True}]
    [warning] = command(server.api, "web2", "true", kwargs={"env": {"VALUE": "{{secret.OURS}}"}})["warnings"]
    assert "On the machine web2, run `punctual secrets set OURS --host shell`" in warning


def test_a_copy_of_a_machine_takes_no_runs_and_its_commands_call_no_default_port(pair, other):
    server, web2 = pair
    assert "warning: another host is connected as web2" in other.join(web2.file.render()).stderr
    assert web2.join(web2.file.render()).stderr == ""
    other.start(until="another machine is connected as web2")
    listed = server.call("machines", "--json")
    [row] = json.loads(listed.stdout)
    assert (row["status"], len(row["duplicate_hosts"])) == ("connected", 2)
    for text in (listed.stderr, web2.call("doctor").stdout, other.call("doctor", code=1).stdout):
        assert re.search(r"2 hosts are connected as the machine web2: .*working since .* and .*waiting since", text)
    assert sum(each["name"].endswith("@web2") for each in server.api.get("/cluster")["workers"] if each["present"]) == 1
    assert "there is already a machine web2" in server.call("machines", "add", "Web2", code=1).stderr
    argv = other.argv("tasks", "list")[:-2]
    result = subprocess.run(argv, cwd=other.data, env=other.env, capture_output=True, text=True, check=False)
    assert (result.returncode, "this is a joined machine" in result.stderr) == (2, True)


@pytest.mark.parametrize(
    ("words", "typed", "joins"), [([], "\n", False), ([], "y\n", True), ([], "", True), (["--yes"], "n\n", True)]
)
def test_a_join_under_a_connected_name_asks_on_a_terminal_but_stops_no_script(pair, other, words, typed, joins):
    (other.folder / "web2.join").write_text(pair[1].file.render())
    code = "from punctual.cli import prompts; prompts.TIMEOUT = 1; from deploy.server.commands.join import main"
    argv = [sys.executable, "-c", f"{code}; exit(main())", "web2.join", "--data", str(other.data), *words]
    keyboard, terminal = pty.openpty()
    with os.fdopen(keyboard, "rb", buffering=0) as screen, os.fdopen(terminal, "rb"):
        os.write(keyboard, typed.encode())
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
        result = subprocess.run(argv, cwd=other.folder, env=other.env, timeout=WITHIN, check=False, **streams)
        os.write(terminal, b"THE END")
        shown = b""
        while b"THE END" not in shown:
            shown += screen.read(4096)
    assert (result.returncode, other.data.exists()) == (0 if joins else 1, joins), shown
    assert b"another host is connected as web2" in shown
    assert (b"Join as web2 anyway?" in shown) == (not words)


def test_a_copy_keeps_waiting_if_it_loses_its_connection_and_replaces_a_stopped_host(pair, other):
    server, web2 = pair
    other.join(web2.file.render())
    other.set(PUNCTUAL_SHELL="on")
    other.start(until="another machine is connected as web2")
    with backup.connection(embedded_postgres.database_url(server.data)) as connection:
        end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'punctual waits %'"
        assert connection.execute(end).rowcount == 1
    poll(lambda: other.output().count("another machine is connected") == 2, within=WITHIN)
    assert "is ready" not in other.output()
    web2.stop()
    other.wait_for("is ready as the machine web2")
    assert ended(server.api, command(server.api, "web2", "pwd"))["output"].strip() == str(other.folder)
    assert server.call("machines").stderr == ""
    other.stop()
    web2.start()


def test_a_call_of_a_target_stays_on_its_machine(pair):
    server, web2 = pair
    (web2.folder / "jobs.py").write_text(JOBS)
    web2.set(PUNCTUAL_TASK_MODULES="jobs")
    web2.call("reload")
    server.api.post("/tasks", {"target": "parent", "queue": "web2", "schedule": {"type": "now"}})
    poll((web2.folder / "called").exists, within=WITHIN)


def test_the_doctor_of_a_server_names_the_setting_for_a_queue_without_a_worker(pair):
    server, _ = pair
    task = command(server.api, "unread", "true")
    poll(lambda: "Queue unread has no worker." in str(server.api.get("/cluster")["obstacles"]), within=WITHIN)
    printed = server.call("doctor", code=1).stdout
    assert "PUNCTUAL_SERVER_QUEUES" in printed
    assert "punctual worker -Q" not in printed
    server.api.delete_task(task["id"])


def test_a_reload_changes_the_queues_and_names_the_tasks_that_lose_their_worker(pair):
    server, web2 = pair
    yearly = {"type": "cron", "expression": "0 0 29 2 *"}
    for place, queues, lost in ((server, "default,reports", "reports"), (web2, "web2,exports", "exports")):
        place.set(PUNCTUAL_SERVER_QUEUES=queues)
        place.call("reload")
        assert ended(server.api, command(server.api, lost, "pwd"))["output"].strip() == str(place.folder)
        task = command(server.api, lost, "true", name=f"in {lost}", schedule=yearly)
        place.set(PUNCTUAL_SERVER_QUEUES=None)
        output = place.call("reload", "--check", code=1).stdout
        assert f'1 task would break: "in {lost}". Queue {lost} has no worker.' in output
        server.api.delete_task(task["id"])
        place.call("reload")
    assert "punctual" in {queue["name"] for queue in server.api.get("/cluster")["queues"] if queue["processes"]}


def answers(machine):
    try:
        with broker(machine) as client:
            return client.ping()
    except redis.RedisError:
        return False


def test_only_present_logins_survive_a_crash_of_redis_and_of_its_relay(pair, other):
    server, web2 = pair
    other.join(server.add("former"))
    server.call("machines", "remove", "former", "--yes")
    for word in ("redis-server", "valkey-server", "relay-redis"):
        for process in [each for each in server.processes() if word in " ".join(each.cmdline())]:
            process.kill()
            poll(lambda: not process.is_running(), within=WITHIN)  # noqa: B023
        poll(lambda: answers(web2), within=WITHIN)
        assert not answers(other)


def test_a_removed_machine_loses_its_connections_and_a_restore_does_not_bring_it_back(pair, other, tmp_path):
    server, web2 = pair
    other.join(server.add("web3"))
    dump = server.call("backup", str(tmp_path / "backups")).stdout.strip()
    assert "add --yes" in server.call("machines", "remove", "web3", code=1).stderr
    with closing(database(other)) as connection, broker(other) as client:
        session = client.client()
        session.ping()
        server.call("machines", "remove", "web3", "--yes")
        with pytest.raises(psycopg.OperationalError):
            connection.execute("SELECT 1")
        with pytest.raises(redis.ConnectionError):
            session.ping()
        session.close()
    server.add("web4")

    server.stop()
    server.call("restore", dump, "--force", "--no-hold")
    server.start()
    assert ended(server.api, command(server.api, "web2", "pwd"))["output"].strip() == str(web2.folder)
    assert statuses(server) == {"web2": "connected", "web4": "never connected"}
    assert "so the machine was probably removed" in other.call("doctor", code=1).stdout


def test_a_machine_that_starts_first_waits_for_its_server_even_with_a_new_database(pair, tmp_path):
    server, web2 = pair
    web2.stop()
    server.stop()
    dump = server.call("backup", str(tmp_path)).stdout.strip()
    (server.data / "postgresql").rename(tmp_path / "old")
    register = server.data / data_folder.MACHINES
    saved = register.rename(server.data / "saved.json")
    printed = server.call("restore", dump, "--no-hold").stdout
    assert "punctual-machines.json is missing: web2, web4." in printed
    saved.rename(register)
    printed = server.call("restore", dump, "--no-hold", "--force").stdout
    assert "is missing" not in printed
    assert "has no tasks" not in printed
    web2.start(until="waiting for the server: cannot connect to port 7432")
    server.start()
    web2.wait_for("is ready as the machine web2")
    assert ended(server.api, command(server.api, "web2", "true"))["state"] == "succeeded"


def test_after_a_restore_on_a_new_server_a_machine_that_does_not_return_is_absent(pair, tmp_path):
    def additions():
        return server.api.get("/audit?subject=key&action=create")["items"]

    def absences():
        return [each for each in server.api.get("/incidents?open=1")["items"] if each["subject"] == "machine"]

    server, web2 = pair
    poll(lambda: statuses(server)["web2"] == "connected" and not absences(), within=WITHIN)
    before = [each["id"] for each in additions()]
    server.stop()
    web2.stop()
    dump = server.call("backup", str(tmp_path)).stdout.strip()
    (server.data / "postgresql").rename(tmp_path / "old")
    server.call("restore", dump, "--no-hold")
    server.start()
    assert statuses(server)["web2"] == "absent"
    assert [each["id"] for each in additions()] == before
    [incident] = poll(absences, within=WITHIN)
    assert "no contact with the machine web2" in incident["note"]
    web2.start()


def test_the_server_starts_although_another_program_has_a_port_of_its_machines(pair):
    server, _ = pair
    server.stop()
    with socket.create_server((server.address, 7432)):
        server.start()
        assert "machines cannot connect: cannot open port 7432" in server.output()
        assert "cannot open port 7432" in server.call("machines", "add", "late", code=1).stderr
        assert "late" not in statuses(server)
    server.add("web2")
    assert ended(server.api, command(server.api, "web2", "true"))["state"] == "succeeded"


def test_machines_work_and_can_be_removed_although_another_program_has_the_port_of_redis(pair):
    server, _ = pair
    server.add("brief")
    server.stop()
    with socket.create_server((server.address, 7379)):
        server.start()
        assert ended(server.api, command(server.api, "web2", "true"))["state"] == "succeeded"
        server.call("machines", "remove", "brief", "--yes")


def test_ten_machines_fit_without_a_restart_and_the_eleventh_raises_the_limit(pair):
    server, _ = pair
    for number in range(len(statuses(server)), 10):
        assert "Restarting" not in server.call("machines", "add", f"node{number}").stderr
    assert "Restarting PostgreSQL" in server.call("machines", "add", "eleventh").stderr
    with backup.connection(embedded_postgres.database_url(server.data)) as connection:
        [(limit,)] = connection.execute("SHOW max_connections")
    assert int(limit) >= 200 + 11 * logins.MAX_CONNECTIONS
    assert ended(server.api, command(server.api, "web2", "true"))["state"] == "succeeded"


def test_the_port_of_redis_closes_with_the_last_machine(pair):
    server, _ = pair
    for name in statuses(server):
        assert 7379 in listening(server)
        server.call("machines", "remove", name, "--yes")
    assert 7379 not in listening(server)


def test_a_setting_chooses_the_listening_address_even_before_a_restart(tmp_path):
    def addresses():
        pids = {server.process.pid, *(process.pid for process in server.processes())}
        sockets = [each for each in psutil.net_connections() if each.status == "LISTEN" and each.pid in pids]
        return {tuple(each.laddr) for each in sockets if each.laddr.ip != "127.0.0.1"}

    with opened(Server, tmp_path) as server:
        server.start()
        assert "one IP address" in server.call("config", "set", "PUNCTUAL_MACHINES_LISTEN=eth0", code=1).stderr
        for address in (loopback_address(), loopback_address()):
            assert "Restart" in server.call("config", "set", f"PUNCTUAL_MACHINES_LISTEN={address}").stdout
            server.call("machines", "add", "web2", "--address", "server.invalid")
            assert addresses() == {(address, 7432), (address, 7379)}
        server.stop()
        server.start()
        assert addresses() == {(address, 7432), (address, 7379)}

        server.call("config", "set", "PUNCTUAL_MACHINES_LISTEN=192.0.2.1")  # reserved, so no interface has it
        printed = server.call("machines", "add", "web3", code=1).stderr
        assert "Give this server the address 192.0.2.1" in printed
        assert "Restarting" not in printed
        assert addresses() == {(address, 7432), (address, 7379)}
