"""Incidents: how they open, and how they close. PostgreSQL is real, workers are simulated."""

import math
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import event, text, update
from support import executor
from support.firing import fire
from support.incident_rows import close, find_incidents

from app import db
from app.enums import IncidentKind, Reason, RunState, Trigger
from app.messages import RunReference
from app.models import Incident, Task
from app.monitoring import causes, incidents, recovery
from app.monitoring.incidents import Problem
from app.runs import transitions
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing
from app.tasks.system import system_tasks

pytestmark = pytest.mark.usefixtures("database")

ERROR = {"type": "RuntimeError", "message": "no", "traceback": None}
LATE = timedelta(seconds=30)


@pytest.fixture
def task(create):
    return create()


def manual(task):
    """Return the reference of a manual run that a worker has claimed."""
    with db.transaction() as session:
        run = extra_runs.run(session, db.now(session), task.id, None, None)
    reference = RunReference(task=task.id, run=run.id, slot=run.scheduled_for, attempt=1)
    assert executor.claim(reference, "w@h")
    return reference


def fail(reference):
    with db.transaction() as session:
        return executor.fail(session, reference, Reason.ERROR, ERROR, retry_after=math.inf)


def report(task, kind=IncidentKind.FAILED):
    with db.transaction() as session:
        now = db.now(session)
        incidents.report(session, kind, [Problem(task_id=task.id, run_id=uuid4(), slot=now)])


def age(by, **filters):
    """Change the times of incidents, so that they look older."""
    moved = {name: getattr(Incident, name) - by for name in ("opened_at", "last_seen_at", "closed_at", "last_slot")}
    with db.transaction() as session:
        session.execute(update(Incident).filter_by(**filters).values(moved))


def test_simultaneous_failures_are_one_incident_and_a_success_closes_it(task):
    references = [manual(task), manual(task)]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(fail, references)) == [RunState.FAILED, RunState.FAILED]
    [incident] = find_incidents()
    assert (incident.kind, incident.occurrences, incident.closed_at) == ("failed", 2, None)
    assert incident.run_id in {reference.run for reference in references}
    assert close() == 0
    assert executor.succeed(manual(task), None)
    assert close() == 1
    [incident] = find_incidents()
    assert (incident.resolution, incident.notify_pending) == ("recovered", True)


def test_a_success_before_the_failure_does_not_close_the_incident(task):
    failing, succeeding = manual(task), manual(task)
    assert succeeding.slot > failing.slot
    executor.succeed(succeeding, None)
    fail(failing)
    assert close() == 0


def test_a_problem_that_soon_returns_reopens_the_incident_which_then_closes_later(task):
    fail(manual(task))
    executor.succeed(manual(task), None)
    assert close() == 1
    fail(manual(task))
    executor.succeed(manual(task), None)
    [incident] = find_incidents()
    assert (incident.closed_at, incident.reopened, incident.occurrences, incident.notify_pending) == (None, 1, 2, True)
    assert close() == 0
    age(incidents.REOPEN_WITHIN)
    assert close() == 1
    age(incidents.REOPEN_WITHIN)
    fail(manual(task))
    assert [each.reopened for each in find_incidents()] == [1, 0]


def test_a_reopened_incident_names_the_run_and_the_reason_of_the_new_problem(task):
    fail(manual(task))
    executor.succeed(manual(task), None)
    assert close() == 1
    second = Problem(task_id=task.id, run_id=uuid4(), note="second", cause=causes.Cause("host", "the disk is full"))
    with db.transaction() as session:
        incidents.report(session, IncidentKind.FAILED, [second])
    [incident] = find_incidents()
    assert (incident.run_id, incident.note, incident.cause) == (second.run_id, second.note, second.cause.text)


