"""API keys: form, expiry, restrictions and limits."""

import base64
import json
import re
from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import text
from support.callers import Caller

from app import db
from app.access import api_keys
from app.models import ApiKey
from web.access import identity

KEYS = "/api/v1/keys"
TEAM = {"labels": {"team": "billing"}}
HOURLY = {"type": "interval", "every": 3600}


def test_a_new_key_has_the_expected_form_and_is_shown_once(make_key, client):
    key = make_key("editor", queues=["default"], expires_at="2090-01-01T00:00:00Z", **TEAM)
    assert re.fullmatch(r"punc_[0-9A-Za-z]{50}", key["key"])
    assert key["key"].startswith(f"punc_{key['id']}")
    [listed, *_] = client.get(KEYS).json["items"]
    assert listed == {name: value for name, value in key.items() if name != "key"}
    with db.transaction() as session:
        row = session.get(ApiKey, key["id"])
        assert key["key"] not in str(vars(row))
        assert api_keys.parse(key["key"])[1] not in str(vars(row))


def test_keys_are_unique_and_a_typo_makes_a_key_invalid(make_key):
    one, other = make_key()["key"], make_key()["key"]
    assert one != other
    assert api_keys.parse(one)
    for place in range(len(one)):
        typo = one[:place] + ("x" if one[place] != "x" else "y") + one[place + 1 :]
        assert api_keys.parse(typo) is None


def test_a_key_with_a_valid_checksum_and_a_wrong_secret_is_rejected(app, make_key):
    key = make_key("admin")
    secret = "0" * api_keys.SECRET_LENGTH
    forged = f"punc_{key['id']}{secret}{api_keys._checksum(key['id'] + secret)}"
    assert api_keys.parse(forged)
    assert Caller(app, forged).get("/tasks").status_code == 401


@pytest.mark.parametrize("other", ["", "punc_", "é" * 55, "punc_" + "!" * 50, "Bearer", "x" * 10_000])
def test_an_invalid_key_is_rejected_without_a_database_query(app, no_database, other):
    assert app.test_client().get("/api/v1/tasks", headers={"Authorization": f"Bearer {other}"}).status_code == 401


def test_a_revoked_key_is_rejected_immediately_here_and_within_seconds_elsewhere(
    app, make_caller, client, make_key, still_clock
):
    key = make_key("admin")
    caller = Caller(app, key["key"])
    assert caller.get("/tasks").status_code == 200
    assert client.delete(f"{KEYS}/{key['id']}").status_code == 204
    assert caller.get("/tasks").status_code == 401
    assert client.delete(f"{KEYS}/{key['id']}").status_code == 204
    # another process still has it in its cache
    key = make_key("admin")
    caller = Caller(app, key["key"])
    assert caller.get("/tasks").status_code == 200
    with db.transaction() as session:
        api_keys.revoke(session, db.now(session), key["id"])
    assert caller.get("/tasks").status_code == 200
    still_clock.advance(identity.CACHE_TIME)
    assert caller.get("/tasks").status_code == 401
    assert identity.CACHE_TIME < 5


def test_a_key_is_rejected_after_its_expiry(app, make_key, monkeypatch):
    key = make_key(expires_at=(datetime.now(UTC) + timedelta(hours=1)).isoformat())
    caller = Caller(app, key["key"])
    assert caller.get("/tasks").status_code == 200
    monkeypatch.setattr(identity.clock, "now", lambda: datetime.now(UTC) + timedelta(hours=2))
    assert caller.get("/tasks").status_code == 401


@pytest.mark.parametrize(
    ("field", "changed"),
    [
        ("name", {"name": ""}),
        ("role", {"role": "king"}),
        ("role", {"role": None}),
        ("queues.0", {"queues": ["amq.x"]}),
        ("queues", {"queues": []}),
        ("labels.team.value", {"labels": {"team": 1}}),
        ("max_tasks", {"max_tasks": 0}),
        ("expires_at", {"expires_at": "2020-01-01T00:00:00Z"}),
        ("digest", {"digest": "x"}),
        ("role", {"role": "admin", "labels": {"team": "billing"}}),
        ("role", {"role": "admin", "queues": ["reports"]}),
    ],
)
def test_invalid_fields_of_a_new_key_are_named(client, field, changed):
    answer = client.post(KEYS, json={"name": "x", "role": "viewer"} | changed)
    assert answer.status_code == 422
    problems = answer.json["errors"]
    for part in field.split("."):
        problems = problems[part]
    assert problems


def test_the_last_use_of_a_key_is_recorded_with_a_precision_of_a_minute(make_key, app, client):
    key = make_key()
    assert key["last_used_at"] is None
    text = key["id"] + "0" * api_keys.SECRET_LENGTH
    wrong = f"punc_{text}{api_keys._checksum(text)}"
    assert Caller(app, wrong).get("/tasks").status_code == 401
    assert client.get(KEYS).json["items"][0]["last_used_at"] is None
    Caller(app, key["key"]).get("/tasks")
    assert client.get(KEYS).json["items"][0]["last_used_at"] is not None


