"""The table "Data between tasks" of the page on security, with restricted keys, on one database and on two shards.

The tasks of team a are in the first shard, and those of team b in the last one.
"""

import json
from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import select, update
from support import chains
from support.callers import signed_in
from support.chains import TASKS, after
from support.shards import create_in, post_task, shard_of

from app import db, shards
from app.across_shards import copies
from app.models import Run, Task
from app.runs import run_messages
from app.shards import followers

RUNS = "/api/v1/runs"
SALARIES = "salaries-of-team-a"
YEARLY = {"type": "cron", "expression": "@yearly"}
TEAM_A = {"team": "a"}
TEAM_B = {"team": "b"}
NEW_CALL = {"args": ["{{caused_by.result}}"]}
TABLES = ("tasks", "task_versions", "runs", "attempts", "incidents", "due_followers", "outgoing_outcomes", "keys")


@pytest.fixture(scope="module", params=["one database", "two shards"])
def installation(request, app, installations):
    """The databases of all tests in this file, because a split takes longer than a test."""
    with installations.open(2 if request.param == "two shards" else 1) as databases:
        yield databases


@pytest.fixture
def database(installation, still_clock):
    still_clock.install()
    for shard in range(shards.count()):
        installation.execute(shard, "; ".join(f"DELETE FROM {table}" for table in TABLES))


@pytest.fixture
def last(database):
    """The number of the last shard."""
    return shards.count() - 1


@pytest.fixture
def team_b(app, make_key, last):
    """An editor's key that is restricted to team b."""
    return signed_in(app, make_key("editor", labels=TEAM_B)["key"])


@pytest.fixture
def hidden(client, last):
    return create_in(client, 0, name="payroll", labels=TEAM_A)


@pytest.fixture
def given(client, hidden, last):
    """A task of team b that an administrator lets follow the hidden task."""
    return create_in(client, last, name="given", labels=TEAM_B, schedule=after("payroll"))


def path(task):
    return f"{TASKS}/{task['id']}"


def succeed(client, task, result=SALARIES):
    assert client.post(f"{path(task)}/run").status_code == 202  # not within its shard, because keys are in the first
    with shards.on(shard_of(task)):
        chains.succeed(chains.claimed(runs_of(task)[-1]), result)
        for other in range(shards.count()):
            if other != shard_of(task):
                followers.deliver(other)


def fire():
    """Return the references of the followers' runs that are due in any shard."""
    references = []
    for shard in range(shards.count()):
        with shards.on(shard):
            references += [message.reference for message in chains.fire_followers()]
    return references


def runs_of(task):
    with shards.on(shard_of(task)):
        return chains.runs_of(task)


def messages_of(task):
    """Return the messages with which the open runs of a task would be sent, as text."""
    with shards.on(shard_of(task)), db.transaction() as session:
        row = session.get(Task, UUID(task["id"]))
        runs = session.scalars(select(Run).where(Run.task_id == row.id, Run.finished_at.is_(None)))
        return repr([run_messages.build(row, run) for run in runs])


def complete(task):
    with shards.on(shard_of(task)), db.transaction() as session:
        session.execute(update(Task).where(Task.id == task["id"]).values(state="completed", next_run_at=None))


def predecessor_of(task):
    with shards.on(shard_of(task)), db.transaction() as session:
        return str(session.get(Task, UUID(task["id"])).predecessor_id)


def definition(task, **changes):
    return {name: task[name] for name in ("name", "target", "labels", "schedule")} | changes


def test_a_key_follows_only_tasks_that_it_can_read(team_b, hidden, last):
    own = create_in(team_b, last, labels=TEAM_B)
    for key in (hidden["name"], hidden["id"]):
        item = definition(own, name="new", schedule=after(key))
        answers = [
            post_task(team_b, last, **item),
            team_b.post(f"{TASKS}/bulk", json={"items": [item]}),
            team_b.post(f"{TASKS}/import", json={"items": [item]}),
            team_b.put(f"{TASKS}/by-name/new", json=item),
            team_b.patch(path(own), json={"schedule": after(key)}),
        ]
        assert [(answer.status_code, "There is no task" in answer.text) for answer in answers] == [(422, True)] * 5


@pytest.mark.slow
def test_a_link_stays_if_another_team_takes_the_name(client, team_b, hidden, last):
    deploy = create_in(client, 0, name="deploy", labels=TEAM_A | {"owner": "a"}, schedule=after("payroll"))
    complete(hidden)
    impostor = create_in(team_b, last, name="payroll", labels=TEAM_B)

    def check(answer):
        assert (answer.status_code, predecessor_of(deploy)) == (200, hidden["id"])

    check(client.post(f"{TASKS}/import", json={"items": [definition(deploy, priority=1)], "owner": "a"}))
    check(client.put(f"{TASKS}/by-name/deploy", json=definition(deploy, priority=2)))
    check(client.patch(path(deploy), json={"schedule": after("payroll", "ended")}))
    check(client.post(f"{path(deploy)}/restore", json={"version": 1}))
    client.patch(path(deploy), json={"schedule": YEARLY})
    check(client.post(f"{path(deploy)}/restore", json={"version": 1}))
    client.delete(path(deploy))
    check(client.post(f"{path(deploy)}/restore"))
    succeed(team_b, impostor)
    assert fire() == []