def test_two_simultaneous_reports_of_a_returned_problem_open_one_incident(task):
    report(task)
    with db.transaction() as session:
        session.execute(update(Incident).values(closed_at=Incident.last_seen_at, resolution="recovered"))
    ready = threading.Barrier(2)

    def again(_):
        with db.transaction() as session:
            ready.wait(5)
            incidents.report(session, IncidentKind.FAILED, [Problem(task_id=task.id, slot=db.now(session))])

    with ThreadPoolExecutor() as pool:
        list(pool.map(again, range(2)))
    [incident] = find_incidents()
    assert (incident.occurrences, incident.reopened, incident.closed_at) == (3, 1, None)


def is_waited():
    """Return whether a transaction waits for a row that another one has changed."""
    with db.transaction() as session:
        return session.scalar(text("SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"))


def test_a_failure_is_not_lost_while_its_incident_is_being_closed(task, eventually):
    fail(manual(task))
    executor.succeed(manual(task), None)
    with ThreadPoolExecutor() as pool:
        with db.transaction() as session:
            assert recovery.close(session)[1] == 1
            failing = pool.submit(fail, manual(task))
            eventually(is_waited)
        assert failing.result(10) == RunState.FAILED
    assert [each.closed_at is None for each in find_incidents()] == [False, True]


def test_an_incident_is_not_closed_while_a_problem_is_being_reported(task):
    fail(manual(task))
    reference = manual(task)
    executor.succeed(manual(task), None)
    with db.transaction() as session:
        executor.fail(session, reference, Reason.ERROR, ERROR, retry_after=math.inf)
        assert close() == 0
    [incident] = find_incidents()
    assert (incident.occurrences, incident.closed_at) == (2, None)


def test_an_incident_stays_open_if_a_problem_is_reported_while_it_is_being_closed(task):
    fail(manual(task))
    executor.succeed(manual(task), None)
    late_runs = [manual(task)]

    def fail_before(_connection, _cursor, statement, *_):
        if late_runs and "UPDATE incidents" in statement:
            with ThreadPoolExecutor() as pool:  # needs another connection
                pool.submit(fail, late_runs.pop()).result(10)

    event.listen(db.engines().default, "before_cursor_execute", fail_before)
    try:
        assert close() == 0
    finally:
        event.remove(db.engines().default, "before_cursor_execute", fail_before)
    [incident] = find_incidents()
    assert (incident.occurrences, incident.closed_at) == (2, None)


def test_a_task_that_punctual_pauses_after_failures_has_an_incident_until_it_is_resumed(create):
    task = create(pause_after_failures=1)
    fail(manual(task))
    [_, paused] = sorted(find_incidents(), key=lambda each: each.kind)
    assert (paused.kind, paused.note) == ("paused", "Paused by Punctual: its last run failed.")
    assert close() == 0
    with db.transaction() as session:
        pausing.resume(session, db.now(session), task.id, "now")
    assert close() == 1
    assert [each.kind for each in find_incidents(closed_at=None)] == ["failed"]


def test_a_task_that_cannot_be_planned_has_an_incident_until_a_person_changes_it(task, postbox):
    with db.transaction() as session:
        broken = {"schedule": {"type": "cron", "expression": "x", "timezone": "UTC"}}
        session.execute(update(Task).values(broken | {"next_run_at": db.now(session)}))
    fire(postbox.publish, [task.id])
    [incident] = find_incidents()
    assert (incident.kind, incident.run_id) == ("paused", None)
    assert incident.note.startswith("Paused by Punctual: its slots cannot be computed")


def test_a_pause_by_a_person_is_not_an_incident(task):
    with db.transaction() as session:
        pausing.pause(session, db.now(session), task.id, "the printer is away")
    assert find_incidents() == []


def test_the_incident_of_a_deleted_task_closes_and_its_start_is_still_notified(task):
    fail(manual(task))
    with db.transaction() as session:
        lifecycle.delete(session, db.now(session), task.id)
    assert close() == 1
    [incident] = find_incidents()
    assert (incident.resolution, incident.notified, incident.notify_pending) == ("task_deleted", None, True)


