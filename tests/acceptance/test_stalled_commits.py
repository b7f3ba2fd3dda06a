"""A primary that waits for its synchronous standby answers queries, but confirms no commit."""

import subprocess
import sys
import time
from contextlib import contextmanager

import psycopg
import pytest
from support import receivers
from support.replicas import plain
from support.stack import at
from support.stores import ROOT, poll

from app.db import stalls
from deploy.server.stores import embedded_stores

LOST_AFTER = 10
STALL = 22
"""Seconds of the stall. They exceed the longest lease, and three time limits of a transaction."""


@pytest.fixture
def own_stack(make_stack, monkeypatch):
    """A stack with its own PostgreSQL, because the stall affects a whole server."""
    stack = make_stack("redis")
    monkeypatch.delenv("DATABASE_URL")
    options = {"servers": ["database"], "scratch": True, "postgresql": {"synchronous_commit": "on"}}
    with embedded_stores.temporary_folder() as data, embedded_stores.stores(data, **options) as urls:
        stack.env |= urls
        subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], cwd=ROOT, env=stack.env, check=True)
        yield stack
        stack.stop_all()


@contextmanager
def dead_standby(stack):
    """Yield a function that counts the waiting commits."""
    with psycopg.connect(plain(stack.env["DATABASE_URL"]), autocommit=True) as server:
        server.execute("ALTER SYSTEM SET synchronous_standby_names = 'dead'")
        server.execute("SELECT pg_reload_conf()")
        try:
            yield lambda: server.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'").rowcount
        finally:
            server.execute("ALTER SYSTEM RESET synchronous_standby_names")
            server.execute("SELECT pg_reload_conf()")
        # The reload only sends a signal. Until the checkpointer has released the commits, the API rightly answers 503.
        poll(lambda: not server.execute(stalls.IS_STALLED).fetchone()[0], within=60)


def test_stalled_commits_stop_no_job_use_few_connections_and_are_named(own_stack):
    stack = own_stack
    deep_check = f"http://127.0.0.1:{stack.port}/readyz?deep=1"
    with receivers.sink() as sink:
        stack.start_all(beats=1, PUNCTUAL_LOST_AFTER=str(LOST_AFTER), PUNCTUAL_NOTIFY_WEBHOOK=sink.url)
        job = stack.create(target="debug.sleep", args=[200], schedule={"type": "now"}, retry={"max_lost": 0})
        poll(lambda: [run for run in stack.runs(job) if run["state"] == "running"])
        stack.create(schedule={"type": "once", "at": at(6)})
        stack.create(schedule={"type": "interval", "every": 5, "anchor": at(6)})

        with dead_standby(stack) as count_waiting:
            end = time.monotonic() + STALL
            poll(lambda: "confirms no commits" in stack.api.get(deep_check).text)
            poll(
                lambda: [each["kind"] for each in stack.api.get("/cluster").json()["obstacles"]] == ["commits_stalled"]
            )
            requests = 0
            while time.monotonic() < end or requests < 40:
                answer = stack.api.post("/tasks", json={"target": "debug.echo", "schedule": {"type": "manual"}})
                assert answer.status_code == 503
                assert count_waiting() < 25
                requests += 1
                time.sleep(0.1)

        poll(lambda: {each["kind"] for each in stack.api.get("/incidents").json()["items"]} >= {"late"}, within=30)
        poll(lambda: "PostgreSQL accepted no writes" in str(sink.posts), within=30)
        [cause] = {each["cause"] for each in stack.api.get("/incidents").json()["items"]}
        assert cause.startswith("PostgreSQL accepted no writes for ")
        [run] = stack.runs(job)
        assert (run["state"], run["attempt"]) == ("running", 1)
        stack.api.post(f"/runs/{run['id']}/cancel")
        poll(lambda: stack.api.get(deep_check).is_success, within=30)
