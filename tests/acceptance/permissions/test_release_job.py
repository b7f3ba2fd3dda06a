"""The steps of the release job on released databases, and the probes of the processes that start meanwhile."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import httpx
import pytest
import redis
import releases
from sqlalchemy import make_url
from support import composition, manifests
from support.ports import free_port
from support.stack import Stack
from support.store_users import PREFIX, connect, create_users, redis_url, run, serving, urls_for, with_own_users
from support.stores import DATABASE, ROOT, new_database, poll

PROCESSES = ("web", "beat", "worker")

RIGHTS = """
    SELECT grantee, table_name, column_name, privilege_type FROM information_schema.column_privileges
    WHERE grantee = ANY(%(users)s)
    UNION SELECT grantee, table_name, '', privilege_type FROM information_schema.table_privileges
    WHERE grantee = ANY(%(users)s)
    UNION SELECT grantee, routine_name, '', privilege_type FROM information_schema.routine_privileges
    WHERE grantee = ANY(%(users)s)
"""


def kubernetes_steps():
    pod = manifests.pods("small")["punctual-release"]
    return [
        (" ".join(each["command"]), manifests.environment(each)) for each in pod["initContainers"] + pod["containers"]
    ]


def compose_steps():
    services = [
        composition.PRODUCTION["services"][name] for name in ("postgres-roles", "release", "postgres-permissions")
    ]
    return [(each["command"], each["environment"]) for each in services]


def execute(step, files, urls):
    command, env = step
    if "postgresql.sql" in command:
        create_users(files, urls["admin"], ROLES_ONLY=env.get("ROLES_ONLY", "off"))
    else:
        run(sys.executable, "-m", *command.split(), DATABASE_URL=urls["owner"])


def rights(urls):
    with connect(urls["admin"]) as server:
        return set(server.execute(RIGHTS, {"users": [PREFIX + name for name in PROCESSES]}))


@contextmanager
def database_of(release, databases, folder):
    """Yield the URLs of a release's database, with the rights that its own file has granted."""
    script = subprocess.check_output(
        ["git", "show", f"{release}:deploy/permissions/postgresql.sql"], cwd=ROOT, text=True
    )
    (folder / "postgresql.sql").write_text(with_own_users(script))
    with new_database(f"{DATABASE}_released") as url:
        urls = urls_for(databases, url)
        create_users(folder, url)
        releases.load(release, urls["owner"])
        create_users(folder, url)
        with connect(url) as server:
            server.execute("DELETE FROM nodes")
        yield urls


@pytest.mark.parametrize(
    ("release", "steps"), [("5a832f5", kubernetes_steps), ("6a7e282", kubernetes_steps), ("5a832f5", compose_steps)]
)
def test_the_release_job_upgrades_a_database_and_keeps_the_old_rights(release, steps, databases, files, tmp_path):
    with database_of(release, databases, tmp_path) as urls:
        old = rights(urls)
        assert (f"{PREFIX}beat", "tasks", "next_run_at", "UPDATE") in old
        for step in steps():
            execute(step, files, urls)
            assert old - rights(urls) == set()
        assert rights(urls) == rights(databases)


class Pods:
    """Processes with their own users, the settings of the manifests, and a Redis that is also their broker."""

    def __init__(self, stack, redis_port, stop_redis):
        self.stack = stack
        self.redis_port = redis_port
        self.stop_redis = stop_redis
        self.ports = {}

    def start(self, name, urls, wrong=None):
        env = {"DATABASE_URL": urls[name], "REDIS_URL": redis_url(self.redis_port, name)}
        env["BROKER_URL"] = self.stack.env["BROKER_URL"]
        if wrong:  # also another name, because a given PostgreSQL may accept any password
            env[wrong] = make_url(env[wrong]).set(username="mistyped", password="mistyped").render_as_string(False)
        given = manifests.environment(manifests.own_containers("small")[name][1])
        env["PUNCTUAL_WAIT_FOR_DATABASE"] = given.get("PUNCTUAL_WAIT_FOR_DATABASE", "")
        self.ports[name] = self.stack.port if name == "web" else free_port()
        self.stack.start(name, PUNCTUAL_METRICS_PORT=str(self.ports[name]), **env)

    def probe(self, name, kind="readiness"):
        path = manifests.own_containers("small")[name][1][f"{kind}Probe"]["httpGet"]["path"]
        try:
            answer = httpx.get(f"http://127.0.0.1:{self.ports[name]}{path}", timeout=30)
        except httpx.ConnectError:
            return ""
        return f"{answer.status_code} {answer.text}"

    def expect(self, status, text=""):
        def matches(name):
            answer = self.probe(name)
            return answer.startswith(str(status)) and text in answer

        for name in self.ports:
            poll(partial(matches, name), within=30, every=0.2)
            assert self.probe(name, "liveness").startswith("200")