def test_a_restricted_key_sees_only_its_own_tasks_in_every_call(make_caller, register, client):
    own_task, other = register(name="mine", queue="reports", **TEAM), register(name="other", queue="reports")
    elsewhere = register(name="elsewhere", queue="default", **TEAM)
    own_run, other_run, third = (
        client.post(f"/api/v1/tasks/{task['id']}/run").json for task in (own_task, other, elsewhere)
    )
    caller = make_caller("editor", queues=["reports"], **TEAM)
    assert [task["name"] for task in caller.get("/tasks").json["items"]] == ["mine"]
    assert [run["id"] for run in caller.get("/runs").json["items"]] == [own_run["id"]]
    assert [run["id"] for run in caller.get("/runs", query_string={"task_id": other["id"]}).json["items"]] == []
    assert caller.get("/tasks/export").text.count("\n") == 1
    assert sum(caller.get("/stats").json["runs"].values()) == 1
    assert caller.post("/tasks/bulk/pause", {"q": "e"}).json == {"tasks": 1, "more": False}
    assert client.get(f"/api/v1/tasks/{other['id']}").json["state"] == "active"
    for hidden in (other_run, third):
        assert caller.get(f"/runs/{hidden['id']}").status_code == 404
        assert caller.post(f"/runs/{hidden['id']}/cancel").status_code == 404
    assert caller.get("/stats", query_string={"task_id": other["id"]}).status_code == 404
    assert client.get(f"/api/v1/runs/{other_run['id']}").json["state"] == "pending"


def test_a_restricted_key_cannot_create_or_change_tasks_outside_its_restrictions(make_caller, register):
    caller = make_caller("editor", queues=["reports"], **TEAM)
    body = {"target": "debug.echo", "schedule": HOURLY}
    for changed in ({}, TEAM, {"queue": "reports"}, {"queue": "reports", "labels": {"team": "sales"}}):
        answer = caller.post("/tasks", body | changed)
        assert answer.status_code == 403
        assert "team:billing" in answer.json["message"]
        assert "reports" in answer.json["message"]
    assert caller.post("/tasks/bulk", {"items": [body | TEAM]}).status_code == 403
    response = caller.post("/tasks", body | TEAM | {"queue": "reports"})
    assert response.status_code == 201
    address = f"/api/v1/tasks/{response.json['id']}"
    for change in ({"labels": {}}, {"queue": "default"}):
        assert caller.call("PATCH", address, json=change).status_code == 403
    assert caller.call("PATCH", address, json={"priority": 1}).status_code == 200


def test_a_restricted_key_learns_which_of_its_new_tasks_has_a_taken_name(make_caller, register):
    register(name="other")
    items = [{"target": "debug.echo", "schedule": HOURLY, "name": name} | TEAM for name in ("mine", "other")]
    response = make_caller("editor", **TEAM).post("/tasks/bulk", {"items": items})
    assert (response.status_code, [*response.json["errors"]["items"]]) == (409, ["1"])


def test_a_key_cannot_create_more_tasks_than_max_tasks(make_caller, client):
    caller = make_caller("editor", max_tasks=3)
    body = {"target": "debug.echo", "schedule": HOURLY}
    tasks = [caller.post("/tasks", body).json for _ in range(2)]
    refused = caller.post("/tasks/bulk", {"items": [body, body]})
    assert refused.status_code == 403
    assert "3 tasks at most" in refused.json["message"]
    assert caller.post("/tasks", body).status_code == 201
    assert caller.post("/tasks", body).status_code == 403
    assert client.delete(f"/api/v1/tasks/{tasks[0]['id']}").status_code == 204
    assert caller.post("/tasks", body).status_code == 201
    assert client.get(KEYS).json["items"][0]["tasks"] == 3


def test_completed_tasks_do_not_count_toward_max_tasks(make_caller, client):
    caller = make_caller("editor", max_tasks=2)
    once = {"target": "debug.echo", "schedule": {"type": "once", "at": "2090-01-01T00:00:00Z"}}
    ids = [caller.post("/tasks", once).json["id"] for _ in range(2)]
    assert caller.post("/tasks", once).status_code == 403
    complete(*ids)
    assert client.get(KEYS).json["items"][0]["tasks"] == 0
    assert client.delete(f"/api/v1/tasks/{ids[0]}").status_code == 204
    assert [caller.post("/tasks", once).status_code for _ in range(3)] == [201, 201, 403]
    again = caller.call("PATCH", f"/api/v1/tasks/{ids[1]}", json={"schedule": HOURLY})
    assert again.status_code == 403, "a completed task that becomes active counts again"
    assert client.get(KEYS).json["items"][0]["tasks"] == 2


def complete(*ids):
    """Change tasks as after their last run."""
    with db.transaction() as session:
        done = text("UPDATE tasks SET state = 'completed', next_run_at = NULL WHERE id = ANY (CAST(:ids AS uuid[]))")
        session.execute(done, {"ids": list(ids)})


def test_the_audit_log_and_the_keys_are_paginated(client, make_key):
    for _ in range(5):
        make_key()
    for address in ("keys", "audit"):
        seen, after = [], None
        while True:
            page = client.get(f"/api/v1/{address}", query_string={"limit": 2, "after": after or ""}).json
            seen += [item["id"] for item in page["items"]]
            after = page["next"]
            if after is None:
                break
        assert len(seen) == len(set(seen)) == 5
        huge = base64.urlsafe_b64encode(json.dumps(["9" * 30, "9" * 30]).encode()).decode()
        for wrong in ("nonsense", huge):
            assert client.get(f"/api/v1/{address}", query_string={"after": wrong}).status_code == 422
