"""The audit log: one entry for each change, in a hash chain."""

import hashlib
import json
from itertools import pairwise

from support.callers import Caller

from app import db
from app.access import audit_log

TEAM = {"labels": {"team": "billing"}}
HOURLY = {"type": "interval", "every": 3600}


def entries(client, **filters):
    return client.get("/api/v1/audit", query_string=filters).json["items"]


def test_each_change_has_an_entry_with_author_action_and_interface(app, make_caller, client, register, make_key):
    key = make_key("admin")
    caller = Caller(app, key["key"])
    body = {"name": "noted", "target": "debug.echo", "schedule": HOURLY}
    task = caller.post("/tasks", body).json
    address = f"/tasks/{task['id']}"
    caller.call("PATCH", f"/api/v1{address}", json={"retry": {"max_attempts": 3}, "priority": 5})
    caller.post(f"{address}/pause", {"note": "why"})
    caller.post(f"{address}/resume")
    caller.post(f"{address}/resume")  # the task is already active, so nothing changes and no entry is written
    run = caller.post(f"{address}/run", {"kwargs": {"n": 1}}).json
    caller.post(f"/runs/{run['id']}/cancel")
    caller.call("DELETE", f"/api/v1{address}")
    actions = entries(client, actor=key["id"])[::-1]
    assert [(entry["action"], entry["subject"]) for entry in actions] == [
        ("create", "task"),
        ("change", "task"),
        ("pause", "task"),
        ("resume", "task"),
        ("run", "task"),
        ("cancel", "run"),
        ("delete", "task"),
    ]
    assert {(entry["actor_name"], entry["via"], entry["address"]) for entry in actions} == {
        ("a admin", "api", "127.0.0.1")
    }
    created, changed, paused, resumed, ran_manually, cancelled, deleted = actions
    assert (created["before"], created["after"]["name"], created["subject_name"]) == (None, "noted", "noted")
    assert (changed["before"], changed["after"]) == ({"retry.max_attempts": 1}, {"retry.max_attempts": 3})
    assert (paused["before"], paused["after"]) == (
        {"state": "active", "note": None},
        {"state": "paused", "note": "why"},
    )
    assert resumed["after"] == {"state": "active", "note": None}
    assert (ran_manually["before"], ran_manually["after"]) == (None, {"run": run["id"], "kwargs": {"n": 1}})
    assert cancelled["subject_id"] == run["id"]
    assert cancelled["after"]["state"] == "cancelled"
    assert deleted["after"] == {"state": "deleted"}
    assert entries(client, subject="key")[0]["action"] == "create"
    assert key["key"] not in str(entries(client))
    assert {entry["subject_id"] for entry in entries(client, subject_id=task["id"])} == {task["id"]}


def test_only_a_digest_of_large_arguments_is_logged(client, register):
    task = register(kwargs={"text": "x" * 5000, "token": "s3cret"})
    client.post(f"/api/v1/tasks/{task['id']}/run", json={"args": ["y" * 5000]})
    client.patch(f"/api/v1/tasks/{task['id']}", json={"kwargs": {"text": "z" * 5000}})
    changed, ran_manually, created = entries(client, subject_id=task["id"])
    noted = json.dumps({"text": "x" * 5000, "token": "***"}, separators=(",", ":")).encode()
    digest = {"sha256": hashlib.sha256(noted).hexdigest(), "bytes": len(noted)}
    assert created["after"]["kwargs"] == changed["before"]["kwargs"] == digest
    assert ran_manually["after"]["args"].keys() == digest.keys()
    assert created["after"]["args"] == [], "small ones are noted as they are"


def test_rejected_changes_are_not_logged(client, task):
    before = len(entries(client))
    client.patch(f"/api/v1/tasks/{task['id']}", json={"priority": 7}, headers={"If-Match": '"9"'})
    client.post("/api/v1/tasks", json={"target": "debug.echo", "schedule": HOURLY, "name": task["name"]})
    assert len(entries(client)) == before


def test_a_bulk_request_has_an_entry_for_each_task(client):
    body = {"target": "debug.echo", "schedule": HOURLY} | TEAM
    client.post("/api/v1/tasks/bulk", json={"items": [body] * 5})
    client.post("/api/v1/tasks/bulk/pause", json={"label": "team:billing", "note": "x"})
    assert [entry["action"] for entry in entries(client)] == ["pause"] * 5 + ["create"] * 5


def seal():
    return db.run_in_transaction(audit_log.seal)


def is_valid_chain(chain):
    """Verify the hashes as a client of the API would."""
    entries_in_order = sorted(chain, key=lambda entry: entry["position"])
    first = [{"position": 0, "hash": audit_log.FIRST_PREVIOUS}]
    return all(
        entry["position"] == before["position"] + 1
        and entry["previous"] == before["hash"]
        and entry["hash"] == audit_log.digest(entry)
        for before, entry in pairwise(first + entries_in_order)
    )


def test_new_entries_are_sealed_later_and_a_changed_entry_breaks_the_chain(client, register):
    for n in range(3):
        register(name=f"one-{n}", kwargs={"n": 1.0, "text": "né", "deep": [{"big": 10**30}]})
    assert {entry["position"] for entry in entries(client)} == {None}
    assert seal() == 3
    register(name="another")
    assert (seal(), seal()) == (1, 0)
    chain = entries(client)
    assert [entry["position"] for entry in chain] == [4, 3, 2, 1]
    assert is_valid_chain(chain)
    for name, other in [
        ("actor", "somebody"),
        ("after", {}),
        ("at", "2026-01-01T00:00:00.000Z"),
        ("previous", "0" * 64),
    ]:
        forged = [dict(entry) for entry in chain]
        forged[1][name] = other
        assert not is_valid_chain(forged), name
        # even with a matching hash, because the next entry contains the old one
        forged[1]["hash"] = audit_log.digest(forged[1])
        assert not is_valid_chain(forged), name
    assert not is_valid_chain(chain[:1] + chain[2:])


def test_two_beats_seal_one_common_chain(register):
    register()
    with db.transaction() as one, db.transaction() as other:
        assert audit_log.seal(one) == 1
        assert audit_log.seal(other) == 0
