"""Lists and statistics from a real streaming replica: up to date, lagging, and unavailable."""

import json
import logging
import re
import time
from contextlib import closing
from datetime import UTC, datetime
from uuid import UUID

import psycopg
import pytest
from sqlalchemy import func, make_url, select, text
from sqlalchemy.exc import DBAPIError
from support import executor
from support.replicas import held_back, plain, replica

from app import db, settings
from app.db import replica as reads
from app.dispatch import firing, outbox
from app.runs import cancelling
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing

pytestmark = pytest.mark.real_clock

KEY = "punctual-test-key-for-every-test-here"


@pytest.fixture(scope="module")
def server(migrated):
    with replica() as url:
        yield url


@pytest.fixture
def read_url(server, migrated):
    """The URL of the tests' database on the replica."""
    return make_url(server).set(database=make_url(migrated).database).render_as_string(hide_password=False)


@pytest.fixture
def use(monkeypatch):
    """Return a function that makes this process read from a URL. Its state is only checked on request."""
    monitors = []

    def start(url):
        monkeypatch.setattr(reads.ReplicaMonitor, "start", lambda _: None)
        monkeypatch.setenv("DATABASE_READ_URL", url)
        settings.load.cache_clear()
        reads.replica_monitor.cache_clear()
        monitors.append(reads.replica_monitor())
        return monitors[-1]

    yield start
    for monitor in monitors:
        monitor.engine.dispose()
    monkeypatch.undo()
    settings.load.cache_clear()
    reads.replica_monitor.cache_clear()


@pytest.fixture
def current_replica(use, read_url, eventually, monkeypatch):
    """A replica that is up to date."""
    monkeypatch.setattr(reads, "MAX_LAG", 3600.0)  # no thread repeats the check during a slow test
    monitor = use(read_url)
    eventually(lambda: monitor.check() or monitor.is_up_to_date())
    return monitor


def test_a_preview_from_the_replica_is_as_old_as_its_last_check(current_replica):
    current_replica.synced_until -= 5
    now = datetime.now(UTC)
    with reads.reading() as session:
        assert (now - reads.complete_until(session, now)).total_seconds() >= 5
    with reads.on_primary() as session:
        assert reads.complete_until(session, now) == now


def names(client):
    answer = client.get("/api/v1/tasks")
    assert answer.status_code == 200, answer.json
    return [task["name"] for task in answer.json["items"]]


def flush_log():
    """Make the primary's position current, because the tests' database writes its log with a delay."""
    with db.transaction() as session:
        session.execute(
            text("SELECT set_config('synchronous_commit', 'on', true), pg_logical_emit_message(true, '', '')")
        )


def caught_up(monitor):
    """Return whether the replica has replayed all earlier commits."""
    flush_log()
    started_at = time.monotonic()
    monitor.check()
    while monitor.synced_until < started_at:
        monitor.check()
    return True