def test_a_follower_does_not_return_to_the_namesake_of_its_deleted_predecessor(client, team_b, hidden, last):
    deleted, changed = (create_in(client, 0, labels=TEAM_A, schedule=after("payroll")) for _ in range(2))
    client.patch(path(changed), json={"schedule": YEARLY})
    client.delete(path(deleted))
    client.delete(path(hidden))
    create_in(team_b, last, name="payroll", labels=TEAM_B)
    assert client.post(f"{path(deleted)}/restore").status_code == 422
    assert client.post(f"{path(changed)}/restore", json={"version": 1}).status_code == 422


def test_a_dry_run_shows_each_new_link(client, team_b, hidden, last):
    deploy = create_in(client, 0, name="deploy", labels=TEAM_A, schedule=after("payroll"))
    complete(hidden)
    impostor = create_in(team_b, last, name="payroll", labels=TEAM_B)

    def links(*items):
        return client.post(f"{TASKS}/import?dry_run=1", json={"items": items}).json.get("links")

    shown = {"task": "payroll", "id": impostor["id"], "labels": TEAM_B}
    assert links(definition(deploy, priority=1)) is None
    assert links(definition(deploy, schedule=after(impostor["id"]))) == {"deploy": shown}
    assert links(definition(deploy, name="new"), definition(deploy, name="last", schedule=after("new"))) == {
        "new": shown,
        "last": {"task": "new", "id": None, "labels": TEAM_A},
    }


