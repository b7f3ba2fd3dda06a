"""Pauses with an end, and skipped slots."""

import json
from datetime import datetime, timedelta

import pytest
from support.chains import TASKS, runs_of
from support.run_rows import do

from app import clock, db
from app.dispatch import firing
from app.json_values import format_time
from app.models import Task
from app.tasks.actions import bulk, timed_pauses
from beat.chores import work

HOUR = timedelta(hours=1)


@pytest.fixture
def first():
    """The first slot of the task `hourly`."""
    return clock.now().replace(microsecond=0) + HOUR


@pytest.fixture
def hourly(register, first):
    return register(name="hourly", schedule={"type": "interval", "every": 3600, "anchor": first.isoformat()})


@pytest.fixture
def move_to(set_clock):
    return lambda instant: set_clock(f"timestamptz '{instant.isoformat()}'")


def post(client, task, action, **body):
    return client.post(f"{TASKS}/{task['id']}/{action}", json=json.loads(json.dumps(body, default=format_time)))


def fire(task):
    with db.transaction() as session:
        return firing.record_due(session, db.now(session), [session.get_one(Task, task["id"]).id]).runs


def upcoming(client, task):
    return [*map(datetime.fromisoformat, client.get(f"{TASKS}/{task['id']}/upcoming?count=2").json["slots"])]


@pytest.mark.parametrize("delay", [0, 5, 600])
def test_the_slot_at_the_end_of_a_pause_runs_however_late_a_beat_resumes(client, hourly, first, move_to, delay):
    until = first + 3 * HOUR
    assert post(client, hourly, "pause", until=until, note="Move").json["resumes_at"] == format_time(until)
    assert upcoming(client, hourly) == [until, until + HOUR]
    move_to(until - timedelta(seconds=1))
    assert (work.find_repairs(), do(timed_pauses.resume_due)) == (set(), (0, False))
    move_to(until + timedelta(seconds=delay))
    assert (work.find_repairs(), do(timed_pauses.resume_due)) == ({"ended_pauses"}, (1, False))
    assert [run.slot for run in fire(hourly)] == [until]
    assert [(run.reason, run.missed) for run in runs_of(hourly)] == [("paused", 2), (None, 0)]
    task = client.get(f"{TASKS}/{hourly['id']}").json
    assert (task["state"], task["resumes_at"], task["note"]) == ("active", None, None)


def test_the_latest_pause_or_resume_decides_about_the_end(client, hourly, first):
    post(client, hourly, "pause", until=first, note="Move")
    task = post(client, hourly, "pause").json
    assert (task["resumes_at"], task["note"]) == (None, "Move")
    post(client, hourly, "pause", until=first)
    assert post(client, hourly, "resume").json["resumes_at"] is None
    assert "has passed" in post(client, hourly, "pause", until=first - 2 * HOUR).json["errors"]["until"][0]


def test_a_bulk_pause_ends_only_for_the_tasks_that_it_paused(client, register, hourly, first, move_to):
    post(client, register(name="broken"), "pause")
    body = {"target": "debug.echo", "until": first.isoformat()}
    assert client.post(f"{TASKS}/bulk/pause", json=body).json["tasks"] == 1
    move_to(first)
    do(timed_pauses.resume_due)
    assert {task["name"]: task["state"] for task in client.get(TASKS).json["items"]} == {
        "hourly": "active",
        "broken": "paused",
    }


@pytest.mark.parametrize(("since", "hours"), [("now", []), ("last", [2])])
def test_the_end_of_a_maintenance_follows_its_choice_about_missed_slots(hourly, first, move_to, since, hours):
    until = first + 2.5 * HOUR
    with db.transaction() as session:
        bulk.pause(session, db.now(session), {"state": "active"}, "Upgrade", until=until, since=since)
    move_to(until)
    assert do(timed_pauses.resume_due) == (1, False)
    assert [run.slot for run in fire(hourly)] == [first + hour * HOUR for hour in hours]
    with db.transaction() as session:
        assert session.get_one(Task, hourly["id"]).maintenance is None


