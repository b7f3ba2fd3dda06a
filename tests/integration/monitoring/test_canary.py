"""Canaries: system tasks on each queue, and the checks that fail if they do not run."""

import re
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import delete, func, select, update
from support.firing import compute_rollups

from app import db
from app.dispatch import firing
from app.enums import NodeKind, TaskState, Trigger
from app.messages import ASYNC_CANARY, CANARY
from app.models import Run, Task
from app.monitoring import nodes
from app.runs import transitions
from app.tasks import lifecycle
from app.tasks.system import canary
from web.api.system import health, metrics

pytestmark = pytest.mark.usefixtures("database")

TASKS = "/api/v1/tasks"


def announce_worker(*queues, name="celery@a"):
    with db.statement() as session:
        details = {"queues": list(queues), "processes": 2, "running": 0, "versions": {}}
        nodes.announce(session, NodeKind.WORKER, name, timedelta(seconds=1), details)


def remove_worker(name="celery@a"):
    with db.statement() as session:
        nodes.remove(session, name)


def update_canaries(later=timedelta(0)):
    with db.transaction() as session:
        canary.sync(session, db.now(session) + later)


def canaries():
    with db.transaction() as session:
        query = select(Task).where(Task.target == CANARY, Task.state != TaskState.DELETED).order_by(Task.name)
        return list(session.scalars(query))


def statuses(later=timedelta(0)):
    with db.transaction() as session:
        return {song.queue: song for song in canary.statuses(session, db.now(session) + later)}


def record_success(task, ago=timedelta(0)):
    """Record a run of this canary that started and succeeded some time ago, a second after its slot."""
    with db.transaction() as session:
        now = db.now(session)
        slot = now - ago - timedelta(seconds=1)
        new = transitions.NewRun(id=uuid4(), task=task, slot=slot, trigger=Trigger.SCHEDULE)
        assert transitions.record(session, now, [new])
        session.execute(update(Run).where(Run.id == new.id).values(state="succeeded", finished_at=now - ago))


@pytest.fixture
def canary_task():
    """The canary of the default queue, without the one for asynchronous runs."""
    announce_worker("default")
    update_canaries()
    with db.transaction() as session:
        session.execute(delete(Task).where(Task.target == ASYNC_CANARY))
    [task] = canaries()
    health.canaries.clear()
    return task


def test_each_queue_with_workers_has_one_canary_with_any_number_of_beats():
    announce_worker("default", "punctual", "reports")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: update_canaries(), range(8)))
    assert [(task.name, task.queue) for task in canaries()] == [
        ("punctual.canary.default", "default"),
        ("punctual.canary.punctual", "punctual"),
        ("punctual.canary.reports", "reports"),
    ]


def test_a_queue_counts_as_silent_if_only_its_asynchronous_runs_are_stuck():
    """Both canaries of a queue must succeed, because only one of its two queues on the broker may be broken."""
    announce_worker("default", "punctual")
    update_canaries()
    normal = next(task for task in canaries() if task.queue == "default")
    names = {"punctual.async_canary.default", "punctual.canary.default", "punctual.canary.punctual"}
    with db.transaction() as session:
        assert set(session.scalars(select(Task.name))) == names
        session.execute(update(Task).values(created_at=func.now() - timedelta(minutes=1)))
    record_success(normal)
    assert statuses()["default"].is_silent


def test_a_queue_whose_workers_start_other_runs_is_not_silent(canary_task, create):
    later = timedelta(seconds=46)
    assert statuses(later)["default"].is_silent
    with db.transaction() as session:
        now = db.now(session)
        run = transitions.NewRun(id=uuid4(), task=create(), slot=now, trigger=Trigger.SCHEDULE)
        transitions.record(session, now, [run])
        session.execute(update(Run).values(state="running", attempt_started_at=now + later))
    assert not statuses(later)["default"].is_silent


def test_a_canary_is_fired_like_any_other_task(canary_task, postbox):
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=func.now()))
    fired = firing.fire(postbox.publish, [canary_task.id])
    [message] = fired.messages()
    assert (message.target, message.queue) == (CANARY, "default")
    assert fired.next_run_at[canary_task.id] - message.reference.slot <= canary.INTERVAL


def test_a_canary_is_deleted_with_its_queue(canary_task, register):
    remove_worker()
    record_success(canary_task)
    update_canaries(later=timedelta(minutes=50))
    assert canaries(), "the queue may be worked on again"
    named = register(queue="default")
    update_canaries(later=timedelta(hours=2))
    assert canaries(), "a task names the queue: that nobody works on it is to be seen"
    with db.transaction() as session:
        lifecycle.delete(session, db.now(session), named["id"])
    update_canaries(later=timedelta(hours=2))
    assert not canaries()
    announce_worker("default")
    update_canaries()
    assert len(canaries()) == 1


