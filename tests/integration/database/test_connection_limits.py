"""Pools grow only while PostgreSQL has free connections, and a reached limit is named."""

import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from pydantic import SecretStr
from sqlalchemy import text, update
from support.capped_users import capped_user
from support.forecasting import add_worker_for_a_day
from support.incident_rows import LATE, MINUTE, add_run, find_late_runs
from support.stores import poll

from app import db, errors
from app.db import engine, pools
from app.models import Run
from app.monitoring import bottlenecks, causes
from deploy.server.backups import backup
from deploy.server.commands.doctor import servers
from deploy.server.supervisor import StartError

pytestmark = pytest.mark.real_clock

PATIENT = engine.USUAL_SIZE._replace(timeout=120)
MOST = PATIENT.kept + PATIENT.extra


@pytest.fixture
def user(database, monkeypatch):
    monkeypatch.setattr(pools._Refusals, "last_at", bytearray(8))  # the workers of later tests would report them
    with capped_user(database, 20) as user:
        yield user


@pytest.fixture
def make_engine(user):
    with ExitStack() as engines:

        def make(size=PATIENT):
            made = db.make_engine(SecretStr(user.url), size)
            engines.callback(made.dispose)
            return made

        yield make


@pytest.fixture
def as_user(user, configure):
    """Let this process use the capped user."""
    db.engines().dispose()
    db.engines.cache_clear()
    configure(DATABASE_URL=user.url)
    yield
    db.engines().dispose()
    db.engines.cache_clear()


def ask(bind, query="SELECT 1"):
    with db.session_on(bind) as session:
        return session.scalar(text(query))


def peak_of_burst(bind, user):
    """Send 16 slow requests at once. Return the most connections that the user had."""
    query = f"SELECT count(*) FROM pg_sleep(0.1), pg_stat_activity WHERE usename = '{user.name}'"
    with ThreadPoolExecutor(16) as threads:
        return max(threads.map(lambda _: ask(bind, query), range(16)))


def hold_together(bind, count):
    """Fail unless so many threads have a connection at the same time."""
    together = threading.Barrier(count, timeout=60)

    def hold(_):
        with bind.connect():
            together.wait()

    with ThreadPoolExecutor(count) as threads:
        list(threads.map(hold, range(count)))


@pytest.mark.parametrize("limit", [-1, 60])
def test_with_enough_connections_no_thread_waits_until_the_pool_is_full(user, make_engine, limit):
    user.set_limit(limit)
    hold_together(make_engine(), MOST)
    poll(lambda: user.count() == PATIENT.kept)


@pytest.mark.parametrize(("others", "most"), [(0, 10), (12, 14), (16, 17), (19, 20)])
def test_a_burst_waits_for_connections_and_leaves_the_last_ones_to_other_processes(user, make_engine, others, most):
    bind = make_engine()
    with user.other_app(others):
        ask(bind)
        assert others < peak_of_burst(bind, user) <= most


def test_a_request_waits_for_a_connection_of_its_pool_if_postgresql_refuses_another(user, make_engine):
    user.set_limit(40)
    bind = make_engine()
    ask(bind)
    with user.other_app():
        assert peak_of_burst(bind, user) >= 40
    assert not pools.was_refused(within=300)


@pytest.mark.thorough
def test_a_pool_grows_again_when_connections_become_free(user, make_engine, monkeypatch):
    bind = make_engine()
    with user.other_app(19):
        peak_of_burst(bind, user)
    user.set_limit(60)
    monkeypatch.setattr(pools, "COUNT_INTERVAL", 0)
    peak_of_burst(bind, user)
    hold_together(bind, MOST)


@pytest.mark.thorough
def test_if_few_are_free_a_pool_soon_closes_its_spare_connections_but_never_its_last(user, make_engine, monkeypatch):
    monkeypatch.setattr(pools, "IDLE_TIMEOUT", 3600)
    bind = make_engine()
    ask(bind)
    hold_together(bind, 4)
    poll(lambda: user.count() == 1)
    monkeypatch.setattr(pools, "IDLE_TIMEOUT", 0)
    bind.pool.close_idle()
    with user.other_app():
        assert ask(bind) == 1