@pytest.fixture
def pods(files, engine, tmp_path):
    with ExitStack() as server:
        port = server.enter_context(serving(files, tmp_path))
        with closing(Stack(os.environ | {"BROKER_URL": redis_url(port, "admin")}, engine)) as stack:
            yield Pods(stack, port, server.close)


def test_new_processes_take_no_work_and_are_not_ready_until_the_release_job_has_ended(pods, databases, files, tmp_path):
    with database_of("6a7e282", databases, tmp_path) as urls:
        with connect(urls["admin"]) as server:  # as from the next release on, so that only the schema is wrong
            server.execute(f"GRANT SELECT ON punctual_version TO {PREFIX}beat, {PREFIX}worker")
            server.execute("TRUNCATE tasks, runs, incidents CASCADE")  # they would call other hosts
            for name in PROCESSES:
                pods.start(name, urls)
            pods.expect(503, "not migrated")
            server.execute(f"REVOKE UPDATE (state) ON runs FROM {PREFIX}web, {PREFIX}beat, {PREFIX}worker")
            roles, migration, grants = kubernetes_steps()
            execute(roles, files, urls)
            execute(migration, files, urls)
            pods.expect(503, "UPDATE on runs.state")
        with redis.Redis.from_url(redis_url(pods.redis_port, "admin")) as client:
            assert client.keys("redbeat:*") + client.keys("_kombu.binding.default") == []
        execute(grants, files, urls)
        pods.expect(200)
        pods.stack.wait_ready()
        [first] = pods.stack.ended(pods.stack.create(schedule={"type": "now"}))
        assert first["state"] == "succeeded"

        pods.stop_redis()
        poll(lambda: httpx.get(f"http://127.0.0.1:{pods.stack.port}/readyz").is_error)
        assert {pods.probe(name)[:3] for name in PROCESSES * 5} == {"200"}
    pods.expect(503)  # the database is gone


@pytest.mark.parametrize("setting", ["DATABASE_URL", "REDIS_URL", "BROKER_URL"])
def test_a_process_with_a_wrong_password_is_alive_but_not_ready(pods, separate_databases, setting):
    for name in PROCESSES:
        pods.start(name, separate_databases, wrong=setting)
    pods.expect(503, setting.removesuffix("_URL").lower())
    pods.expect(503, "cannot log in")
    assert not any("mistyped" in pods.probe(name) for name in PROCESSES)
    pods.stack.stop_all()


@pytest.mark.parametrize(
    ("right", "named"),
    [("EXECUTE ON FUNCTION make_partition", "EXECUTE on make_partition"), ("DELETE ON nodes", "DELETE on nodes")],
)
def test_a_running_beat_names_a_right_that_it_has_lost(pods, separate_databases, right, named):
    pods.start("beat", separate_databases)
    pods.expect(200)
    with connect(separate_databases["admin"]) as server:
        server.execute(f"REVOKE {right} FROM {PREFIX}beat")
    pods.expect(503, named)


def test_a_worker_is_not_ready_before_it_can_consume_its_queues(pods, separate_databases):
    with redis.Redis.from_url(redis_url(pods.redis_port, "admin")) as client:
        client.set("_kombu.binding.punctual", "of another type")
        pods.start("worker", separate_databases)
        pods.expect(503, "a queue cannot be consumed")
        client.delete("_kombu.binding.punctual")
    pods.expect(200)
    assert "serving metrics on port" in pods.stack.tail("worker", lines=1000)


def test_a_worker_that_waits_for_the_database_ends_when_it_is_drained(pods, separate_databases):
    pods.start("worker", separate_databases, wrong="DATABASE_URL")
    pods.expect(503, "waiting for the database")
    assert pods.stack.stop("worker", sig=signal.SIGUSR2) == 0


HANGING_WORKER = """
import time
from celery.worker.control import control_command
from app.telemetry import probes

probes.MAX_LOOP_AGE = 4

@control_command()
def hang(state):
    time.sleep(300)

@control_command()
def wait_for_broker(state):
    state.app.connection().default_channel.client.blpop("answer")
"""


@pytest.mark.slow
def test_a_worker_with_a_hung_main_loop_is_not_alive_unless_it_waits_for_the_broker(pods, separate_databases, tmp_path):
    (tmp_path / "hanging.py").write_text(HANGING_WORKER)
    pods.stack.env |= {"PYTHONPATH": str(tmp_path), "PUNCTUAL_TASK_MODULES": "hanging"}
    pods.start("worker", separate_databases)
    pods.expect(200)
    pods.stack.control("ping")
    pods.stack.app.control.broadcast("wait_for_broker")
    with redis.Redis.from_url(redis_url(pods.redis_port, "admin")) as client:
        poll(lambda: any(each["cmd"] == "blpop" and int(each["idle"]) > 5 for each in client.client_list()), every=0.2)
        assert pods.probe("worker", "liveness").startswith("200")
        client.lpush("answer", 1)
    pods.stack.app.control.broadcast("hang")
    poll(lambda: "the main loop has hung" in pods.probe("worker", "liveness"), every=0.2)
