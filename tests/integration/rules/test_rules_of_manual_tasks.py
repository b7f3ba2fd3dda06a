"""A task without a schedule runs only when somebody starts it, and stays active while it waits."""

from datetime import timedelta

import pytest
from support.browsing import add_node
from support.chains import after

from app import db
from app.monitoring import nodes, releases
from app.runs import retention
from workers.apps import remote_api

MANUAL = {"type": "manual"}
HOURLY = {"type": "interval", "every": 3600}
API = "/api/v1"


def path(task, action=""):
    return f"/tasks/{task['id']}{action}"


def assert_waits(task):
    assert (task["schedule"], task["state"], task["next_run_at"]) == (MANUAL, "active", None)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_it_runs_only_when_it_is_started_and_its_follower_runs_after_it(system):
    task = system.create(shard=1, name="rebuild", schedule=MANUAL)
    follower = system.create(shard=0, schedule=after("rebuild"))
    system.run_for(4)
    assert system.runs(task) == []
    by_api = system.post(path(task, "/run"), kwargs={"shop": "berlin"})
    [followed] = system.ended(follower)
    assert (followed["state"], followed["caused_by"], followed["started_by"]) == ("succeeded", by_api["id"], None)
    remote_api.run_task.push_request(id="call", origin="gen7@shop")
    try:
        remote_api.run_task.run(task="rebuild")
    finally:
        remote_api.run_task.pop_request()
    system.run_until(lambda: len(system.runs(follower)) == 2)
    assert {run["started_by"] for run in system.runs(task)} == {"administrator", "gen7@shop"}
    assert_waits(system.get(path(task)))
    assert system.get(path(follower))["state"] == "active"


def test_it_stays_healthy_for_longer_than_completed_tasks_are_kept(system):
    task = system.create(schedule=MANUAL)
    system.post(path(task, "/run"))
    system.ended(task, system.create())
    later = system.clock.now() + timedelta(days=400)
    assert db.run_in_transaction(lambda session: retention.delete_completed_tasks(session, later)) == 1
    waiting = system.get(path(task))
    assert_waits(waiting)
    assert waiting["health"]["status"] == "healthy"


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, 2])
def test_it_waits_again_after_a_pause_a_deletion_and_another_schedule(system):
    task = system.create(shard=1, schedule=MANUAL)
    for since in ("now", "last"):
        assert system.post(path(task, "/pause"))["state"] == "paused"
        assert_waits(system.post(path(task, "/resume"), **{"from": since}))
    system.post(path(task, "/pause"), until=system.clock.at(2))
    system.run_until(lambda: system.get(path(task))["state"] != "paused")
    assert_waits(system.get(path(task)))
    system.call("DELETE", path(task))
    assert_waits(system.post(path(task, "/restore")))
    assert_waits(system.patch(path(task), schedule=MANUAL, description="unchanged schedule"))
    assert system.patch(path(task), schedule={"type": "cron", "expression": "* * * * *"})["next_run_at"]
    system.post(path(task, "/skip"))
    system.tick()
    changed = system.patch(path(task), schedule=MANUAL)
    assert_waits(changed)
    assert changed["skips"] == []
    system.advance(180)
    system.run_for(4)
    assert system.runs(task) == []
    system.patch(path(task), schedule={"type": "now"})
    system.ended(task)
    assert system.get(path(task))["state"] == "completed"
    assert_waits(system.patch(path(task), schedule=MANUAL))


def test_a_paused_follower_runs_for_it_only_when_it_catches_up(system):
    task = system.create(name="rebuild", schedule=MANUAL)
    followers = {since: system.create(schedule=after("rebuild")) for since in ("now", "last")}
    for follower in followers.values():
        system.post(path(follower, "/pause"))
    system.post(path(task, "/run"))
    system.ended(*followers.values())
    for since, follower in followers.items():
        assert system.post(path(follower, "/resume"), **{"from": since})["state"] == "active"
    assert [run["state"] for run in system.ended(*followers.values())] == ["skipped", "succeeded"]


