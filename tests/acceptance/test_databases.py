"""The main job on the databases that providers and administrators hand out, judged at the receivers.

Add a row for a new kind of database.
"""

import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import NamedTuple

import psycopg
import pytest
from sqlalchemy import make_url
from support import receivers
from support.capped_users import CappedUser
from support.odd_databases import ODD_DEFAULTS, set_defaults
from support.replicas import plain
from support.stack_runs import with_modules
from support.stores import ROOT, fetched, poll

from deploy.server.stores import embedded_stores
from drill import pgbouncer

KINDS = ("plain", "threaded", "async", "http", "shell")

SERIALIZABLE = {"default_transaction_isolation": "serializable"}


class Database(NamedTuple):
    statements: tuple[str, ...] = ()
    """The administrator executes them in the empty database `shop`, which belongs to the user `owner`."""
    server: tuple[tuple[str, str], ...] = ()
    defaults: tuple[tuple[str, str], ...] = ()
    is_pooled: bool = False


DATABASES = {
    "20_for_the_user": Database(("ALTER ROLE owner CONNECTION LIMIT 20",)),
    "20_for_the_database": Database(("ALTER DATABASE shop CONNECTION LIMIT 20",)),
    "20_for_the_server": Database(server=(("max_connections", "20"),)),
    "short_timeouts": Database(
        ("ALTER ROLE owner SET idle_session_timeout = '2s'", "ALTER ROLE owner SET statement_timeout = '500ms'")
    ),
    "odd_defaults": Database(defaults=tuple(ODD_DEFAULTS.items())),
    "serializable_behind_pgbouncer": Database(defaults=tuple(SERIALIZABLE.items()), is_pooled=True),
    "shared_with_an_app": Database(
        (
            "ALTER DATABASE shop OWNER TO CURRENT_USER",
            "GRANT CREATE ON SCHEMA public TO owner",
            "CREATE TABLE orders (id integer); CREATE TABLE alembic_version (version_num text)",
            "INSERT INTO alembic_version VALUES ('a1b2c3'); GRANT SELECT ON alembic_version TO owner",
        )
    ),
}


@pytest.fixture
def install(make_stack, monkeypatch):
    """Return a function that migrates such a database on a new server. It returns a stack, and the user `owner`."""
    stack = make_stack("redis")
    monkeypatch.delenv("DATABASE_URL")

    def install(database):
        folder = running.enter_context(embedded_stores.temporary_folder())
        options = {"servers": ["database"], "scratch": True, "postgresql": dict(database.server)}
        admin_url = make_url(running.enter_context(embedded_stores.stores(folder, **options))["DATABASE_URL"])
        with psycopg.connect(plain(admin_url), autocommit=True) as server:
            server.execute("CREATE ROLE owner LOGIN")
            server.execute("CREATE DATABASE shop OWNER owner")
        admin = running.enter_context(psycopg.connect(plain(admin_url.set(database="shop")), autocommit=True))
        for statement in database.statements:
            admin.execute(statement)
        if database.server:  # it would take one of the connections
            admin.close()
        url = admin_url.set(database="shop", username="owner").render_as_string(hide_password=False)
        user = CappedUser(admin, "owner", url)
        set_defaults(url, dict(database.defaults))
        if database.is_pooled:
            fetched(pgbouncer.program)
            _, url = running.enter_context(pgbouncer.running(folder, url, "transaction"))
        # as on a machine with four cores or more, which has the most event loops
        stack.env |= {"DATABASE_URL": url, "PUNCTUAL_ASYNC_PROCESSES": "4", "PUNCTUAL_WEB_PROCESSES": "2"}
        stack.env |= {"PUNCTUAL_SHELL": "on", **with_modules("noted_starts")}
        subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=ROOT, env=stack.env, check=True)
        running.callback(stack.stop_all)
        return stack, user

    with ExitStack() as running:
        yield install


class _TimedRequests(list):
    def append(self, request):
        super().append((time.time(), request[0].strip("/")))