@pytest.mark.usefixtures("frozen_clock")
def test_the_age_counts_from_the_last_successful_run(canary_task):
    assert not statuses()["default"].is_silent
    assert statuses(later=timedelta(seconds=46))["default"].is_silent, "it has never sung"
    record_success(canary_task, ago=timedelta(seconds=30))
    song = statuses()["default"]
    assert song.age == timedelta(seconds=30)
    assert song.duration == timedelta(seconds=1)
    assert not song.is_silent
    assert statuses(later=timedelta(seconds=16))["default"].is_silent


def test_the_deep_health_check_fails_while_a_canary_is_silent(canary_task, anonymous, client):
    assert anonymous.get("/readyz").status_code == 200
    record_success(canary_task, ago=timedelta(seconds=60))
    silent = anonymous.get("/readyz?deep=1")
    assert silent.status_code == 503
    assert "silent on 1 of 1 queues" in silent.json["message"]
    assert "default" not in silent.text, "a queue's name is not for unauthenticated callers"
    assert metric(anonymous) == "1.0", "an alert reads this metric"
    health.canaries.clear()
    record_success(canary_task)
    [queue] = [each for each in client.get("/api/v1/cluster").json["queues"] if each["name"] == "default"]
    assert queue["canary_age"] < 5
    assert metric(anonymous) == "0.0"
    well = anonymous.get("/readyz?deep=1")
    assert well.status_code == 200
    assert well.json["canaries"] == 1
    assert "default" not in well.text


def test_the_deep_health_check_fails_while_only_the_overdue_sweep_fires(canary_task, anonymous):
    record_success(canary_task)
    health.canaries.clear()
    for buckets, status in (([], 503), ([0], 200)):
        with db.statement() as session:
            nodes.announce(session, NodeKind.BEAT, "beat@a", timedelta(minutes=1), {"buckets": buckets})
        health.only_sweep_fires.clear()
        answer = anonymous.get("/readyz?deep=1")
        assert (answer.status_code, "No beat holds a bucket" in answer.text) == (status, not buckets)


def metric(client):
    metrics._cached_metrics.clear()
    return re.search(r'punctual_canary_silent{queue="default"} (.+)', client.get("/metrics").text)[1]


def test_the_deep_health_check_fails_if_no_queue_has_a_canary(anonymous):
    health.canaries.clear()
    answer = anonymous.get("/readyz?deep=1")
    assert (answer.status_code, answer.json["message"]) == (503, "No queue has a canary.")


def test_lists_omit_system_tasks_unless_they_are_filtered_by_target(canary_task, client, task):
    record_success(canary_task)

    def names(path, key, **query):
        return [item[key] for item in client.get(f"/api/v1{path}", query_string=query).json["items"]]

    assert names("/tasks", "name") == [task["name"]]
    assert names("/tasks", "name", target=CANARY) == ["punctual.canary.default"]
    assert names("/runs", "target") == []
    assert names("/runs", "target", task_id=canary_task.id) == [CANARY]
    target_names = names("/targets", "name")
    assert target_names
    assert CANARY not in target_names
    assert client.get(f"{TASKS}/{canary_task.id}").json["target_available"] is None


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PATCH", "", {"priority": 9}),
        ("DELETE", "", None),
        ("POST", "/pause", {}),
        ("POST", "/resume", {}),
        ("POST", "/run", {}),
    ],
)
def test_no_client_can_change_a_system_task(canary_task, client, method, path, body):
    answer = client.open(f"{TASKS}/{canary_task.id}{path}", method=method, json=body)
    assert (answer.status_code, answer.json["code"]) == (403, "forbidden")
    assert "system task" in answer.json["message"]


def test_bulk_operations_omit_system_tasks(canary_task, client):
    for action in ("pause", "delete"):
        assert client.post(f"{TASKS}/bulk/{action}", json={"target": CANARY}).json["tasks"] == 0
    assert [task.state for task in canaries()] == [TaskState.ACTIVE]


def test_no_client_can_create_a_system_task(client):
    body = {"target": CANARY, "schedule": {"type": "now"}}
    assert client.post(TASKS, json=body).json["errors"].keys() == {"target"}
    named = {"target": "debug.echo", "name": "punctual.mine", "schedule": {"type": "now"}}
    assert client.post(TASKS, json=named).json["errors"].keys() == {"name"}


def test_statistics_of_punctuality_count_only_runs_of_clients(canary_task, client):
    record_success(canary_task)
    compute_rollups()
    assert sum(client.get("/api/v1/stats").json["runs"].values()) == 0


def test_the_readiness_check_can_be_limited_to_one_service(anonymous, monkeypatch):
    monkeypatch.setattr(health, "is_available", lambda ping: ping is not health.SERVICES["redis"])
    health.unavailable.clear()
    assert anonymous.get("/readyz").json["errors"] == {"redis": ["Does not answer."]}
    assert anonymous.get("/readyz?store=redis").status_code == 503
    assert anonymous.get("/readyz?store=database").json == {"status": "ready", "stores": {"database": "ready"}}
    assert anonymous.get("/readyz?store=paper").status_code == 422
    health.unavailable.clear()
