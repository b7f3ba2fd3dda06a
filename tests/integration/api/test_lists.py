"""Lists that would read a whole table: they have a time limit, and few run at once, so that others do not wait."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from sqlalchemy import text

from app import db
from web.incoming import lists

RUNS = "/api/v1/runs"


@contextmanager
def slow(table):
    """Make every query of a table slower than any list may be, within this context."""
    is_slow, is_over = threading.Event(), threading.Event()

    def hold(session):
        db.set_time_limit(session, db.BULK_LIMIT)
        session.execute(text(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE"))
        is_slow.set()
        assert is_over.wait(25)

    with ThreadPoolExecutor(1) as pool:
        held_lock = pool.submit(db.run_in_transaction, hold)
        assert is_slow.wait(30)
        try:
            yield
        finally:
            is_over.set()
            held_lock.result()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("address", "table", "advice"),
    [
        (f"{RUNS}?state=failed", "runs", "Narrow the list with task_id, or with since and until."),
        ("/api/v1/tasks?q=a", "tasks", "Narrow the list with target or label."),
        ("/api/v1/audit?action=run", "audit", "Narrow the list with subject_id or actor."),
    ],
)
@pytest.mark.real_timeouts
def test_a_list_that_takes_too_long_is_stopped_with_advice_how_to_narrow_it(client, address, table, advice):
    with slow(table):
        answer = client.get(address)
    assert answer.status_code == 503
    assert answer.json["message"] == f"This took longer than 1 s and was stopped. {advice}"
    assert client.get(address).status_code == 200


@pytest.mark.slow
@pytest.mark.parametrize("address", [RUNS, "/api/v1/tasks/{id}/runs", "/api/v1/audit"])
@pytest.mark.real_timeouts
def test_a_list_is_answered_although_postgresql_stalls_at_its_commit(client, task, monkeypatch, address):
    stalls = []

    def commit(connection):
        [(limit,)] = connection.execute("SHOW statement_timeout")
        if limit == "2s":
            stalls.append(limit)
            connection.execute("SELECT pg_sleep(30)")
        connection.commit()

    monkeypatch.setattr(lists, "FIRST_LIMIT", 2)  # so that only the commit exceeds it
    monkeypatch.setattr(lists, "HEAVY_LIMIT", 30)
    monkeypatch.setattr(db.engines().default.dialect, "do_commit", commit)
    answer = client.get(address.format(**task))
    assert (answer.status_code, stalls) == (200, ["2s"]), answer.json


@pytest.mark.real_timeouts
def test_a_key_can_read_few_heavy_lists_at_once_without_blocking_other_keys(app, client):
    headers = {"Authorization": client.environ_base["HTTP_AUTHORIZATION"]}
    with slow("runs"):
        assert client.get(RUNS).status_code == 503
        with ThreadPoolExecutor(12) as pool:
            answers = list(pool.map(lambda _: app.test_client().get(RUNS, headers=headers), range(12)))
        assert client.get("/api/v1/tasks").status_code == 200
    statuses = Counter(answer.status_code for answer in answers)
    assert statuses.keys() == {503, 429}
    refused = next(answer for answer in answers if answer.status_code == 429)
    assert "This key already reads 2 large lists" in refused.json["message"]
    assert refused.headers["Retry-After"] == "2"
    assert client.get(RUNS).status_code == 200


def test_many_quick_lists_at_once_are_all_answered(app, client, task):
    headers = {"Authorization": client.environ_base["HTTP_AUTHORIZATION"]}
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda _: app.test_client().get(RUNS, headers=headers), range(40)))
    assert {answer.status_code for answer in answers} == {200}