def test_lists_come_from_the_replica_and_single_tasks_from_the_primary(client, register, current_replica, read_url):
    register(name="before")
    caught_up(current_replica)
    with held_back(read_url):
        task = register(name="after")
        assert names(client) == ["before"]
        exported = client.get("/api/v1/tasks/export").data.splitlines()
        assert [json.loads(line)["name"] for line in exported] == ["before"]
        client.post(f"/api/v1/tasks/{task['id']}/run")
        assert client.get("/api/v1/runs").json["items"] == []
        assert client.get("/api/v1/stats").json["runs"]["waiting"] == 0
        assert client.get(f"/api/v1/tasks/{task['id']}").json["name"] == "after"
        assert len(client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"]) == 1
        assert client.get(f"/api/v1/stats?task_id={task['id']}").status_code == 200
        run = client.post(f"/api/v1/tasks/{task['id']}/run").json
        assert client.get(f"/api/v1/runs/{run['id']}").json["state"] == "pending"
    caught_up(current_replica)
    assert names(client) == ["after", "before"]


@pytest.mark.slow
def test_on_aurora_the_lag_is_measured_in_transactions(register, use, read_url, eventually):
    monitor = use(read_url)
    with db.long_connection() as connection:
        connection.execute("CREATE FUNCTION aurora_version() RETURNS text LANGUAGE sql AS 'SELECT 1::text'")
        try:
            with held_back(read_url):
                register()
                monitor.check()
                assert not monitor.is_up_to_date()
                assert monitor.positions[0][0] <= connection.execute("SELECT txid_current()").fetchone()[0]
            eventually(lambda: monitor.check() or monitor.is_up_to_date())
        finally:
            connection.execute("DROP FUNCTION aurora_version")


def test_a_lagging_replica_is_not_used_until_it_has_caught_up(
    client, register, current_replica, read_url, monkeypatch, caplog, eventually
):
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(reads, "MAX_LAG", 0.5)
    with held_back(read_url):
        register(name="new")
        flush_log()
        current_replica.check()  # from now on, the primary has newer commits than the replica
        end = time.monotonic() + 0.7
        while time.monotonic() < end:
            current_replica.check()
            time.sleep(0.05)
        assert names(client) == ["new"]
        current_replica.check()
        assert caplog.text.count("it lags by more than") == 1
    eventually(lambda: caught_up(current_replica) and current_replica.is_up_to_date())
    assert "replica is up to date" in caplog.text


def test_a_replica_stays_usable_if_nothing_changes_on_the_primary(current_replica, monkeypatch, eventually):
    monkeypatch.setattr(reads, "MAX_LAG", 0.3)
    for _ in range(10):
        time.sleep(0.05)
        eventually(lambda: caught_up(current_replica) and current_replica.is_up_to_date())


def test_if_the_replica_is_unavailable_the_primary_is_used(client, register, use, caplog):
    monitor = use("postgresql+psycopg://nobody@127.0.0.1:1/nothing")
    register(name="there")
    monitor.check()
    assert names(client) == ["there"]
    assert caplog.text.count("did not answer") == 1
    monitor.check()
    assert caplog.text.count("did not answer") == 1


def test_if_the_replica_fails_between_two_checks_one_request_fails(
    client, register, current_replica, server, read_url, migrated, monkeypatch
):
    register(name="there")
    caught_up(current_replica)
    assert names(client) == ["there"]
    with closing(psycopg.connect(plain(server), autocommit=True)) as admin:
        admin.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s", [make_url(migrated).database]
        )
    with monkeypatch.context() as patch:
        patch.setattr("app.db.connections.Connection.was_closed", lambda _: False)  # as if it failed during the request
        assert client.get("/api/v1/tasks").status_code == 503
    assert names(client) == ["there"]
    current_replica.check()
    caught_up(current_replica)
    assert current_replica.is_up_to_date()


def test_a_server_that_is_not_a_replica_is_not_used(use, migrated, caplog):
    monitor = use(migrated)
    monitor.check()
    assert not monitor.is_up_to_date()
    assert "is not a replica" in caplog.text


NOW = datetime.now(UTC)
DECISIONS = {
    "fire": lambda session, task: firing.record_due(session, NOW, [task]),
    "pause": lambda session, task: pausing.pause(session, NOW, task, None),
    "change": lambda session, task: lifecycle.change(session, NOW, task, {"description": "other"}),
    "run": lambda session, task: extra_runs.run(session, NOW, task, None, None),
    "backfill": lambda session, task: extra_runs.backfill(session, NOW, task, []),
    "take what is pending": lambda session, _: outbox.reserve_pending(session),
    "cancel": lambda session, _: cancelling.cancel(session, NOW, UUID(int=1)),
    "rescue": lambda session, _: executor.rescue(session),
}


@pytest.mark.parametrize("where", ["replica", "primary"])
def test_changes_are_never_based_on_data_of_the_replica(register, request, where):
    task = UUID(register()["id"])
    if where == "replica":
        caught_up(request.getfixturevalue("current_replica"))
    with reads.reading() as session:
        assert session.scalar(select(func.pg_is_in_recovery())) is (where == "replica")
    for decide in DECISIONS.values():
        with pytest.raises(DBAPIError, match="read-only transaction"), reads.reading() as session:
            decide(session, task)


def token(browser, address):
    return re.search(r'name="csrf_token" value="([^"]+)"', browser.get(address).text)[1]


@pytest.fixture
def browsers(app):
    """Two browsers that are signed in."""
    clients = [app.test_client(), app.test_client()]
    for browser in clients:
        browser.post("/sign-in", data={"csrf_token": token(browser, "/sign-in"), "key": KEY})
    return clients


def test_after_a_change_in_the_pages_the_same_user_reads_from_the_primary(browsers, current_replica, read_url):
    own_browser, other = browsers
    fields = {"target": "debug.echo", "kind": "interval", "every": "1", "unit": "3600", "timezone": "UTC"}
    with held_back(read_url):
        fields |= {"name": "mine", "save": "yes", "csrf_token": token(own_browser, "/tasks/new")}
        assert own_browser.post("/tasks/new", data=fields).status_code == 303
        assert "mine" in own_browser.get("/tasks").text
        for address in ("/", "/tasks"):
            page = other.get(address)
            assert (page.status_code, "mine" in page.text) == (200, False), address
