"""Chores run only if a single query finds work for them. It must find every kind of work."""

import threading
from datetime import timedelta
from types import SimpleNamespace

import pytest
from sqlalchemy import text
from support.stores import poll

from app import db
from beat.chores import repairs, rescue, upkeep, work

SIGNS = {
    "due_followers": (
        "INSERT INTO due_followers (task_id, slot, run_id, run_name, run_state, run_trigger, due_at)"
        " VALUES (gen_random_uuid(), now(), gen_random_uuid(), 'extract', 'succeeded', 'schedule', now())"
    ),
    "ended_pauses": "UPDATE tasks SET state = 'paused', resumes_at = now() - interval '1 s'",
    "overdue_tasks": "UPDATE tasks SET state = 'active', next_run_at = now() - interval '3.1 s'",
    "unsent_runs": "UPDATE runs SET published_at = now() - interval '3.1 s'",
    "held_runs": "UPDATE runs SET waits_for = 'run'",
    "restored_runs": ("WITH resumed AS (UPDATE tasks SET state = 'completed') UPDATE runs SET waits_for = 'resume'"),
    "limited_runs": "UPDATE runs SET waits_for = 'limit', \"limit\" = 'crm'",
    "retries": "UPDATE runs SET state = 'retrying', retry_at = now()",
    "lost_runs": "UPDATE runs SET state = 'running', lease_until = now() - interval '0.1 s'",
    "overrun_runs": "UPDATE runs SET state = 'running', attempt_started_at = '2000-01-01', time_limit = '10 s'",
    "queued_runs": "UPDATE runs SET state = 'queued', published_at = now() - interval '3.1 s'",
    "expired_runs": "UPDATE runs SET expires_at = now() - interval '0.1 s'",
    "open_incidents": "UPDATE incidents SET closed_at = NULL, notify_pending = false",
    "new_incidents": "UPDATE incidents SET closed_at = now(), notify_pending = true",
    "slow_runs": (
        """WITH watched AS (UPDATE tasks SET notify = '{"slow_after": 1}')"""
        " UPDATE runs SET state = 'retrying', retry_at = 'infinity', started_at = now() - interval '2 s'"
    ),
    "due_reports": "INSERT INTO due_reports SELECT task_id, now(), 1, 'failed', id, '', NULL, now(), now() FROM runs",
    "edited_calendars": "INSERT INTO calendars VALUES ('c', NULL, NULL, '[]', '[]', NULL, now(), '', now(), true)",
    "idle_tasks": "UPDATE tasks SET state = 'active', calendar_name = 'c', next_run_at = NULL",
    "sources": "INSERT INTO sources VALUES ('shop-beat', '{}', 'beat', now(), 0, now())",
    "gates": "INSERT INTO source_gates VALUES ('shop-beat', '2000-01-01', '2000-01-01', '2000-01-01')",
    "broken_modules": (
        "INSERT INTO nodes (name, kind, started_at, seen_at, details)"
        """ VALUES ('w', 'worker', now(), now(), '{"broken_modules": {}}')"""
    ),
    "old_carriers": "UPDATE tasks SET target = 'punctual.disk'",
    "files": (
        "INSERT INTO nodes (name, kind, started_at, seen_at, details)"
        """ VALUES ('b', 'beat', now(), now(), '{"disk_shortage": ""}')"""
    ),
    "machines": "INSERT INTO machines (name) VALUES ('web2')",
    "vanished_nodes": "INSERT INTO vanished_nodes VALUES ('w', 'worker', now(), now(), '[]', '[]')",
    "unsealed_entries": "UPDATE audit SET position = NULL",
}
INCIDENT = """
    INSERT INTO incidents
        (id, task_id, task_name, kind, occurrences, opened_at, last_seen_at, changed_at, closed_at, resolution,
         notify_pending)
    SELECT gen_random_uuid(), id, name, 'failed', 1, now(), now(), now(), now(), 'recovered', false FROM tasks
"""


@pytest.fixture
def idle_system(frozen_clock, run, configure):
    """A system with a task, a run, an incident and an entry in the audit log, without work for any chore."""
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'paused'"))
        session.execute(text("UPDATE runs SET published_at = now()"))
        session.execute(text("UPDATE audit SET position = id, previous = '', hash = id::text"))
        session.execute(text(INCIDENT))
    return run


def chores_with_work():
    found = work.find_rescues() | work.find_repairs() | work.find_chores()
    # PostgreSQL may count the inserts of an earlier test after the tables were emptied. See test_recounting.py.
    return found - {"outgrown_tables"}


def test_without_work_no_chore_runs(idle_system):
    assert chores_with_work() == set()


@pytest.mark.slow
@pytest.mark.parametrize("kind", SIGNS)
def test_each_kind_of_work_is_found_for_its_chore(idle_system, kind):
    with db.transaction() as session:
        session.execute(text(SIGNS[kind]))
    assert chores_with_work() == {kind}


@pytest.mark.parametrize("kind", [kind for kind, sign in SIGNS.items() if "UPDATE runs" in sign])
def test_work_in_a_past_month_is_found_too(idle_system, kind):
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET scheduled_for = '2001-01-09'"))
        session.execute(text(SIGNS[kind]))
    assert chores_with_work() == {kind}


def test_queued_runs_are_not_searched_without_another_app(idle_system, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="")
    with db.transaction() as session:
        session.execute(text(SIGNS["queued_runs"]))
    assert chores_with_work() == set()


def test_chores_wait_only_for_kinds_of_work_that_can_be_found(postbox):
    all_chores = (
        upkeep.Chores(postbox, upkeep.TurnResult).all + repairs.Repairs(postbox).all + rescue.Rescue(postbox).all
    )
    # test_recounting.py finds the outgrown tables
    assert {chore.required_work for chore in all_chores} == {None, "outgrown_tables", *SIGNS}


@pytest.mark.real_clock
def test_a_lost_run_is_repeated_while_another_chore_hangs(idle_system, postbox):
    def hang():
        is_hanging.set()
        may_continue.wait()
        return upkeep.TurnResult()

    def attempt():
        with db.statement() as session:
            return session.scalar(text("SELECT max(attempt) FROM runs"))

    postbox.close = lambda: None
    is_hanging, may_continue = threading.Event(), threading.Event()
    threads = [upkeep.Chores(postbox, announce=hang), rescue.Rescue(postbox)]
    threads[1].contact = SimpleNamespace(check=lambda: timedelta(hours=1), earlier=())
    for thread in threads:
        thread.start()
    try:
        poll(is_hanging.is_set)
        with db.transaction() as session:
            session.execute(text(SIGNS["lost_runs"]))
        poll(lambda: attempt() == 2)
    finally:
        may_continue.set()
        for thread in threads:
            thread.stopping.set()
            thread.join()