def test_its_failure_can_be_dismissed(system):
    task = system.create(target="debug.fail", schedule=MANUAL)
    system.post(path(task, "/run"))
    system.run_until(lambda: system.get("/incidents", open=1)["items"])
    [incident] = system.get("/incidents", open=1)["items"]
    system.post(f"/incidents/{incident['id']}/dismiss")
    assert system.get(path(task))["health"]["status"] == "healthy"


def test_questions_about_its_slots_have_answers(client, register):
    task = register(schedule=MANUAL)
    preview = client.post(f"{API}/schedules/preview", json={"schedule": MANUAL}).json
    assert (preview["description"], preview["slots"], preview["warnings"]) == ("Manual", [], [])
    assert client.get(API + path(task, "/upcoming")).json["slots"] == []
    assert client.get(f"{API}/forecast").json["runs"] == 0
    skip = client.post(API + path(task, "/skip"))
    assert (skip.status_code, "no coming run" in skip.json["message"]) == (409, True)
    period = {"since": "2020-01-01T00:00:00Z", "until": "2020-01-02T00:00:00Z"}
    backfill = client.post(API + path(task, "/backfill"), json=period)
    assert (backfill.status_code, "no slots to backfill" in backfill.json["message"]) == (409, True)


def test_fields_that_need_slots_are_rejected(client, register):
    fields = {"jitter": 5, "max_runs": 2, "starts_at": "2090-01-01T00:00:00Z", "ends_at": "2091-01-01T00:00:00Z"}
    task = register(schedule=HOURLY, **fields)
    for answer in (
        client.post(f"{API}/tasks", json={"target": "debug.echo", "schedule": MANUAL} | fields),
        client.patch(API + path(task), json={"schedule": MANUAL}),
    ):
        assert (answer.status_code, answer.json["errors"].keys()) == (422, fields.keys())
    removed = dict.fromkeys(fields) | {"jitter": 0}
    assert_waits(client.patch(API + path(task), json={"schedule": MANUAL} | removed).json)


def test_it_is_refused_while_a_release_without_it_runs(client, register, monkeypatch):
    monkeypatch.setattr(
        releases, "FEATURES", [releases.Feature(releases.CURRENT, "task", ("schedule", "type"), "manual")]
    )
    hourly, deleted = register(schedule=HOURLY), register(schedule=MANUAL)
    client.delete(API + path(deleted))
    add_node("beat", "beat@old", release=releases.PREVIOUS)
    new = {"name": "new", "target": "debug.echo", "schedule": MANUAL}
    for answer in (
        client.post(f"{API}/tasks", json=new),
        client.post(f"{API}/tasks/import", json={"items": [new | {"origin": {"id": deleted["id"]}}]}),
        client.patch(API + path(hourly), json={"schedule": MANUAL}),
        client.post(API + path(deleted, "/restore"), json={}),
    ):
        assert (answer.status_code, "beat@old runs an earlier release" in answer.text) == (422, True), answer.text
    db.run_in_transaction(lambda session: nodes.remove(session, "beat@old"))
    assert client.post(f"{API}/tasks", json=new).status_code == 201


@pytest.mark.parametrize("shard_count", [1, 2])
def test_the_own_arguments_of_a_run_are_as_visible_as_those_of_its_task(system):
    arguments = {"args": [{"password": "a-long-secret"}], "kwargs": {"shop": "paris", "token": "a-long-secret"}}
    task = system.create(shard=1, schedule=MANUAL, labels={"team": "a"}, **arguments)
    run = system.post(path(task, "/run"), kwargs=arguments["kwargs"] | {"shop": "rome"})

    def read(role, team):
        key = system.post("/keys", name=f"{role} of {team}", role=role, labels={"team": team})["key"]
        return system.client.get(f"{API}/runs/{run['id']}", headers={"Authorization": f"Bearer {key}"})

    for role, secret in {"viewer": "***", "operator": "***", "editor": "a-long-secret"}.items():
        shown = read(role, "a").json
        assert (shown["args"], shown["kwargs"]) == ([{"password": secret}], {"shop": "rome", "token": secret})
    assert read("editor", "b").status_code == 404
    assert "kwargs" not in system.get("/runs")["items"][0]