class Jobs:
    """One-time tasks for each executor, and their starts as the receivers saw them."""

    def __init__(self, stack, notes, server):
        self.stack, self.notes, self.server = stack, notes, server
        self.due = {}
        notes.touch()
        server.seen = _TimedRequests()

    def create(self, kind, delay, **fields):
        name = f"{kind}-{len(self.due)}-{delay}"
        self.due[name] = time.time() + delay
        task = {"target": f"noted.{kind}", "args": [str(self.notes), name]}
        if kind == "http":
            task = {"target": "http.request", "kwargs": {"url": f"{self.server.url}/{name}"}}
        if kind == "shell":
            task = {"target": "shell.run", "kwargs": {"argv": ["sh", "-c", f"echo $(date +%s) {name} >>{self.notes}"]}}
        schedule = {"type": "once", "at": datetime.fromtimestamp(self.due[name], UTC).isoformat()}
        return self.stack.create(name=name, schedule=schedule, **task, **fields)

    def starts(self):
        noted = [line.split() for line in self.notes.read_text().splitlines()]
        return [*self.server.seen, *((float(start), name) for start, name in noted)]

    def check_each_started_once(self):
        def have_ended():
            runs = self.stack.api.get("/runs", params={"limit": 200}).json().get("items", [])
            return Counter(run["state"] for run in runs if run["task_name"] in self.due) == {"succeeded": len(self.due)}

        poll(lambda: len(self.starts()) >= len(self.due), within=30)
        poll(have_ended, within=20, every=0.5)
        assert Counter(name for _, name in self.starts()) == Counter(self.due.keys())


@contextmanager
def jobs_of(stack, folder):
    with receivers.echo() as server:
        yield Jobs(stack, folder / "starts", server)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_each_task_starts_once_and_on_time_while_clients_use_the_api(install, tmp_path, name):
    stack, _ = install(DATABASES[name])
    stack.start_all(beats=1)
    with jobs_of(stack, tmp_path) as jobs, ThreadPoolExecutor(8) as clients:
        jobs.create("plain", 1, kwargs={"seconds": 12})  # longer than its lease
        list(clients.map(jobs.create, KINDS * 8, [delay for delay in range(3, 19, 2) for _ in KINDS]))
        codes = Counter()
        while time.time() < max(jobs.due.values()):
            codes.update(clients.map(lambda _: stack.api.get("/runs").status_code, range(16)))
            time.sleep(1)
        jobs.check_each_started_once()
        assert codes.keys() == {200}
        assert {name: start - jobs.due[name] for start, name in jobs.starts() if start > jobs.due[name] + 10} == {}


@pytest.mark.slow
def test_a_worker_claims_nothing_until_it_has_its_connections_and_the_incident_names_the_limit(install, tmp_path):
    stack, user = install(Database())
    stack.start_all(beats=1)
    stack.stop("worker")
    with user.admin.cursor() as admin, jobs_of(stack, tmp_path) as jobs:
        # the new worker has its own user, with two connections
        admin.execute("CREATE ROLE worker LOGIN CONNECTION LIMIT 2 IN ROLE owner")
        url = make_url(user.url).set(username="worker").render_as_string(hide_password=False)
        worker = stack.start("worker", DATABASE_URL=url, PUNCTUAL_ASYNC_PROCESSES="1")
        poll(lambda: "too many connections" in worker.logs(), within=60)
        jobs.create("plain", 1, kwargs={"seconds": 5})
        for kind in KINDS[1:]:
            jobs.create(kind, 1)
        expected = "All 2 connections to PostgreSQL are in use (the CONNECTION LIMIT of user worker)."
        poll(lambda: expected in stack.api.get("/cluster").text)
        poll(lambda: expected in stack.api.get("/incidents").text, within=40, every=0.5)
        assert "add a worker" not in stack.api.get("/incidents").text
        assert jobs.starts() == []
        admin.execute("ALTER ROLE worker CONNECTION LIMIT 10")
        jobs.check_each_started_once()


@pytest.mark.slow
def test_long_runs_end_once_although_another_app_takes_all_free_connections(install, tmp_path):
    stack, user = install(DATABASES["20_for_the_user"])
    stack.start_all(beats=1)
    with jobs_of(stack, tmp_path) as jobs:
        task = jobs.create("plain", 3, kwargs={"seconds": 15})
        with user.other_app():
            poll(jobs.starts)
            succeeded = "SELECT FROM runs WHERE task_id = %s AND state = 'succeeded' AND attempt = 1"
            poll(lambda: user.admin.execute(succeeded, [task["id"]]).rowcount, within=20)
        jobs.check_each_started_once()
