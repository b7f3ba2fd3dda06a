"""Saving and deleting tasks that follow each other."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import permutations

import pytest
from sqlalchemy import text
from support.api_calls import GOOD, HOURLY
from support.chains import TASKS, after, fire_followers, start, succeed
from support.run_rows import do

from app import db, errors
from app.runs import retention
from app.tasks import lifecycle
from app.tasks.actions import bulk
from app.tasks.timing import chains


def item(name, predecessor=None):
    return GOOD | {"name": name, "schedule": after(predecessor) if predecessor else HOURLY}


def apply(client, *items, **options):
    return client.post(f"{TASKS}/import", json={"items": items, "owner": "file", "prune": True} | options)


def schedules(client):
    return {task["name"]: task["schedule"].get("task") for task in client.get(TASKS).json["items"]}


def set_state(name, state):
    statement = text("UPDATE tasks SET state = :state WHERE name = :name")
    do(lambda session: session.execute(statement, {"name": name, "state": state}))


def test_a_follower_names_its_predecessor_also_after_a_renaming(client, register):
    extract = register(name="extract")
    load = register(schedule={"type": "after", "task": extract["id"]})
    assert (load["schedule"], load["next_run_at"], load["state"]) == (after("extract"), None, "active")
    client.patch(f"{TASKS}/{extract['id']}", json={"name": "fetch"})
    assert client.get(f"{TASKS}/{load['id']}").json["schedule"] == after("fetch")
    slots = [client.get(f"{TASKS}/{task['id']}/upcoming").json["slots"] for task in (extract, load)]
    assert slots[0] == slots[1] != []
    preview = client.post("/api/v1/schedules/preview", json={"schedule": after("fetch", "failed")}).json
    assert (preview["description"], preview["slots"]) == ("After fetch has failed", [])


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"schedule": after("nobody")}, "There is no task 'nobody'"),
        ({"schedule": after("load")}, "cannot run after itself"),
        ({"schedule": after("extract", "skipped")}, "Must be one of succeeded, failed, ended"),
        ({"schedule": {"type": "after", "task": 7}}, "Must be the name or ID"),
        ({"schedule": after("extract"), "jitter": 5}, "Remove the jitter"),
    ],
)
def test_an_invalid_follower_is_refused(client, register, fields, message):
    register(name="extract")
    answer = client.post(TASKS, json=GOOD | {"name": "load"} | fields)
    assert (answer.status_code, message in json.dumps(answer.json)) == (422, True)
    assert schedules(client) == {"extract": None}


@pytest.mark.parametrize("route", ["bulk", "import"])
@pytest.mark.parametrize("items", list(permutations([item("a"), item("b", "a"), item("c", "b")]))[1::2])
def test_a_chain_is_created_in_any_order(client, route, items):
    assert client.post(f"{TASKS}/{route}", json={"items": items}).status_code in {200, 201}
    succeed(start(client, client.get(f"{TASKS}/by-name/b").json))
    assert [message.reference.task_name for message in fire_followers()] == ["c"]


def test_an_import_reverses_a_chain_and_replaces_a_predecessor(client):
    apply(client, item("b", "a"), item("a"))
    assert apply(client, item("b", "a"), item("a")).json["unchanged"] == ["b", "a"]
    assert apply(client, item("a", "b"), item("b")).status_code == 200
    assert apply(client, item("a", "c"), item("c")).json["deleted"] == ["b"]
    assert schedules(client) == {"a": "c", "c": None}


def test_an_export_recreates_the_chain(client):
    apply(client, item("a", "z"), item("z"))
    lines = [json.loads(line) for line in client.get(f"{TASKS}/export").text.splitlines()]
    assert client.post(f"{TASKS}/bulk/delete", json={"label": "owner:file"}).json["tasks"] == 2
    assert client.post(f"{TASKS}/import", json={"items": lines}).json["created"] == ["a", "z"]
    assert schedules(client) == {"a": "z", "z": None}


@pytest.mark.parametrize("state", ["completed", "deleted"])  # the revocation of a deferred call deletes its task
def test_an_export_can_be_imported_after_a_chain_has_ended(client, state):
    apply(client, item("a"), item("b", "a"), item("c", "b"), item("y", "z"), item("z"))
    set_state("a", state)
    lines = [json.loads(line) for line in client.get(f"{TASKS}/export").text.splitlines()]
    assert len(client.get(f"{TASKS}/export?state=active").text.splitlines()) == 4
    client.post(f"{TASKS}/bulk/delete", json={"label": "owner:file"})
    assert client.post(f"{TASKS}/import", json={"items": lines}).json.get("created") == ["y", "z"]


def test_a_change_keeps_the_predecessor_whose_name_another_task_has_taken(client, register):
    extract = register(name="extract")
    register(name="load", schedule=after("extract"))
    set_state("load", "completed")
    client.patch(f"{TASKS}/{extract['id']}", json={"name": "fetch"})
    register(name="extract")
    assert client.patch(f"{TASKS}/by-name/load", json={"max_runs": 5}).json["schedule"] == after("fetch")
    set_state("fetch", "completed")
    successor = register(name="fetch")
    for change, expected in (
        ({"args": [1]}, []),
        ({"schedule": after("fetch")}, []),
        ({"schedule": after(successor["id"])}, ["load"]),
    ):
        assert client.patch(f"{TASKS}/by-name/load", json=change).status_code == 200
        succeed(start(client, successor))
        assert [message.reference.task_name for message in fire_followers()] == expected


def test_a_cycle_is_refused(client):
    assert "circle" in apply(client, item("a", "b"), item("b", "a")).text
    apply(client, item("a"), item("b", "a"), item("c", "b"))
    assert "circle" in client.patch(f"{TASKS}/by-name/a", json={"schedule": after("c")}).text
    assert "circle" in client.put(f"{TASKS}/by-name/a", json=item("a", "c")).text
    assert schedules(client) == {"a": None, "b": "a", "c": "b"}


@pytest.mark.parametrize("second", ["cycle", "deletion"])
def test_a_concurrent_change_sees_the_new_link(database, create, eventually, second):
    a, b = create(name="a"), create(name="b")

    def change_b():
        with db.transaction() as session:
            if second == "cycle":
                lifecycle.change(session, db.now(session), b.id, {"schedule": after("a")})
            else:
                lifecycle.delete(session, db.now(session), b.id)

    waiting = text("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")
    with ThreadPoolExecutor(1) as threads:
        with db.transaction() as session:
            lifecycle.change(session, db.now(session), a.id, {"schedule": after("b")})
            other = threads.submit(change_b)
            eventually(lambda: other.done() or session.scalar(waiting))
        with pytest.raises((errors.Invalid, errors.Conflict)):
            other.result()


def test_a_predecessor_cannot_be_deleted_alone(client, register):
    apply(client, item("extract"), item("other"))
    load = register(name="load", schedule=after("extract"))
    for answer in (
        client.delete(f"{TASKS}/by-name/extract"),
        client.post(f"{TASKS}/bulk/delete", json={"label": "owner:file"}),
        client.post(f"{TASKS}/bulk/delete", json={"label": "owner:file", "dry_run": True}),
        apply(client, item("other")),
        apply(client, item("other"), dry_run=True),
    ):
        assert (answer.status_code, "load runs after extract" in answer.json["message"]) == (409, True)
    assert len(schedules(client)) == 3
    client.patch(f"{TASKS}/{load['id']}", json={"schedule": HOURLY})
    assert client.delete(f"{TASKS}/by-name/extract").status_code == 204


def test_a_bulk_deletion_in_several_calls_begins_with_the_followers(client, monkeypatch):
    apply(client, item("a"), item("b", "a"), item("c", "b"), item("d", "c"))
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    left = []
    while client.post(f"{TASKS}/bulk/delete", json={"label": "owner:file"}).json["more"]:
        left.append(sorted(schedules(client)))
    assert (left, schedules(client)) == ([["a", "b"]], {})


def test_a_chain_has_a_maximum_length_but_a_longer_one_can_still_be_changed(client, monkeypatch):
    apply(client, item("a"), item("b", "a"), item("c", "b"))
    monkeypatch.setattr(chains, "MAX_LENGTH", 2)
    refused = client.post(TASKS, json=item("d", "b"))
    assert refused.status_code == 422
    assert "at most 2 tasks in a row" in refused.text
    assert client.post(TASKS, json=item("d", "a")).status_code == 201
    assert apply(client, item("a"), item("b", "a"), item("c", "b") | {"max_runs": 5}).status_code == 200


def test_retention_keeps_a_completed_task_while_it_has_a_follower(client, register):
    register(name="extract")
    load = register(schedule=after("extract"))
    set_state("extract", "completed")
    later = do(db.now) + timedelta(days=100)
    assert do(retention.delete_completed_tasks, later) == 0
    client.delete(f"{TASKS}/{load['id']}")
    assert do(retention.delete_completed_tasks, later) == 1


def test_a_restricted_key_cannot_reach_another_task_through_a_chain(client, register, make_key, app):
    team = {"team": "a"}
    hidden, own = register(name="payroll"), register(name="own", labels=team)
    given = register(labels=team, schedule=after("payroll"))
    register(name="secret-follower", schedule=after("own"))
    headers = {"Authorization": f"Bearer {make_key('editor', labels=team)['key']}"}
    caller = app.test_client()
    for key in (hidden["name"], hidden["id"]):
        answer = caller.post(TASKS, json=GOOD | {"labels": team, "schedule": after(key)}, headers=headers)
        assert (answer.status_code, "There is no task" in answer.text) == (422, True)
    assert caller.patch(f"{TASKS}/{given['id']}", json={"args": [1]}, headers=headers).status_code == 422
    for answer in (
        caller.delete(f"{TASKS}/{own['id']}", headers=headers),
        caller.post(f"{TASKS}/bulk/delete", json={"q": "own", "dry_run": True}, headers=headers),
    ):
        assert (answer.status_code, "secret-follower" in answer.text) == (409, False)
