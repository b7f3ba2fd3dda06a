"""Estimated durations of tasks, which the forecast uses."""

from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import insert, select, text
from support import executor
from support.firing import fire
from support.past_runs import past_run

from app import db
from app.enums import RunState
from app.models import Duration, Run
from app.monitoring.statistics import durations
from beat.chores import upkeep

TASKS = "/api/v1/tasks"


def add_ended_runs(task, *seconds, attempt=1, state=RunState.SUCCEEDED):
    """Add runs of a task that have ended, the oldest first."""
    with db.transaction() as session:
        now = db.now(session)
        for number, duration in enumerate(seconds):
            started_at = now - timedelta(hours=1) + timedelta(minutes=number)
            ended = {"finished_at": None if duration is None else started_at + timedelta(seconds=duration)}
            columns = {name: task[name] for name in ("target", "queue")} | {"task_id": UUID(task["id"])}
            run = past_run(
                started_at, state, timedelta(0), attempt=attempt, attempt_started_at=started_at, **columns, **ended
            )
            session.execute(insert(Run).values(run))
        session.execute(text("UPDATE tasks SET last_run_at = :at WHERE id = :id"), {"at": started_at, "id": task["id"]})


def update_estimates():
    """Run the chore once."""
    with db.transaction() as session:
        return durations.update_estimates(session, db.now(session), durations.FIRST_ID)


def estimates():
    with db.transaction() as session:
        return {row.task_id: row for row in session.scalars(select(Duration))}


def test_the_estimate_of_a_task_uses_its_latest_ended_runs(register):
    task, other = register(), register()
    add_ended_runs(task, *[100.0] * 20, *[10.0] * 8)
    assert update_estimates() == (1, durations.FIRST_ID)
    estimates_ = estimates()
    assert set(estimates_) == {UUID(task["id"])}
    assert estimates_[UUID(task["id"])].seconds == pytest.approx(10)
    assert estimates_[UUID(task["id"])].runs == durations.MAX_SAMPLES
    add_ended_runs(other, 1.0, 4.0)
    update_estimates()
    assert 2.5 < estimates()[UUID(other["id"])].seconds < 4  # the latest run has the greatest weight


def test_an_estimate_includes_all_attempts_and_omits_runs_that_have_not_ended(register):
    tried, going = register(), register()
    add_ended_runs(tried, 10.0, 10.0, attempt=3, state=RunState.FAILED)
    add_ended_runs(going, None, state=RunState.RUNNING)
    update_estimates()
    assert {str(key): row.seconds for key, row in estimates().items()} == {tried["id"]: pytest.approx(30)}


def test_an_estimate_is_only_replaced_after_new_runs(register, client, monkeypatch):
    task = register()
    add_ended_runs(task, 1.0)
    update_estimates()
    before = estimates()[UUID(task["id"])].computed_at
    assert update_estimates() == (0, durations.FIRST_ID)
    assert estimates()[UUID(task["id"])].computed_at == before
    monkeypatch.setattr(durations, "MIN_ESTIMATE_AGE", timedelta(0))
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET last_run_at = now()"))
    update_estimates()
    assert estimates()[UUID(task["id"])].computed_at > before
    client.delete(f"{TASKS}/{task['id']}")
    update_estimates()
    assert estimates() == {}


def test_each_call_continues_after_the_last_task_of_the_previous_one(register, monkeypatch):
    monkeypatch.setattr(durations, "TASKS_PER_CALL", 2)
    tasks = [register() for _ in range(5)]
    for task in tasks:
        add_ended_runs(task, 1.0)
    beat = upkeep.Chores(publisher=None, announce=lambda: False)
    for count in (2, 4, 5):
        beat.learn_durations()
        assert len(estimates()) == count
    assert beat.estimated_until == durations.FIRST_ID


def test_estimates_use_the_recorded_times_of_real_runs(register, postbox, still_clock):
    task = register(schedule={"type": "now"})
    fire(postbox.publish, [UUID(task["id"])])
    [message] = postbox.sent
    assert executor.claim(message.reference, "w@h")
    still_clock.advance(5)
    assert executor.succeed(message.reference, "null")
    update_estimates()
    assert estimates()[UUID(task["id"])].seconds == pytest.approx(5, abs=0.5)
