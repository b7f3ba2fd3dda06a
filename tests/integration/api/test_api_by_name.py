"""Tasks that clients find by their own names instead of our ids."""

import threading
from datetime import datetime, timedelta
from urllib.parse import quote

import pytest
from sqlalchemy import text
from support.firing import fire

from app import clock, db

URL = "/api/v1/tasks"
LATER = {"type": "once", "at": "2090-01-01T09:00:00Z"}
PAST = {"type": "once", "at": "2026-01-01T09:00:00Z"}
REMINDER = {"target": "debug.echo", "kwargs": {"text": "call back"}, "schedule": LATER}


def at(name):
    return f"{URL}/by-name/{quote(name, safe='')}"


@pytest.fixture
def complete(postbox):
    """Return a function that fires a due task, and returns the number of its runs."""

    def call(task):
        fire(postbox.publish, [task["id"]])
        return runs(task)

    return call


def runs(task):
    with db.transaction() as session:
        return session.scalar(text("SELECT count(*) FROM runs WHERE task_id = :id"), task)


NAMES = [
    "reminder-42", "a/b", "отчёт", "a//b", "/a", "a/", "/", " a ", "100%", "a%2Fb", "a?b#c&d=e", "a+b", "a\nb\n",
    "a/pause", "bulk", "00000000-0000-4000-8000-000000000000", "\U0001f600" * 200,
]  # fmt: skip


@pytest.mark.parametrize("name", NAMES)
def test_a_task_with_any_name_can_be_created_read_changed_and_deleted(client, name):
    response = client.put(at(name), json=REMINDER)
    assert (response.status_code, response.json["name"]) == (201, name)
    assert response.headers["Location"] == f"{URL}/{response.json['id']}"
    stored = client.get(at(name))
    assert stored.json == response.json | {"target_available": True, "health": stored.json["health"]}
    assert stored.headers["ETag"] == '"1"'
    assert client.patch(at(name), json={"priority": 1}).json["priority"] == 1
    assert client.delete(at(name)).status_code == 204
    assert [call(at(name)).status_code for call in (client.get, client.delete)] == [404, 404]
    assert client.patch(at(name), json={}).status_code == 404


def test_an_identical_put_changes_nothing_and_a_different_one_replaces_all_fields(client):
    task = client.put(at("a"), json=REMINDER | {"priority": 1, "labels": {"k": "v"}}).json
    client.post(f"{URL}/{task['id']}/pause", json={"note": "why"})
    repeated = client.put(at("a"), json=REMINDER | {"priority": 1, "labels": {"k": "v"}, "name": "a"})
    assert (repeated.status_code, repeated.json["version"]) == (200, 2)
    replaced = client.put(at("a"), json=REMINDER | {"schedule": {"type": "interval", "every": 60}})
    assert replaced.status_code == 200
    expected = {"id": task["id"], "priority": 5, "labels": {}, "state": "paused", "note": "why", "version": 3}
    assert {name: replaced.json[name] for name in expected} == expected
    assert replaced.headers["ETag"] == '"3"'


def test_a_put_with_another_type_of_schedule_sets_the_given_window(client):
    body = REMINDER | {"catchup": {"policy": "latest", "window": 10}}
    client.put(at("a"), json=body)
    replaced = client.put(at("a"), json=body | {"schedule": {"type": "interval", "every": 60}})
    assert replaced.json["catchup"] == body["catchup"]


@pytest.mark.parametrize("schedule", [PAST, {"type": "now"}], ids=["once", "now"])
def test_repeating_a_put_after_the_task_has_completed_starts_no_run(client, complete, schedule):
    body = REMINDER | {"schedule": schedule}
    task = client.put(at("a"), json=body).json
    assert complete(task) == 1
    repeated = client.put(at("a"), json=body)
    assert (repeated.status_code, repeated.json["state"], repeated.json["version"]) == (200, "completed", 1)
    assert complete(repeated.json) == 1


def test_changing_other_fields_does_not_repeat_a_one_time_task(client, complete):
    body = REMINDER | {"schedule": PAST}
    task = client.put(at("a"), json=body).json
    complete(task)
    for change in ({"priority": 1}, {"jitter": 60}, {"max_runs": 3}, {"kwargs": {"text": "other"}}):
        changed = client.put(at("a"), json=body | change)
        assert (changed.status_code, changed.json["state"]) == (200, "completed")
        assert complete(task) == 1


