"""Incidents about late and missed runs. PostgreSQL is real, workers are simulated."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
from sqlalchemy import update
from support.firing import compute_rollups, fire
from support.incident_rows import LATE, MINUTE, add_run, close, find_incidents, find_late_runs

from app import db
from app.dispatch import firing
from app.models import Run, Task
from app.monitoring import incidents, rollups
from app.tasks import lifecycle

pytestmark = pytest.mark.usefixtures("database")


@pytest.mark.parametrize(("policy", "count"), [("latest", 4), ("none", 5)])
def test_missed_slots_are_one_incident_until_a_slot_is_fired_on_time(create, postbox, policy, count):
    task = create(catchup={"policy": policy, "window": None}, overlap="allow")
    ago = 5 * MINUTE + timedelta(seconds=20)
    with db.transaction() as session:
        now = db.now(session)
        anchor = {"type": "interval", "every": 60, "anchor": (now - ago).isoformat()}
        session.execute(update(Task).values(schedule=anchor, next_run_at=now - ago + MINUTE, updated_at=now - ago))
    fire(postbox.publish, [task.id])
    [incident] = find_incidents()
    assert (incident.kind, incident.occurrences) == ("missed", count)
    assert close() == 0
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=db.now(session)))
    firing.fire(postbox.publish, [task.id])
    assert close() == 1


@pytest.mark.parametrize("policy", ["latest", "all", "none"])
def test_catching_up_the_slots_of_a_pause_is_no_incident(create, postbox, policy):
    task = create(catchup={"policy": policy, "window": None}, overlap="allow")
    with db.transaction() as session:
        now = db.now(session)
        schedule = {"type": "interval", "every": 60, "anchor": (now - 10 * MINUTE).isoformat()}
        session.execute(update(Task).values(schedule=schedule, next_run_at=now - 10 * MINUTE))
        lifecycle.pause(session, now, task.id, "maintenance")
        lifecycle.resume(session, now, task.id, "last")
    fire(postbox.publish, [task.id])
    while find_late_runs():
        pass
    assert find_incidents() == []


@pytest.fixture
def task(create):
    return create()


def test_a_new_one_time_task_is_not_late_if_its_time_has_passed(create, postbox):
    with db.transaction() as session:
        past = db.now(session) - 10 * MINUTE
    task = create(schedule={"type": "once", "at": past.isoformat()})
    fire(postbox.publish, [task.id])
    find_late_runs()
    assert find_incidents() == []


def test_a_run_that_has_not_started_is_reported_once_and_a_punctual_run_closes_the_incident(task):
    late_run = add_run(task, LATE)
    find_late_runs()
    [incident] = find_incidents()
    assert (incident.kind, incident.run_id, incident.occurrences) == ("late", late_run.id, 1)
    with db.transaction() as session:
        session.execute(update(Run).values(started_at=db.now(session), state="running"))
        session.execute(update(rollups.Rollup).values(computed_at=None))
    find_late_runs()  # the same run, which has started meanwhile
    assert [each.occurrences for each in find_incidents()] == [1]
    assert close() == 0
    add_run(task, timedelta(seconds=5), started=timedelta(seconds=1))
    assert close() == 1
    with db.transaction() as session:
        session.execute(update(rollups.Rollup).values(computed_at=None))
    find_late_runs()
    assert len(find_incidents()) == 1  # the notification belongs to this incident, not to a new one


def test_late_runs_are_counted_but_punctual_runs_and_backfills_are_not(create):
    late, on_time, filled = (create(name=name) for name in ("late", "in time", "filled"))
    for before in (LATE, 2 * LATE, 3 * LATE):
        add_run(late, before, started=timedelta(seconds=11))
    add_run(on_time, LATE, started=timedelta(seconds=9))
    with db.transaction() as session:
        now = db.now(session)
        lifecycle.backfill(session, now, filled.id, [now - LATE])
    while find_late_runs():
        pass
    [incident] = find_incidents()
    assert (incident.task_name, incident.occurrences) == ("late", 3)


def test_the_incident_of_a_late_one_time_task_closes_when_the_run_starts(create):
    task = create(schedule={"type": "now"})
    run = add_run(task, LATE)
    with db.transaction() as session:
        session.execute(update(Task).values(state="completed", next_run_at=None))
    find_late_runs()
    assert close() == 0
    with db.transaction() as session:
        session.execute(update(Run).where(Run.id == run.id).values(started_at=db.now(session), state="running"))
    assert close() == 1


def test_beats_that_search_for_late_runs_at_the_same_time_count_them_once(task):
    add_run(task, LATE)
    compute_rollups()
    find = partial(db.run_in_transaction, lambda session: incidents.find_late(session, db.now(session)))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: find(), range(4)))
    assert [each.occurrences for each in find_incidents()] == [1]


def test_many_late_tasks_are_reported_in_several_transactions_without_repeating_the_search(
    create, monkeypatch, statements
):
    monkeypatch.setattr(incidents, "MAX_SECONDS", -1)  # each transaction exceeds its time limit immediately
    monkeypatch.setattr(incidents, "MAX_LATE_TASKS", 2)
    for _ in range(3):
        add_run(create(), LATE)
    turns = 0
    while find_late_runs() and turns < 10:
        turns += 1
    assert len(find_incidents()) == 3
    assert turns < 10
    with statements() as executed:
        find_late_runs()
    assert [each for each in executed if "array_agg" in each] == []