def test_a_run_that_fails_after_the_deletion_of_its_task_does_not_reopen_the_incident(task):
    last = manual(task)
    fail(manual(task))
    with db.transaction() as session:
        lifecycle.delete(session, db.now(session), task.id)
    assert close() == 1
    assert fail(last) == RunState.FAILED
    [incident] = find_incidents()
    assert (incident.resolution, incident.reopened, incident.occurrences) == ("task_deleted", 0, 1)


def test_an_incident_of_a_completed_task_expires_after_a_day(create):
    task = create(schedule={"type": "now"})
    fail(manual(task))
    with db.transaction() as session:
        session.execute(update(Task).values(state="completed", next_run_at=None))
        session.execute(update(Incident).values(notified="opened", notify_pending=False))
    assert close() == 0
    age(recovery.EXPIRY)
    assert close() == 1
    [incident] = find_incidents()
    assert (incident.resolution, incident.notify_pending) == ("expired", False)


def test_a_failed_system_task_opens_no_incident(caplog):
    with db.transaction() as session:
        now = db.now(session)
        task_id = system_tasks.register(
            session, now, "punctual.canary.x", target="punctual.canary", schedule={"type": "now"}
        )
        task = session.get_one(Task, task_id)
        run = transitions.NewRun(id=uuid4(), task=task, slot=now, trigger=Trigger.MANUAL)
        transitions.record(session, now, [run])
    reference = RunReference(task=task.id, run=run.id, slot=run.slot, attempt=1)
    executor.claim(reference, "w@h")
    assert fail(reference) == RunState.FAILED
    report(task)
    assert find_incidents() == []
    assert "punctual.canary.x failed, no attempts left" in caplog.text


def test_a_punctual_run_causes_no_query_about_incidents(task, postbox, statements):
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=db.now(session)))
    with statements() as executed:
        fire(postbox.publish, [task.id])
        [reference] = [message.reference for message in postbox.sent]
        executor.claim(reference, "w@h")
        executor.succeed(reference, None)
    assert any("INSERT INTO runs" in each for each in executed)
    assert any("claimed AS (" in each for each in executed)
    assert [each for each in executed if "incidents" in each] == []


def test_open_incidents_are_counted_and_old_closed_ones_are_deleted(create):
    one, other = create(), create()
    report(one)
    report(other)
    report(one, IncidentKind.MISSED)
    with db.transaction() as session:
        assert incidents.open_counts(session) == {"failed": 2, "late": 0, "missed": 1, "paused": 0}
        session.execute(update(Incident).where(Incident.kind == "missed").values(closed_at=db.now(session)))
    age(incidents.RETENTION)
    with db.transaction() as session:
        assert incidents.delete_old(session, db.now(session)) == 1
    assert [each.kind for each in find_incidents()] == ["failed", "failed"]


def test_incidents_are_paginated_newest_first_and_limited_to_the_tasks_of_the_key(client, app, create):
    own_task, theirs = create(name="mine", labels={"team": "a"}), create(name="theirs")
    for task in (own_task, theirs):
        report(task)
    report(own_task, IncidentKind.LATE)
    with db.transaction() as session:
        session.execute(update(Incident).where(Incident.kind == "late").values(closed_at=db.now(session)))
    first = client.get("/api/v1/incidents?limit=2").json
    assert [(each["task_name"], each["kind"]) for each in first["items"]] == [("mine", "late"), ("theirs", "failed")]
    others = client.get(f"/api/v1/incidents?after={first['next']}").json
    assert [each["task_name"] for each in others["items"]] == ["mine"]
    assert (others["items"][0]["closed_at"], others["next"]) == (None, None)
    assert [each["kind"] for each in client.get("/api/v1/incidents?open=0").json["items"]] == ["late"]
    of_one = client.get(f"/api/v1/incidents?open=1&task_id={theirs.id}").json["items"]
    assert [each["task_id"] for each in of_one] == [str(theirs.id)]
    key = client.post("/api/v1/keys", json={"name": "a", "role": "viewer", "labels": {"team": "a"}}).json["key"]
    confined = app.test_client()
    confined.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key}"
    assert {each["task_name"] for each in confined.get("/api/v1/incidents").json["items"]} == {"mine"}