def test_a_completed_task_is_due_again_after_its_schedule_was_replaced(client, complete):
    task = client.put(at("a"), json=REMINDER | {"schedule": PAST, "max_runs": 1}).json
    complete(task)
    repeated = client.put(at("a"), json=REMINDER | {"max_runs": 1})
    assert (repeated.json["id"], repeated.json["state"]) == (task["id"], "active")
    assert repeated.json["next_run_at"] == "2090-01-01T09:00:00.000Z"


def test_a_task_with_the_schedule_now_runs_again_if_its_definition_changes(client, complete):
    task = client.put(at("a"), json=REMINDER | {"schedule": {"type": "now"}}).json
    complete(task)
    repeated = client.put(at("a"), json=REMINDER | {"schedule": {"type": "now"}, "kwargs": {"text": "next"}})
    assert repeated.json["state"] == "active"
    assert complete(task) == 2


def test_in_counts_from_each_request_except_a_retry_with_the_same_idempotency_key(client):
    body = REMINDER | {"schedule": {"type": "once", "in": 600}}
    answers = [client.put(at("a"), json=body, headers={"Idempotency-Key": key}) for key in ("one", "one", "two")]
    assert [answer.status_code for answer in answers] == [201, 201, 200]
    first, retry, moved = (datetime.fromisoformat(answer.json["next_run_at"]) for answer in answers)
    assert first == retry < moved
    assert first - clock.now() > timedelta(seconds=500)
    other = client.put(at("a"), json=REMINDER, headers={"Idempotency-Key": "one"})
    assert (other.status_code, [*other.json["errors"]]) == (422, ["idempotency_key"])


def test_if_match_is_checked_for_every_change_by_name(client):
    assert client.put(at("a"), json=REMINDER, headers={"If-Match": '"1"'}).status_code == 412, "there is no task"
    assert client.put(at("a"), json=REMINDER).status_code == 201
    stale = {"If-Match": '"2"'}
    assert client.put(at("a"), json=REMINDER, headers=stale).status_code == 412
    assert client.patch(at("a"), json={"priority": 1}, headers=stale).status_code == 412
    assert client.delete(at("a"), headers=stale).status_code == 412
    assert client.put(at("a"), json=REMINDER | {"priority": 1}, headers={"If-Match": '"1"'}).json["version"] == 2


def test_a_name_means_the_active_task_or_else_the_newest_completed_one(client, complete, register):
    tasks = [register(name="a", schedule=PAST)]
    complete(tasks[0])
    tasks.append(register(name="a", schedule=PAST))
    assert client.get(at("a")).json["id"] == tasks[1]["id"]
    complete(tasks[1])
    assert client.get(at("a")).json["id"] == tasks[1]["id"]
    assert client.delete(at("a")).status_code == 204
    assert client.get(at("a")).json["id"] == tasks[0]["id"]


@pytest.mark.parametrize(
    ("name", "body", "field"),
    [
        ("a", REMINDER | {"name": "b"}, "name"),
        ("punctual.a", REMINDER, "name"),
        (" ", REMINDER, "name"),
        ("a" * 201, REMINDER, "name"),
        ("a", {"target": "debug.echo"}, "schedule"),
        ("a", REMINDER | {"schedule": {"type": "riddle"}}, "schedule"),
    ],
)
def test_a_put_with_an_invalid_field_names_the_field(client, name, body, field):
    answer = client.put(at(name), json=body)
    assert (answer.status_code, [*answer.json["errors"]]) == (422, [field])


@pytest.mark.parametrize("name", ["%E9", "a%00", ""], ids=["latin-1", "NUL", "empty"])
def test_an_address_without_a_valid_name_is_not_found(client, name):
    for call in (client.get, client.delete):
        assert call(f"{URL}/by-name/{name}").status_code == 404
    assert client.put(f"{URL}/by-name/{name}", json=REMINDER).status_code == 404


def test_two_simultaneous_puts_create_one_task(app, client):
    answers = []
    barrier = threading.Barrier(4)

    def put():
        caller = app.test_client()
        caller.environ_base.update(client.environ_base)
        barrier.wait()
        answers.append(caller.put(at("a"), json=REMINDER))

    threads = [threading.Thread(target=put) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(answer.status_code for answer in answers) == [200, 200, 200, 201]
    assert len({answer.json["id"] for answer in answers}) == 1
    assert {answer.json["version"] for answer in answers} == {1}