def test_a_thread_never_waits_for_its_own_connection(user, make_engine):
    user.set_limit(3)
    bind = make_engine(engine.USUAL_SIZE)
    with bind.connect():
        assert ask(bind) == 1


def test_a_thread_that_needs_a_second_connection_is_woken_although_another_waits_longer(make_engine):
    bind = make_engine(pools.PoolSize(2, timeout=120))
    waiters, may_ask = bind.pool.changed._waiters, threading.Event()

    def ask_while_holding():
        with bind.connect():
            may_ask.wait(60)
            return ask(bind)

    with ThreadPoolExecutor(2) as threads:
        with bind.connect():
            nested = threads.submit(ask_while_holding)
            poll(lambda: bind.pool.checkedout() == 2)
            bind.pool.limit, bind.pool.counted_at = 1, math.inf  # as if connections had become scarce
            threads.submit(ask, bind)
            poll(lambda: len(waiters) == 1)
            may_ask.set()
            poll(lambda: len(waiters) == 2)
        try:
            assert nested.result(timeout=30) == 1
        finally:
            bind.dispose()  # wakes all threads


def test_a_refused_first_connection_is_an_outage_that_the_process_remembers(user, make_engine):
    with user.other_app(), pytest.raises(errors.Unavailable):
        ask(make_engine())
    assert pools.was_refused(within=300)


@pytest.mark.thorough
def test_a_reserved_connection_outlasts_the_idle_timeout_and_is_opened_again(user, as_user):
    reserved = db.ReservedConnection()
    reserved.open()
    pool = reserved.engines.default.pool
    assert user.count() == 1
    pool.idle[-1] = pool.idle[-1]._replace(since=-pools.IDLE_TIMEOUT)
    reserved.open()
    pool.close_idle()
    assert pool.checkedin() == 1
    user.admin.execute("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = %s", [user.name])
    with user.other_app(), pytest.raises(errors.Unavailable):
        reserved.open()
    poll(lambda: user.count() == 0)
    reserved.open()
    assert user.count() == 1
    reserved.engines.dispose()


def about_connections():
    return [each for each in servers.database() if "connection" in each.text]


@pytest.mark.parametrize(
    ("limit", "others", "expected"), [(15, 0, "allows only 15"), (25, 24, "All 25"), (20, 5, None)]
)
def test_the_doctor_and_a_late_incident_name_a_low_or_reached_limit(
    client, create, user, as_user, limit, others, expected
):
    user.set_limit(limit)
    add_worker_for_a_day(2, shortages={"most": bottlenecks.POOL})
    add_run(create(), 2 * MINUTE, LATE)
    with db.transaction() as session:
        session.execute(update(Run).values(fired_at=Run.scheduled_for, published_at=Run.scheduled_for))
    with user.other_app(others):
        find_late_runs()
        findings = about_connections()
    [incident] = client.get("/api/v1/incidents").json["items"]
    if expected is None:
        assert (findings, incident["note"]) == ([], bottlenecks.POOL)
        return
    assert incident["cause"] == (causes.NO_CONNECTIONS.text if others else "Queue default is behind")
    [finding] = findings
    for sentences in (f"{finding.text} {finding.remedy}", incident["note"]):
        assert expected in sentences
        assert f"user {user.name}" in sentences
        assert "add a worker" not in sentences


def test_the_doctor_names_the_limit_if_it_gets_no_connection(user, as_user):
    with user.other_app():
        [finding] = about_connections()
    assert f'too many connections for role "{user.name}"' in finding.text
    assert "20" in finding.remedy


def test_a_request_and_a_backup_name_the_limit_if_they_get_no_connection(client, user, as_user, tmp_path):
    with user.other_app():
        answer = client.get("/api/v1/tasks")
        with pytest.raises(StartError, match="Raise the limit"):
            backup.make_backup(user.url, tmp_path)
    assert (answer.status_code, answer.json["code"]) == (503, "unavailable")
    assert "connection limit" in answer.json["message"]
