"""Many tasks with their own contacts fail together. The receiver sees each alert once, and an unrelated one early."""

import json

import pytest
from sqlalchemy import func, text, update

from app import db
from app.enums import IncidentKind
from app.models import Incident
from app.monitoring import incidents
from app.notifications import delivery_runs, sender

pytestmark = pytest.mark.thorough

CROWD = [f"customer-{number}" for number in range(80)]


@pytest.fixture
def system_settings(sink):
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on", "PUNCTUAL_NOTIFY_WEBHOOK": f"{sink.url}/operators"}


@pytest.fixture
def fail(system, sink):
    """Return a function that opens an incident for a new task of each contact."""

    def call(contacts, **notify):
        task = {"target": "debug.fail", "schedule": {"type": "manual"}}
        tasks = system.create_all([task | {"notify": {"webhook": f"{sink.url}/{each}"} | notify} for each in contacts])
        with db.transaction() as session:
            incidents.report(session, IncidentKind.FAILED, [incidents.Problem(task_id=each["id"]) for each in tasks])
        return tasks

    return call


def reached(sink):
    return [path.rpartition("/")[2] for path, _, _ in sink.posts]


def tick_after(system, seconds):
    system.advance(seconds)
    system.tick()


def test_the_first_batch_has_the_default_contacts_and_the_oldest_and_newest_alert(system, sink, fail, monkeypatch):
    monkeypatch.setattr(delivery_runs, "BATCH", 10)
    monkeypatch.setattr(sender, "MAX_GROUPS", 30)
    for contacts in (["first"], CROWD[:40], [None], CROWD[40:], ["backup"]):
        fail(contacts, **({} if any(contacts) else {"webhook": None}))
        system.advance(1)
    tick_after(system, 5)
    system.work()
    assert len(sink.posts) == 10
    assert {"first", "operators", "backup"} <= set(reached(sink))
    system.run_for(3)
    assert sorted(reached(sink)) == sorted([*CROWD, "first", "operators", "backup"])


@pytest.mark.parametrize("sender_kind", ["worker", "beat"])
def test_an_alert_overtakes_the_waiting_deliveries_of_other_contacts_only(system, sink, fail, sender_kind):
    fail(CROWD[:40])
    tick_after(system, 6)
    [earlier] = fail(["twice"])
    tick_after(system, 6)
    fail(CROWD[40:])
    tick_after(system, 6)
    fail(["backup"])
    [later] = fail(["twice"])
    tick_after(system, 6)
    deliver_all(system, sender_kind)
    assert sorted(reached(sink)) == sorted([*CROWD, "backup", "twice", "twice"])
    assert reached(sink).index("backup") < 10
    bodies = [json.loads(body) for path, _, body in sink.posts if path.endswith("twice")]
    assert [body["data"]["incidents"][0]["task_id"] for body in bodies] == [earlier["id"], later["id"]]


def close_incident(task):
    with db.transaction() as session:
        closed = {"closed_at": func.now(), "changed_at": func.now(), "resolution": "recovered", "notify_pending": True}
        session.execute(update(Incident).filter_by(task_id=task["id"]).values(closed))


def deliver_all(system, sender_kind):
    system.advance(31)
    for _ in range(30):
        (system.work if sender_kind == "worker" else system.beat.notify)()


@pytest.mark.parametrize("sender_kind", ["worker", "beat"])
@pytest.mark.parametrize("is_same_batch", [False, True])
def test_an_alert_waits_for_the_recovery_of_its_own_task_only(system, sink, fail, sender_kind, is_same_batch):
    recovering, flapping = fail(["team", "flapping"])
    system.run_for(6)
    sink.posts.clear()
    fail(CROWD)
    tick_after(system, 6)
    close_incident(recovering)
    close_incident(flapping)
    system.advance(6)
    if not is_same_batch:
        system.tick()
    fail(["team"])
    with db.transaction() as session:
        incidents.report(session, IncidentKind.MISSED, [incidents.Problem(task_id=flapping["id"])])
    tick_after(system, 21)
    deliver_all(system, sender_kind)
    received = [(path.rpartition("/")[2], json.loads(body)["type"]) for path, _, body in sink.posts]
    assert received.index(("team", "incident.opened")) < 10
    assert [type_ for contact, type_ in received if contact == "flapping"] == ["incident.closed", "incident.opened"]


def test_webhooks_without_reminders_do_not_hide_a_due_reminder(system, sink, fail, monkeypatch):
    fail(CROWD[:12])
    system.run_for(6)
    fail(["reminded"], remind_after=86_400)
    system.run_for(6)
    monkeypatch.setattr(sender, "MAX_GROUPS", 4)
    with db.transaction() as session:
        session.execute(text("UPDATE incidents SET changed_at = changed_at - interval '1 day'"))
    sink.posts.clear()
    system.run_for(6)
    assert reached(sink) == ["reminded"]