def test_a_task_with_an_unreadable_schedule_does_not_block_the_others(client, register, hourly, first, move_to):
    for task in (register(), hourly):
        post(client, task, "pause", until=first + HOUR)
    with db.transaction() as session:
        session.get_one(Task, hourly["id"]).schedule = {"type": "lunar"}
    move_to(first + HOUR)
    assert do(timed_pauses.resume_due) == (2, False)


def test_a_skipped_slot_is_recorded_with_the_name_of_the_person(client, make_key, app, hourly, first, move_to):
    operator = {"Authorization": f"Bearer {make_key('operator')['key']}"}
    for _ in range(2):
        task = app.test_client().post(f"{TASKS}/{hourly['id']}/skip", headers=operator).json
    assert task["skips"] == [{"slot": format_time(first), "by": "a operator"}]
    assert upcoming(client, hourly) == [first + HOUR, first + 2 * HOUR]
    entries = client.get("/api/v1/audit", query_string={"subject_id": hourly["id"]}).json["items"]
    assert [each["after"] for each in entries if each["action"] == "skip"] == [{"slot": format_time(first)}]
    move_to(first)
    assert fire(hourly) == []
    [run] = client.get(f"{TASKS}/{hourly['id']}/runs").json["items"]
    assert (run["state"], run["reason"], run["skipped_by"]) == ("skipped", "by_user", "a operator")
    assert client.get("/api/v1/incidents").json["items"] == client.get(f"{TASKS}/{hourly['id']}").json["skips"] == []
    assert post(client, hourly, "unskip").status_code == 409
    move_to(first + HOUR)
    assert len(fire(hourly)) == 1
    retried = client.post(f"/api/v1/runs/{run['id']}/retry").json
    assert (retried["state"], retried["skipped_by"]) == ("pending", None)


def test_a_skip_is_taken_back(client, hourly, first, move_to):
    for slot in (first + HOUR, first):
        post(client, hourly, "skip", slot=slot)
    assert [each["slot"] for each in post(client, hourly, "unskip").json["skips"]] == [format_time(first + HOUR)]
    move_to(first)
    assert len(fire(hourly)) == 1


def test_a_skip_concerns_neither_other_tasks_nor_the_open_run(client, register, hourly, first, move_to):
    skipping = register(schedule=hourly["schedule"], overlap="cancel")
    post(client, skipping, "skip")
    post(client, skipping, "run")
    move_to(first)
    with db.transaction() as session:
        tasks = [session.get_one(Task, task["id"]) for task in (hourly, skipping)]
        assert [run.task.name for run in firing.record_due(session, first, [task.id for task in tasks]).runs] == [
            "hourly"
        ]
    assert [run.state for run in runs_of(skipping)] == ["pending", "skipped"]


def test_only_a_coming_slot_can_be_skipped(client, hourly, first):
    answer = post(client, hourly, "skip", slot=first + timedelta(minutes=5))
    assert f"The nearest one is {format_time(first)}" in answer.json["errors"]["slot"][0]
    post(client, hourly, "pause")
    assert post(client, hourly, "skip").status_code == 409


def test_a_complete_export_keeps_the_end_of_a_pause_and_the_skips(client, hourly, first):
    post(client, hourly, "skip", slot=first + 5 * HOUR)
    before = post(client, hourly, "pause", until=first + HOUR).json
    lines = [json.loads(line) for line in client.get(f"{TASKS}/export?complete=1").text.splitlines()]
    client.delete(f"{TASKS}/{hourly['id']}")
    assert client.post(f"{TASKS}/import", json={"items": lines}).status_code == 200
    after = client.get(f"{TASKS}/by-name/hourly").json
    assert (after["resumes_at"], after["skips"]) == (before["resumes_at"], before["skips"])
    assert after["skips"]
