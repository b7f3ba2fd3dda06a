"""The state of the cluster, as `GET /cluster` shows it and as dispatching uses it: processes, queues, problems."""

import re
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from uuid import UUID

import pytest
from kombu import Connection
from sqlalchemy import func, select, update

from app import db
from app.broker import celery_app
from app.dispatch import firing
from app.enums import NodeKind
from app.models import Node, Run, Task
from app.monitoring import nodes
from web.api.system import metrics
from workers.node import announcements

pytestmark = pytest.mark.usefixtures("database")

CLUSTER = "/api/v1/cluster"
NOTHING = {"undeclared_queues": [], "invalid_entries": []}


def announce(name, kind=NodeKind.WORKER, uptime=10, **details):
    if kind == NodeKind.BEAT:
        details = {"role": "standby", "buckets": [], "last_tick_age": 0.1, "problems": NOTHING} | details
    else:
        details = {"queues": ["default"], "processes": 2, "running": 0, "versions": {}} | details
    with db.statement() as session:
        nodes.announce(session, kind, name, timedelta(seconds=uptime), details)


def age(name, seconds):
    """Change a node so that it was last seen some seconds ago."""
    with db.transaction() as session:
        seen_at = func.clock_timestamp() - timedelta(seconds=seconds)
        session.execute(update(Node).where(Node.name == name).values(seen_at=seen_at))


def names():
    with db.transaction() as session:
        return set(session.scalars(select(Node.name)))


def processes(queue):
    with db.transaction() as session:
        return nodes.processes(session).get(queue, 0)


def queue_of(client, name):
    return next(queue for queue in client.get(CLUSTER).json["queues"] if queue["name"] == name)


def test_an_empty_cluster_shows_only_its_own_queues(client):
    answer = client.get(CLUSTER)
    assert answer.status_code == 200
    assert (answer.json["beats"], answer.json["workers"]) == ([], [])
    assert [queue["name"] for queue in answer.json["queues"]] == ["default", "punctual", "punctual.dead"]
    assert answer.json["problems"] == {"paused_tasks": [], "undeclared_queues": [], "invalid_entries": []}


@pytest.mark.usefixtures("frozen_clock")
def test_a_beat_is_shown_with_its_buckets_and_its_last_tick(client):
    announce("beat@a", NodeKind.BEAT, role="leader", buckets=[1, 5], last_tick_age=0.25)
    age("beat@a", 2)
    [beat] = client.get(CLUSTER).json["beats"]
    assert (beat["name"], beat["role"], beat["buckets"], beat["present"]) == ("beat@a", "leader", [1, 5], True)
    assert 2.25 <= beat["last_tick_age"] < 4


@pytest.mark.usefixtures("frozen_clock")
def test_a_worker_is_shown_with_its_load(client):
    announce("celery@a", queues=["default", "reports"], processes=3, running=2, versions={"celery": "5.7.0"})
    [worker] = client.get(CLUSTER).json["workers"]
    shown_fields = {name: worker[name] for name in ("name", "queues", "processes", "running", "versions", "present")}
    assert shown_fields == {
        "name": "celery@a",
        "queues": ["default", "reports"],
        "processes": 3,
        "running": 2,
        "versions": {"celery": "5.7.0"},
        "present": True,
    }


@pytest.mark.usefixtures("frozen_clock")
def test_a_node_that_is_not_seen_is_marked_as_absent_and_later_deleted():
    announce("celery@gone")
    announce("celery@late")
    age("celery@gone", nodes.DELETE_AFTER.total_seconds() + 1)
    age("celery@late", nodes.DELETE_AFTER.total_seconds() - 5)
    announce("celery@new")
    assert names() == {"celery@late", "celery@new"}


def test_a_node_that_returns_after_a_long_pause_keeps_its_start_time(client):
    announce("celery@a", uptime=100)
    age("celery@a", 3600)
    assert client.get(CLUSTER).json["workers"][0]["present"] is False
    before = client.get(CLUSTER).json["workers"][0]["started_at"]
    announce("celery@a", uptime=3700)
    [worker] = client.get(CLUSTER).json["workers"]
    assert (worker["present"], worker["started_at"]) == (True, before)


