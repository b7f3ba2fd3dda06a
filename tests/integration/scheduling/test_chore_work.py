"""Chores run only if a single query finds work for them. It must find every kind of work."""

import pytest
from sqlalchemy import text

from app import db
from beat import chores, work

SIGNS = {
    "overdue_tasks": "UPDATE tasks SET state = 'active', next_run_at = now() - interval '3.1 s'",
    "unsent_runs": "UPDATE runs SET published_at = now() - interval '3.1 s'",
    "held_runs": "UPDATE runs SET waits_for = 'run'",
    "limited_runs": "UPDATE runs SET waits_for = 'limit', \"limit\" = 'crm'",
    "retries": "UPDATE runs SET state = 'retrying', retry_at = now()",
    "lost_runs": "UPDATE runs SET state = 'running', heartbeat_at = now() - interval '3.1 s'",
    "queued_runs": "UPDATE runs SET state = 'queued', published_at = now() - interval '3.1 s'",
    "expired_runs": "UPDATE runs SET expires_at = now() - interval '0.1 s'",
    "open_incidents": "UPDATE incidents SET closed_at = NULL, notify_pending = false",
    "new_incidents": "UPDATE incidents SET closed_at = now(), notify_pending = true",
    "unsealed_entries": "UPDATE audit SET position = NULL",
}
INCIDENT = """
    INSERT INTO incidents
        (id, task_id, task_name, kind, occurrences, opened_at, last_seen_at, changed_at, closed_at, resolution,
         notify_pending)
    SELECT gen_random_uuid(), id, name, 'failed', 1, now(), now(), now(), now(), 'recovered', false FROM tasks
"""


@pytest.fixture
def idle_system(frozen_clock, run):
    """A system with a task, a run, an incident and an entry in the audit log, without work for any chore."""
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'paused'"))
        session.execute(text("UPDATE runs SET published_at = now()"))
        session.execute(text("UPDATE audit SET position = id, previous = '', hash = id::text"))
        session.execute(text(INCIDENT))
    return run


def chores_with_work():
    with db.statement() as session:
        return work.find(session)


def test_without_work_no_chore_runs(idle_system):
    assert chores_with_work() == set()


@pytest.mark.parametrize("kind", SIGNS)
def test_each_kind_of_work_is_found_for_its_chore(idle_system, kind):
    with db.transaction() as session:
        session.execute(text(SIGNS[kind]))
    assert chores_with_work() == {kind}


def test_chores_wait_only_for_kinds_of_work_that_can_be_found(postbox):
    assert {chore.required_work for chore in chores.Chores(postbox, chores.TurnResult).all} == {None, *SIGNS}
