"""Incidents about late and missed runs. PostgreSQL is real, workers are simulated."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
from sqlalchemy import delete, update
from support.firing import compute_rollups, fire
from support.incident_rows import LATE, MINUTE, add_run, close, find_incidents, find_late_runs

from app import db
from app.dispatch import firing
from app.enums import IncidentKind, IncidentSubject
from app.models import Incident, Run, Task
from app.monitoring import incidents, late_runs
from app.monitoring.statistics import rollups
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing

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
        pausing.pause(session, now, task.id, "maintenance")
        pausing.resume(session, now, task.id, "last")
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
        extra_runs.backfill(session, now, filled.id, [now - LATE])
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
    find = partial(db.run_in_transaction, lambda session: late_runs.find_late(session, db.now(session)))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: find(), range(4)))
    assert [each.occurrences for each in find_incidents()] == [1]


def test_many_late_tasks_are_reported_in_several_transactions_without_repeating_the_search(
    create, monkeypatch, statements
):
    monkeypatch.setattr(late_runs, "MAX_SECONDS", -1)  # each transaction exceeds its time limit immediately
    monkeypatch.setattr(late_runs, "MAX_LATE_TASKS", 2)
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


def add_past_delay(task, before=10 * MINUTE, *, has_ended=True):
    """Report a run that started a minute late, as if it had been reported at that time."""
    run = add_run(task, before, started=MINUTE)
    while find_late_runs():
        pass
    with db.transaction() as session:
        session.execute(update(Incident).where(Incident.run_id == run.id).values(last_seen_at=run.slot + MINUTE))
    if has_ended:
        end_runs()


def end_runs():
    with db.transaction() as session:
        ended = {"state": "succeeded", "finished_at": db.now(session)}
        session.execute(update(Run).where(Run.state == "running").values(ended))


def test_a_delay_is_over_when_the_late_run_has_ended(task):
    add_past_delay(task, has_ended=False)
    assert close() == 0
    end_runs()
    assert close() == 1
    assert [each.resolution for each in find_incidents()] == ["recovered"]


@pytest.mark.parametrize(("queue", "closed"), [("default", 0), ("other", 1)])
def test_a_delay_is_not_over_while_its_queue_has_other_late_runs(create, task, queue, closed):
    add_past_delay(task)
    add_past_delay(create(queue=queue), 2 * MINUTE)
    assert close() == closed


def test_a_delay_is_over_although_another_task_waits_for_its_own_runs(create, task):
    add_past_delay(task)
    with db.transaction() as session:
        incidents.report(
            session, IncidentKind.LATE, [incidents.Problem(task_id=create().id, subject=IncidentSubject.HELD_RUN)]
        )
    assert close() == 1


@pytest.mark.parametrize(("state", "reason", "closed"), [("cancelled", None, 1), ("skipped", "expired", 0)])
def test_a_delay_is_over_if_the_waiting_run_was_cancelled_but_not_if_it_expired(task, state, reason, closed):
    run = add_run(task, 10 * MINUTE)
    find_late_runs()
    with db.transaction() as session:
        ended_at = run.slot + MINUTE
        session.execute(update(Incident).values(last_seen_at=ended_at))
        session.execute(update(Run).values(state=state, reason=reason, finished_at=ended_at, expires_at=ended_at))
    assert (close(), len(find_incidents())) == (closed, 1)


def test_a_delay_is_over_if_its_run_was_deleted(task):
    add_past_delay(task)
    with db.transaction() as session:
        session.execute(delete(Run))
    assert close() == 1


def test_a_task_that_is_late_each_time_keeps_its_second_incident_open(task):
    add_past_delay(task, 70 * MINUTE)
    assert close() == 1
    with db.transaction() as session:
        session.execute(update(Incident).values(closed_at=db.now(session) - 60 * MINUTE))
    add_past_delay(task)
    assert (close(), len(find_incidents(closed_at=None))) == (0, 1)


def test_a_dismissed_incident_stays_closed_and_notifies_nobody(client, make_caller, task):
    add_run(task, LATE)
    find_late_runs()
    address = f"/api/v1/incidents/{find_incidents()[0].id}/dismiss"
    assert make_caller("operator", labels={"team": "other"}).post(address).status_code == 404
    assert [client.post(address).json["resolution"] for _ in range(2)] == ["dismissed"] * 2
    with db.transaction() as session:
        session.execute(update(rollups.Rollup).values(computed_at=None))
    find_late_runs()
    assert [(each.resolution, each.notify_pending) for each in find_incidents()] == [("dismissed", False)]
    assert [entry["after"] for entry in client.get("/api/v1/audit?action=dismiss").json["items"]] == [
        {"incident": "late"}
    ]


def test_the_failure_of_an_active_task_cannot_be_dismissed(client, send, task):
    with db.transaction() as session:
        incidents.report(session, IncidentKind.FAILED, [incidents.Problem(task_id=task.id)])
    assert client.post(f"/api/v1/incidents/{find_incidents()[0].id}/dismiss").status_code == 409
    assert send(f"/tasks/{task.id}/dismiss").status_code == 409