@pytest.mark.usefixtures("frozen_clock")
def test_the_processes_of_a_queue_are_those_of_present_workers_that_consume_it(client):
    announce("celery@a", processes=2)
    announce("celery@b", queues=["default", "reports"], processes=8)
    announce("celery@gone", processes=16)
    announce("beat@a", NodeKind.BEAT)
    age("celery@gone", nodes.MAX_SILENCE.total_seconds() + 1)
    assert [processes(queue) for queue in ("default", "reports", "nobody's")] == [10, 8, 0]
    assert queue_of(client, "reports")["processes"] == 8


def test_a_queue_is_shown_with_its_waiting_runs_and_the_age_of_the_oldest_one(client, register):
    task = register(queue="reports")
    for _ in range(3):
        client.post(f"/api/v1/tasks/{task['id']}/run")
    with db.transaction() as session:
        [oldest, finished_run, _] = session.scalars(select(Run)).all()
        oldest.fired_at -= timedelta(seconds=30)
        finished_run.state, finished_run.finished_at = "succeeded", finished_run.fired_at
    queue = queue_of(client, "reports")
    assert (queue["waiting"], queue["processes"]) == (2, 0)
    assert 30 <= queue["oldest_age"] < 40
    assert queue_of(client, "default") | {"depth": 0} == {
        "name": "default",
        "depth": 0,
        "waiting": 0,
        "oldest_age": None,
        "processes": 0,
        "machines": [],
        "canary_age": None,
    }


def test_a_queue_is_shown_with_its_number_of_messages(client, publisher, eventually):
    with celery_app.celery_app.connection_for_write() as connection:
        celery_app.queue("default")(connection.default_channel).declare()
        celery_app.celery_app.send_task("debug.echo", queue="default")
        assert eventually(lambda: queue_of(client, "default")["depth"]) == 1  # `send_task` waits for no confirm
        connection.default_channel.queue_delete("default")
    assert queue_of(client, "default")["depth"] is None


def test_without_the_broker_the_numbers_of_messages_are_unknown(client, monkeypatch):
    monkeypatch.setattr(celery_app.celery_app.conf, "broker_read_url", "amqp://127.0.0.1:1//")
    announce("celery@a")
    answer = client.get(CLUSTER)
    assert answer.status_code == 200
    assert {queue["depth"] for queue in answer.json["queues"]} == {None}
    assert answer.json["workers"]


def test_a_task_that_punctual_paused_is_listed_until_it_is_changed_or_resumed(client, register, postbox):
    note = "Paused by Punctual: its slots cannot be computed: a person wrote this"
    imitated = register(name="imitated")
    client.post(f"/api/v1/tasks/{imitated['id']}/pause", json={"note": note})
    poisoned = [register(schedule={"type": "once", "at": "2020-01-01T00:00:00Z"}) for _ in range(3)]
    with db.transaction() as session:
        ids = [UUID(task["id"]) for task in poisoned]
        session.execute(update(Task).where(Task.id.in_(ids)).values(schedule={"type": "riddle"}))
    firing.fire(postbox.publish, ids)
    paused_tasks = client.get(CLUSTER).json["problems"]["paused_tasks"]
    assert {task["id"] for task in paused_tasks} == {task["id"] for task in poisoned}
    assert all("cannot be computed" in task["reason"] for task in paused_tasks)
    changed, deleted, _ = (f"/api/v1/tasks/{task['id']}" for task in poisoned)
    assert client.patch(changed, json={"schedule": {"type": "interval", "every": 60}}).status_code == 200
    assert client.post(f"{changed}/resume").json["state"] == "active"
    assert client.delete(deleted).status_code == 204
    assert [task["id"] for task in client.get(CLUSTER).json["problems"]["paused_tasks"]] == [poisoned[2]["id"]]


