"""The health of tasks, and incidents by cause. PostgreSQL is real, workers are simulated."""

import math
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import select, update
from support import executor
from support.firing import compute_rollups

from app import db, queries
from app.enums import Health, IncidentKind, NodeKind, Reason, Trigger
from app.messages import RunReference
from app.models import Incident, Run, Task
from app.monitoring import incidents, late_runs, nodes, recovery
from app.monitoring.incidents import Problem
from app.monitoring.statistics import rollups
from app.queries.task_counts import health_counts
from app.runs import transitions
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")

BUSY = {"type": "UnexpectedStatus", "message": "GET https://api.example/x answered 503: busy", "traceback": None}
BUSY["cause"] = "https://api.example answers 503"


def finish(task, error=None):
    """Execute the task once by a manual run. It succeeds unless an error is given."""
    with db.transaction() as session:
        run = extra_runs.run(session, db.now(session), task.id, None, None)
    reference = RunReference(task=task.id, run=run.id, slot=run.scheduled_for, attempt=1)
    assert executor.claim(reference, "worker@host")
    if error is None:
        assert executor.succeed(reference, None)
    else:
        with db.transaction() as session:
            executor.fail(session, reference, Reason.ERROR, error, retry_after=math.inf)
    return run


def health(task):
    with db.transaction() as session:
        return queries.health(session, [task.id])[task.id]


def groups():
    with db.transaction() as session:
        return queries.incident_groups(session, 50)[0]


def test_a_failing_task_has_its_last_error_and_last_success(create):
    task = create()
    assert health(task).status == Health.HEALTHY
    assert health(task).last_success_at is None
    finish(task)
    finish(task, BUSY)
    last = finish(task, BUSY | {"message": "other"})
    result = health(task)
    assert (result.status, result.failures, result.run_id, result.error["message"]) == ("failing", 2, last.id, "other")
    assert result.last_success_at < result.since
    finish(task)
    with db.transaction() as session:
        recovery.close(session)
    result = health(task)
    assert (result.status, result.failures, result.run_id, result.error) == ("healthy", 0, None, None)


def test_a_task_that_fails_again_soon_has_the_success_in_between(create):
    task = create()
    finish(task, BUSY)
    finish(task)
    with db.transaction() as session:
        recovery.close(session)
    finish(task, BUSY)
    result = health(task)
    assert (result.status, result.failures) == ("failing", 2)
    assert result.last_success_at > result.since


def test_tasks_are_counted_and_listed_by_their_health(create, client):
    failing, late, paused, finished, failed_once, healthy = (
        create(name=f"{n}", labels={"n": f"{n}"}) for n in range(6)
    )
    with db.transaction() as session:
        now = db.now(session)
        incidents.report(session, IncidentKind.LATE, [Problem(task_id=each.id) for each in (failing, late, paused)])
        pausing.pause(session, now, paused.id, None)
        ended = [finished.id, failed_once.id]
        session.execute(update(Task).where(Task.id.in_(ended)).values(state="completed", next_run_at=None))
    finish(failing, BUSY)
    with db.transaction() as session:
        problems = [Problem(task_id=failed_once.id, slot=now)]
        incidents.report(session, IncidentKind.FAILED, problems)
        assert health_counts(session) == {"failing": 2, "late": 1, "healthy": 1, "paused": 1, "finished": 1}
        assert health_counts(session, label=[("n", "0")])["failing"] == 1
    expected = {"failing": ["4", "0"], "late": ["1"], "healthy": ["5"], "paused": ["2"], "finished": ["3"]}
    for status, names in expected.items():
        items = client.get(f"/api/v1/tasks?health={status}").json["items"]
        assert [each["name"] for each in items] == names
        assert {each["health"]["status"] for each in items} == {status}
    assert client.get(f"/api/v1/tasks/{healthy.id}").json["health"]["status"] == "healthy"


def test_tasks_that_fail_because_of_one_host_are_one_group(create, client):
    for _ in range(3):
        finish(create(), BUSY)
    finish(create(name="other"), BUSY | {"cause": None} | {"message": "division by zero"})
    [alone, together] = groups()
    assert (together.kind, together.cause, together.tasks) == ("failed", "https://api.example answers 503", 3)
    assert len(together.incidents) == 3
    assert (alone.cause, alone.tasks, alone.incidents[0].task_name) == (None, 1, "other")
    incidents_ = client.get("/api/v1/incidents", query_string={"cause": together.cause}).json["items"]
    assert {each["cause"] for each in incidents_} == {together.cause}
    assert len(incidents_) == 3


def late(task):
    """Record a run that was sent in time 30 s ago, but has not started."""
    with db.transaction() as session:
        now = db.now(session)
        run = transitions.NewRun(id=uuid4(), task=task, slot=now - timedelta(seconds=30), trigger=Trigger.SCHEDULE)
        transitions.record(session, now, [run])
        rollups.reopen(session, [run.slot])
        sent = {"state": "queued", "fired_at": run.slot, "published_at": run.slot}
        session.execute(update(Run).where(Run.id == run.id).values(sent))


@pytest.mark.parametrize(("queues", "cause"), [(["reports"], "is behind"), (["default"], "has no worker")])
@pytest.mark.usefixtures("frozen_clock")
def test_runs_that_wait_in_one_queue_are_one_group_after_the_failures(create, queues, cause):
    with db.statement() as session:
        details = {"queues": queues, "processes": 2, "running": 0, "versions": {}}
        nodes.announce(session, NodeKind.WORKER, "worker@host", timedelta(seconds=1), details)
    for _ in range(27):
        late(create(queue="reports"))
    finish(create(), BUSY)
    compute_rollups()
    with db.transaction() as session:
        late_runs.find_late(session, db.now(session))
    [failed, behind] = groups()
    assert failed.kind == "failed"
    assert (behind.cause, behind.tasks, len(behind.incidents)) == (f"Queue reports {cause}", 27, 10)
    with db.transaction() as session:
        assert set(session.scalars(select(Incident.cause).where(Incident.kind == "late"))) == {behind.cause}