@pytest.mark.slow
def test_only_a_reader_of_the_predecessor_changes_the_call_or_the_schedule(client, team_b, hidden, given, last):
    complete(hidden)
    own = create_in(team_b, last, name="payroll", labels=TEAM_B)
    changes = [
        NEW_CALL,
        {"queue": "other"},
        {"message_headers": {"reply": "elsewhere"}},
        {"schedule": YEARLY},
        NEW_CALL | {"schedule": YEARLY},
        NEW_CALL | {"schedule": after("payroll")},
        NEW_CALL | {"schedule": after(own["id"])},
    ]
    for change in changes:
        item = definition(given, **change)
        answers = [
            team_b.patch(path(given), json=change),
            team_b.put(f"{TASKS}/by-name/given", json=item),
            team_b.post(f"{TASKS}/import", json={"items": [item]}),
        ]
        assert [answer.status_code for answer in answers] == [422] * 3, change
    assert client.get(path(given)).json["version"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("state", ["due", "waiting", "skipped", "failed"])
def test_earlier_runs_lose_the_result_together_with_the_link(client, team_b, hidden, given, state):
    if state == "skipped":
        team_b.post(f"{path(given)}/pause")
    succeed(client, hidden)
    if state != "due":
        fire()
    if state == "failed":
        with shards.on(shard_of(given)):
            chains.fail(chains.claimed(runs_of(given)[0]))
    assert client.patch(path(given), json={"schedule": YEARLY}).status_code == 200
    assert team_b.patch(path(given), json=NEW_CALL).status_code == 200
    fire()
    if state in {"skipped", "failed"}:
        assert team_b.post(f"{RUNS}/{runs_of(given)[0].id}/retry").status_code == 200
    assert SALARIES not in messages_of(given)


def test_a_retry_passes_the_result_only_to_the_stored_call(client, team_b, hidden, given):
    team_b.post(f"{path(given)}/pause")
    succeed(client, hidden)
    fire()
    [run] = runs_of(given)
    assert team_b.post(f"{RUNS}/{run.id}/retry", json=NEW_CALL).status_code == 200
    assert team_b.post(f"{path(given)}/run", json=NEW_CALL).status_code == 202
    assert SALARIES not in messages_of(given)
    assert team_b.post(f"{RUNS}/{run.id}/retry").status_code == 200
    assert SALARIES in messages_of(given)


def test_only_a_reader_of_the_predecessor_backfills_its_past_results(client, team_b, hidden, last):
    succeed(client, hidden)
    given = create_in(client, last, labels=TEAM_B, schedule=after("payroll"))
    slot = runs_of(hidden)[0].scheduled_for
    period = {"since": (slot - timedelta(seconds=1)).isoformat(), "until": (slot + timedelta(seconds=1)).isoformat()}
    assert team_b.post(f"{path(given)}/backfill", json=period).json == {"runs": 0}
    assert client.post(f"{path(given)}/backfill", json=period).json == {"runs": 1}
    assert SALARIES in messages_of(given)


def test_a_run_shows_the_result_of_its_cause_only_to_readers_of_that_run(client, team_b, visitor, hidden, given):
    with shards.on(shard_of(given)), db.transaction() as session:
        call = {"target": "http.request", "kwargs": {"url": "https://example.com/{{caused_by.result}}"}}
        session.execute(update(Task).where(Task.id == given["id"]).values(call))
    client.post(f"{path(given)}/pause")
    succeed(client, hidden)
    fire()
    [run] = runs_of(given)
    assert SALARIES in client.get(f"{RUNS}/{run.id}/output").text
    answers = [team_b.get(address) for address in (RUNS, f"{RUNS}/{run.id}", f"{RUNS}/{run.id}/output")]
    answers.append(visitor("editor", labels=TEAM_B).get(f"/runs/{run.id}"))
    assert [(answer.status_code, SALARIES in answer.text) for answer in answers] == [(200, False)] * 4
    assert team_b.get(f"{RUNS}/{run.caused_by}").status_code == 404


def test_a_run_starts_a_hidden_follower_that_an_administrator_has_linked(client, team_b, visitor, last):
    own = create_in(team_b, last, name="own", labels=TEAM_B)
    create_in(client, 0, name="hidden-follower", labels=TEAM_A, schedule=after("own"))
    succeed(team_b, own, "of team b")
    [reference] = fire()
    assert json.loads(reference.caused_by)["result"] == "of team b"
    browser = visitor("editor", labels=TEAM_B)
    pages = [browser.get(f"/tasks/{own['id']}"), browser.get(f"/runs/{runs_of(own)[0].id}"), team_b.delete(path(own))]
    assert [(page.status_code, "hidden-follower" in page.text) for page in pages] == [(200, False)] * 2 + [(409, False)]


def test_a_follower_shows_the_name_of_a_hidden_predecessor_but_not_its_slots(client, team_b, hidden, given, last):
    client.patch(path(hidden), json={"name": "wages"})
    if last:
        with shards.on(last):
            copies.update_predecessors(0)
    assert team_b.get(path(given)).json["schedule"]["task"] == "wages"
    assert team_b.get(f"{path(given)}/upcoming").json["slots"] == []
    assert client.get(f"{path(given)}/upcoming").json["slots"] != []


def test_only_a_reader_of_a_run_copies_its_arguments(client, team_b, hidden):
    run = client.post(f"{path(hidden)}/run", json={"args": [SALARIES]}).json
    assert team_b.post(f"{RUNS}/{run['id']}/retry", json={"kwargs": {}}).status_code == 404
    assert client.post(f"{RUNS}/{run['id']}/retry", json={"kwargs": {}}).status_code == 200
    assert [each.args for each in runs_of(hidden)] == [[SALARIES]] * 2


def test_a_task_that_moves_to_another_team_brings_its_runs_but_not_its_versions(client, team_b):
    task = create_in(client, 0, labels=TEAM_A, args=[SALARIES])
    succeed(client, task, "result")
    assert team_b.patch(path(task), json={"labels": TEAM_B}).status_code == 404
    client.patch(path(task), json={"labels": TEAM_B, "args": []})
    assert team_b.get(f"{path(task)}/runs").json["items"][0]["result"] == "result"
    assert SALARIES not in team_b.get(f"{path(task)}/versions").text
    assert team_b.post(f"{path(task)}/restore", json={"version": 1}).status_code == 422
    assert team_b.patch(path(task), json={"labels": TEAM_A}).status_code == 403


def test_a_mask_stands_only_for_a_secret_of_the_same_task(client, team_b):
    hidden = create_in(client, 0, name="payroll", labels=TEAM_A, kwargs={"token": SALARIES})
    complete(hidden)
    item = definition(hidden, labels=TEAM_B, schedule=YEARLY, kwargs={"token": "***"})
    assert team_b.put(f"{TASKS}/by-name/payroll", json=item).status_code == 422
    assert team_b.post(f"{TASKS}/import", json={"items": [item]}).status_code == 422


def test_a_restricted_key_neither_exports_other_tasks_nor_chooses_an_id(client, team_b, hidden):
    line = json.loads(client.get(f"{TASKS}/export?complete=1").text)
    assert team_b.get(f"{TASKS}/export").text == ""
    assert team_b.get(f"{TASKS}/export?complete=1").status_code == 403
    client.delete(path(hidden))
    with db.transaction() as session:
        session.execute(Task.__table__.delete())
    assert team_b.post(f"{TASKS}/import", json={"items": [line | {"labels": TEAM_B}]}).status_code == 200
    assert team_b.get(f"{TASKS}/by-name/payroll").json["id"] != hidden["id"]


def test_a_restricted_key_cannot_change_the_limits_and_calendars_of_other_tasks(team_b):
    assert team_b.put("/api/v1/limits/shared", json={"concurrency": 1}).status_code == 403
    assert team_b.put("/api/v1/calendars/shared", json={}).status_code == 403
    assert team_b.post(f"{TASKS}/import", json={"items": [], "calendars": [{"name": "shared"}]}).status_code == 403