@pytest.mark.usefixtures("frozen_clock")
def test_a_quarantined_entry_is_shown(client):
    queue, entry = {"name": "odd", "reason": "PRECONDITION_FAILED"}, {"bucket": 3, "member": "garbage", "at": "…"}
    announce("beat@a", NodeKind.BEAT, problems={"undeclared_queues": [queue], "invalid_entries": [entry]})
    problems = client.get(CLUSTER).json["problems"]
    assert (problems["undeclared_queues"], problems["invalid_entries"]) == (
        [queue | {"beat": "beat@a"}],
        [entry | {"beat": "beat@a"}],
    )


def test_a_queue_that_cannot_be_declared_is_reported_until_it_can(fields, publisher, rabbitmq):
    with Connection(rabbitmq) as connection:
        connection.default_channel.queue_delete("test.odd")
        connection.default_channel.queue_declare("test.odd", durable=True, auto_delete=False)  # a classic queue
        assert publisher.publish([]) == []
        assert not publisher._declare("test.odd")
        assert "PRECONDITION_FAILED" in publisher.undeclared["test.odd"]
        connection.default_channel.queue_delete("test.odd")
        assert publisher._declare("test.odd")
        assert publisher.undeclared == {}
        connection.default_channel.queue_delete("test.odd")


def consumer_named(hostname):
    pool = SimpleNamespace(num_processes=2)
    return SimpleNamespace(hostname=hostname, pool=pool, controller=SimpleNamespace(), lacks_broker=lambda: False)


def test_a_worker_whose_directory_was_deleted_still_reports(client, monkeypatch, tmp_path):
    consumer = consumer_named("celery@a")
    with monkeypatch.context() as patch:
        patch.chdir(tmp_path)
        tmp_path.rmdir()
        announcements.announce_worker(consumer, 0.0)
    assert queue_of(client, "default")["machines"] == [{"name": "a", "directories": []}]


def test_a_worker_updates_its_row_and_deletes_it_when_it_stops():
    consumer = consumer_named("celery-1@a")
    announcements.announce_worker(consumer, 0.0)
    assert processes("default") == 2
    with db.transaction() as session:
        details = session.get_one(Node, "celery-1@a").details
    assert details["queues"] == ["default", "punctual"]
    assert {"python", "celery"} <= details["versions"].keys()
    assert details["directory"] == str(Path.cwd())
    announcements.leave("celery-1@a")
    assert names() == set()


@pytest.mark.usefixtures("frozen_clock")
def test_metrics_do_not_report_an_old_run_as_unsent_while_it_is_being_sent(client, run):
    """Runs that are retried, or that waited for a limit, were fired long ago."""
    for seconds_since_claim, age_ in ((0, 0), (2, 3600)):
        with db.transaction() as session:
            claimed_at = func.now() - timedelta(seconds=seconds_since_claim)
            session.execute(update(Run).values(fired_at=func.now() - timedelta(hours=1), published_at=claimed_at))
        [value] = measure(client, 'punctual_oldest_run_seconds{state="pending"}')
        assert value == pytest.approx(age_, abs=60)


@pytest.mark.slow
def test_metrics_do_not_report_that_the_queue_of_another_app_has_no_workers(client, run, configure):
    with db.transaction() as session:
        session.execute(update(Run).values(state="queued", queue="billing"))
    processes, waiting = 'punctual_queue_processes{queue="billing"}', 'punctual_queue_waiting{queue="billing"}'
    assert (measure(client, waiting), measure(client, processes)) == ([1], [0])
    configure(PUNCTUAL_EXTERNAL_TARGETS="billing.*@billing")
    assert (measure(client, waiting), measure(client, processes)) == ([1], [])


def measure(client, name):
    """Return the value of a metric in a list, or an empty list if there is none."""
    metrics._cached_metrics.clear()
    return [float(value) for value in re.findall(f"^{re.escape(name)} (.+)", client.get("/metrics").text, re.MULTILINE)]
