"""Frequent queries find their runs by an index, also without current statistics.

A burst fills it before statistics are collected, and autovacuum may collect them at any moment.
"""

import re
from contextlib import ExitStack
from unittest import mock
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import text
from support import executor
from support.firing import copy_runs, fire, now

from app import db
from app.db import engine
from app.dispatch import outbox
from app.runs import attempts, transitions
from app.runs.attempts.leases import MIN_LEASE
from app.tasks import lifecycle
from beat.chores import work

pytestmark = pytest.mark.usefixtures("analyze")
COPIES = 5_000


@pytest.fixture
def reference(fields, postbox):
    """The reference of a queued run."""
    with db.transaction() as session:
        task = lifecycle.create(session, now(), fields(schedule={"type": "now"}))
    fire(postbox.publish, [task.id])
    return postbox.sent[-1].reference


STATISTICS = ["never", "before the runs were added", "after the runs were added"]
"""When the statistics of the table were collected."""


def many_runs(open_session):
    """Return a fixture: a transaction in a table with many open runs of one task."""

    @pytest.fixture(params=STATISTICS)
    def session(request, reference):
        with open_session() as session:
            add_runs(session, request.param)
            yield session
            session.rollback()

    return session


session, lookups = many_runs(db.transaction), many_runs(db.lookups)


def add_runs(session, analyzed):
    if analyzed.startswith("before"):
        session.execute(text("ANALYZE runs"))
    copy_runs(session, COPIES)
    if analyzed.startswith("after"):
        session.execute(text("ANALYZE runs"))


def plan_of(session, step, position=0):
    """Execute a step. Return the plan of one of its queries that read runs, as lines."""
    seen = []
    connection, execute = session.connection(), psycopg.Cursor.execute

    def note(cursor, statement, parameters=None, **options):
        seen.append((statement, parameters))
        return execute(cursor, statement, parameters, **options)

    with mock.patch.object(psycopg.Cursor, "execute", note):
        step()
    statement, parameters = [each for each in seen if re.search(r"(FROM|UPDATE|JOIN) runs\b", each[0])][position]
    driver = connection.connection.driver_connection
    return [row[0] for row in driver.execute(f"EXPLAIN {statement}", parameters)]


def full_scans(plan):
    """Return the scans of whole tables. PostgreSQL also scans a partition that was empty at the last vacuum."""
    return [line for line in plan if "Seq Scan" in line and "(cost=0.00..0.00 " not in line]


def test_open_runs_are_found_with_one_index_lookup_per_task(lookups, reference):
    """If all open runs were read, a burst behind a backlog would take longer than a statement may."""
    task_ids = [reference.task, *(uuid4() for _ in range(100))]
    plan = plan_of(lookups, lambda: transitions.open_tasks(lookups, task_ids), -1)  # after the check of past months
    assert [*full_scans(plan), *(line for line in plan if "Join Filter" in line)] == []
    index_names = re.findall(r"Index.* (?:using|on) (runs_\S*idx\d*)", "\n".join(plan))
    assert index_names, plan
    assert [name for name in index_names if not re.search(r"_open_task|_task_id_idx", name)] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "step",
    [outbox.reserve_pending, outbox.reserve_retries, outbox.reserve_held, executor.rescue],
    ids=lambda step: step.__name__,
)
def test_chores_find_their_runs_by_an_index_and_do_not_read_ended_ones(session, step):
    session.execute(text("SET LOCAL enable_seqscan = off"))
    plan = plan_of(session, lambda: step(session))
    assert any("Index" in line for line in plan)
    assert full_scans(plan) == []


def test_runs_are_found_by_key(lookups, reference):
    """A sequential scan for each batch would delay a burst."""
    plan = plan_of(lookups, lambda: attempts.renew_reported(lookups, [reference] * 500, MIN_LEASE))
    assert full_scans(plan) == []


def test_the_search_for_work_is_planned_once_per_connection():
    """Every beat sends it twice a second. Planning it takes longer with each month of runs."""
    query = "SELECT custom_plans FROM pg_prepared_statements WHERE statement LIKE '%overdue_tasks%'"
    db.engines().dispose()  # so that all of the following uses one new connection
    for _ in range(10):
        work.find_repairs()
    with db.lookups() as session:
        assert session.scalars(text(query)).all() == [0]


def test_reading_a_task_reuses_its_plan_and_changes_no_later_transaction(client, task):
    """Planning the query for a task's health takes several times as long as executing it."""
    db.engines().dispose()  # so that all of the following uses one new connection
    for _ in range(10):
        assert client.get(f"/api/v1/tasks/{task['id']}").json["health"]["status"] == "healthy"
    query = "SELECT custom_plans FROM pg_prepared_statements WHERE statement LIKE '%last_success_at%'"
    with db.transaction() as session:
        assert session.scalars(text(query)).all() == [0]
        assert session.scalar(text("SHOW plan_cache_mode")) == "force_custom_plan"


def test_a_thread_keeps_its_plan_while_others_use_all_shared_connections():
    plans = "SELECT generic_plans, custom_plans FROM pg_prepared_statements WHERE statement ~ 'AS overdue_[t]asks'"
    with db.reserve_lookups(), ExitStack() as others:
        for _ in range(engine.LOOKUPS_SIZE.kept + engine.LOOKUPS_SIZE.extra):
            others.enter_context(db.engines().lookups.connect())
            work.find_repairs()
        assert db.poll(plans, reads_tables=True) == {"generic_plans": 12, "custom_plans": 0}


def test_the_connection_of_a_thread_leaves_a_server_that_has_become_read_only():
    """It may never write, so no error would show the failover."""
    demote = "SELECT pg_backend_pid(), set_config('default_transaction_read_only', 'on', false)"
    with db.reserve_lookups():
        old, new = [db.poll(demote, reads_tables=True) for _ in range(2)]
    assert old["pg_backend_pid"] != new["pg_backend_pid"]
