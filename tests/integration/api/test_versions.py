"""Earlier versions of tasks, and restoring them or a deleted task."""

from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from support.callers import signed_in
from support.chains import TASKS, after, runs_of
from support.migrations import convert_old_rows

from app import db, queries
from app.dispatch import firing
from app.json_values import format_time
from app.models import Task
from app.tasks.actions import restoring
from app.tasks.history import versions

HOUR = timedelta(hours=1)
FIRST = datetime(2090, 1, 2, 12, tzinfo=UTC)
HOURLY = {"type": "interval", "every": 3600, "anchor": FIRST.isoformat()}
ONCE = {"type": "once", "at": FIRST.isoformat()}
REQUEST = {"url": "https://example.com/v1/sync?token=first-secret", "headers": {"Authorization": "second-secret"}}


@pytest.fixture
def move_to(set_clock):
    return lambda instant: set_clock(f"timestamptz '{instant.isoformat()}'")


@pytest.fixture
def editor(app, make_key):
    """Return a function that creates a client with a new key of the role `editor`."""
    return lambda **options: signed_in(app, make_key("editor", **options)["key"])


def change(caller, task, **fields):
    response = caller.patch(f"{TASKS}/{task['id']}", json=fields)
    assert response.status_code == 200, response.json
    return response.json


def delete(caller, task):
    assert caller.delete(f"{TASKS}/{task['id']}").status_code == 204


def restore(caller, task, **body):
    return caller.post(f"{TASKS}/{task['id']}/restore", json=body)


def earlier(caller, task):
    return caller.get(f"{TASKS}/{task['id']}/versions").json["items"]


def definition(task):
    return {name: task[name] for name in versions.WRITABLE}


def fire(task):
    with db.transaction() as session:
        return firing.record_due(session, db.now(session), [UUID(task["id"])]).runs


def delete_old():
    with db.transaction() as session:
        return versions.delete_old(session, db.now(session))


def test_a_version_shows_who_changed_which_value_and_when(client, register, editor):
    task = register(kwargs={"url": "/v1/sync", "kept": 1}, labels={"team": "crm"})
    changed = change(editor(name="deploy"), task, kwargs={"url": "/v2/sync", "kept": 1}, labels={})
    [version] = earlier(client, task)
    assert version == {
        "version": 1,
        "definition": definition(task),
        "replaced_at": changed["updated_at"],
        "replaced_by": "deploy",
        "changes": [
            {"path": ["labels", "team"], "before": "crm", "after": None},
            {"path": ["kwargs", "url"], "before": "/v1/sync", "after": "/v2/sync"},
        ],
    }


@pytest.mark.parametrize("empty", [None, {}])
def test_an_added_empty_value_is_a_change(client, register, empty):
    task = register(kwargs={"count": 1})
    change(client, task, kwargs={"count": 2, "filter": empty})
    assert earlier(client, task)[0]["changes"] == [
        {"path": ["kwargs", "count"], "before": 1, "after": 2},
        {"path": ["kwargs", "filter"], "before": None, "after": empty},
    ]


def test_an_empty_notify_gets_its_defaults_and_a_stored_one_becomes_null(client, register):
    expected = register(notify={})["notify"]
    task = register()
    assert change(client, task, notify={})["notify"] == expected
    with db.transaction() as session:
        assert session.get(Task, UUID(task["id"])).notify | {"runs": "none", "slow_after": None} == expected
        session.get(Task, UUID(task["id"])).notify = {}
    convert_old_rows()
    assert change(client, task, priority=7)["notify"] is None  # it had the same effect


def test_only_a_changed_definition_makes_a_version(client, register):
    task = register(name="sync", schedule=HOURLY)
    change(client, task, name="sync")
    client.post(f"{TASKS}/{task['id']}/pause")
    item = {"name": "sync", "target": task["target"], "schedule": HOURLY, "priority": 7}
    assert client.post(f"{TASKS}/import", json={"items": [item], "dry_run": True}).json["updated"]
    assert earlier(client, task) == []
    client.post(f"{TASKS}/import", json={"items": [item]})
    assert [each["changes"] for each in earlier(client, task)] == [[{"path": ["priority"], "before": 5, "after": 7}]]


def test_secrets_are_masked_for_an_administrator_but_restored(client, register):
    notify = {"webhook": "https://example.com/third-secret"}
    task = register(kwargs=REQUEST | {"padding": "x" * 2_000}, notify=notify)
    change(client, task, kwargs={"headers": {"Authorization": "fourth-secret"}}, notify=None)
    response = client.get(f"{TASKS}/{task['id']}/versions")
    assert "-secret" not in response.text
    changed_secret = {"path": ["kwargs", "headers", "Authorization"], "before": "***", "after": "***"}
    assert changed_secret in response.json["items"][0]["changes"]
    assert definition(restore(client, task, version=1).json) == definition(task)


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "other", "description": "Other", "labels": {"a": "b"}, "args": [1], "priority": 9},
        {"schedule": {"type": "cron", "expression": "0 9 * * *", "timezone": "Asia/Tokyo", "also": ["0 7 * * *"]}},
        {"schedule": {"type": "once", "at": "2095-01-01T00:00:00Z"}},
        {"catchup": {"policy": "all", "window": 60}, "retry": {"max_attempts": 3, "max_lost": 1}, "expires": 5},
        {"starts_at": "2091-01-01T00:00:00Z", "max_runs": 3, "jitter": 30, "notify": {"on": []}},
    ],
)
def test_restoring_undoes_a_change_and_can_be_undone(client, register, move_to, fields):
    move_to(FIRST)
    task = register(schedule={"type": "cron", "expression": "0 3 * * *"})
    changed = change(client, task, **fields)
    restored = restore(client, task, version=task["version"]).json
    assert (definition(restored), restored["next_run_at"]) == (definition(task), task["next_run_at"])
    again = restore(client, task, version=changed["version"]).json
    assert (definition(again), again["next_run_at"]) == (definition(changed), changed["next_run_at"])


def test_restoring_a_version_keeps_a_pause_and_can_be_repeated(client, register):
    task = register(schedule=HOURLY)
    change(client, task, priority=7)
    client.post(f"{TASKS}/{task['id']}/pause", json={"note": "Disk is full"})
    restored = restore(client, task, version=1).json
    assert (restored["priority"], restored["state"], restored["note"]) == (5, "paused", "Disk is full")
    assert restore(client, task, version=1).json == restored


def test_a_version_whose_only_time_has_passed_is_refused(client, register, move_to):
    task = register(schedule=ONCE)
    change(client, task, schedule={"type": "once", "at": (FIRST + 5 * HOUR).isoformat()})
    move_to(FIRST + HOUR)
    assert "it would run at once" in restore(client, task, version=1).json["errors"]["version"][0]


def test_a_follower_returns_to_its_predecessor_even_if_another_task_took_the_name(client, register):
    extract = register(name="extract", schedule=HOURLY)
    load = register(name="load", schedule=after("extract"))
    change(client, load, schedule=HOURLY)
    change(client, extract, name="renamed")
    register(name="extract", schedule=HOURLY)
    assert restore(client, load, version=1).json["schedule"]["task"] == "renamed"


def test_errors_name_the_versions_that_exist(client, register):
    task = register(schedule=HOURLY)
    assert restore(client, task, version=1).json["errors"]["version"][0].endswith("This task has none.")
    change(client, task, priority=1)
    change(client, task, priority=2)
    assert restore(client, task, version=9).json["errors"]["version"][0].endswith("Choose one of 2, 1.")
    assert restore(client, task).status_code == 409
    stale = client.post(f"{TASKS}/{task['id']}/restore", json={"version": 1}, headers={"If-Match": '"1"'})
    assert stale.status_code == 412


def test_versions_are_limited_in_number_and_age(client, register, move_to):
    move_to(FIRST - HOUR)
    task = register(schedule=HOURLY)
    for number in range(versions.MAX_VERSIONS + 2):
        change(client, task, description=str(number))
    assert [each["version"] for each in earlier(client, task)] == list(range(versions.MAX_VERSIONS + 2, 2, -1))
    move_to(FIRST - HOUR + versions.RETENTION)
    assert delete_old() == 0
    move_to(FIRST + versions.RETENTION)
    assert delete_old() == versions.MAX_VERSIONS


def test_a_deleted_task_returns_with_its_runs_and_without_the_slots_that_it_missed(client, register, move_to):
    move_to(FIRST - HOUR / 2)
    task = register(schedule=HOURLY, kwargs=REQUEST, catchup={"policy": "all"})
    move_to(FIRST)
    fire(task)
    delete(client, task)
    move_to(FIRST + 2.5 * HOUR)
    restored = restore(client, task).json
    assert (definition(restored), restored["state"]) == (definition(task), "active")
    assert fire(task) == []
    move_to(FIRST + 3 * HOUR)
    fire(task)
    assert [run.scheduled_for for run in runs_of(task)] == [FIRST, FIRST + 3 * HOUR]
    [entry] = client.get("/api/v1/audit?action=restore").json["items"]
    assert (entry["before"], entry["after"]) == ({"state": "deleted"}, {"state": "active"})


def test_a_slot_that_ran_before_a_longer_jitter_does_not_run_again_after_restoring(client, register, move_to):
    move_to(FIRST - HOUR / 2)
    task = register(schedule=HOURLY)
    move_to(FIRST)
    fire(task)
    delayed = change(client, task, jitter=3600)
    delete(client, task)
    assert restore(client, task).json["next_run_at"] == delayed["next_run_at"]


def test_a_moved_slot_that_ran_before_an_edit_of_its_calendar_does_not_run_again(client, register, move_to):
    client.put("/api/v1/calendars/office", json={"weekend": [], "closed": ["2090-01-03"]})
    move_to(FIRST - HOUR)
    schedule = {"type": "cron", "expression": "0 12 3 * *", "calendar": "office", "on_closed": "previous"}
    task = register(schedule=schedule)
    move_to(FIRST)
    assert len(fire(task)) == 1
    move_to(FIRST + HOUR)
    client.put("/api/v1/calendars/office", json={"weekend": []})
    delete(client, task)
    assert restore(client, task).json["next_run_at"] == format_time(FIRST.replace(month=2, day=3))


def test_a_task_that_was_deleted_during_maintenance_resumes_with_the_others(client, register):
    task = register(schedule=HOURLY)
    client.post(f"{TASKS}/bulk/pause", json={"state": "active", "note": "Move"})
    delete(client, task)
    restore(client, task)
    with db.transaction() as session:
        assert [(each.note, each.tasks) for each in queries.maintenances(session)] == [("Move", 1)]


@pytest.mark.parametrize("pause", [{"note": None}, {"note": "Move", "until": format_time(FIRST + 9 * HOUR)}])
def test_a_task_that_was_paused_returns_paused(client, register, pause):
    task = register(schedule=HOURLY)
    client.post(f"{TASKS}/{task['id']}/pause", json=pause)
    delete(client, task)
    restored = restore(client, task).json
    assert (restored["state"], restored["note"], restored["resumes_at"]) == (
        "paused",
        pause["note"],
        pause.get("until"),
    )


def test_a_one_time_task_never_runs_by_being_restored(client, register, move_to):
    coming = register(schedule={"type": "once", "at": (FIRST + 5 * HOUR).isoformat()})
    missed, done = register(schedule=ONCE), register(schedule=ONCE)
    delete(client, coming)
    delete(client, missed)
    move_to(FIRST + HOUR)
    fire(done)
    delete(client, done)
    restored = [restore(client, task).json for task in (coming, missed, done)]
    states = [(task["state"], task["note"]) for task in restored]
    assert states == [("active", None), ("paused", restoring.MISSED_NOTE), ("completed", None)]
    assert [fire(task) for task in restored] == [[], [], []]
    client.post(f"{TASKS}/{missed['id']}/resume")
    assert [run.scheduled_for for run in runs_of(missed)] == [FIRST]


def test_a_task_whose_end_has_passed_returns_completed(client, register, move_to):
    task = register(schedule=HOURLY, ends_at=(FIRST + HOUR).isoformat())
    delete(client, task)
    move_to(FIRST + 2 * HOUR)
    assert restore(client, task).json["state"] == "completed"


def test_a_task_stays_deleted_if_its_name_is_taken(client, register):
    task = register(name="sync", schedule=HOURLY)
    delete(client, task)
    register(name="sync", schedule=HOURLY)
    refused = restore(client, task)
    assert (refused.status_code, refused.json["message"]) == (409, restoring.NAME_TAKEN.format("sync"))
    assert client.get(f"{TASKS}/{task['id']}").status_code == 404


def test_a_follower_needs_its_predecessor_and_a_schedule_its_calendar(client, register):
    client.put("/api/v1/calendars/office", json={"weekend": []})
    extract = register(name="extract", schedule={"type": "cron", "expression": "0 9 * * *", "calendar": "office"})
    load = register(name="load", schedule=after("extract"))
    delete(client, load)
    delete(client, extract)
    client.delete("/api/v1/calendars/office")
    assert "There is no task 'extract'" in restore(client, load).text
    assert "Unknown calendar 'office'" in restore(client, extract).text
    client.put("/api/v1/calendars/office", json={"weekend": []})
    assert [restore(client, task).json["state"] for task in (extract, load)] == ["active", "active"]


def test_a_restricted_key_neither_reads_nor_restores_the_versions_of_another_team(client, register, editor):
    task = register(schedule=HOURLY, labels={"team": "billing"}, kwargs={"account": "of-billing"})
    change(client, task, labels={"team": "crm"}, kwargs={"account": "first"})
    change(client, task, kwargs={"account": "second"})
    crm, billing = (editor(labels={"team": team}) for team in ("crm", "billing"))
    assert [each["version"] for each in earlier(crm, task)] == [2]
    assert restore(crm, task, version=1).status_code == 422
    delete(client, task)
    assert billing.get(f"{TASKS}/{task['id']}/versions").status_code == 404
    assert restore(billing, task, version=1).status_code == 404
    assert restore(crm, task, version=2).json["kwargs"] == {"account": "first"}


def test_a_key_cannot_escape_its_maximum_or_its_limit_by_restoring(client, register, editor):
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    caller = editor(max_tasks=1, limit="crm")
    first, second = register(schedule=HOURLY), register(schedule=HOURLY)
    change(client, first, priority=7)
    delete(client, first)
    delete(client, second)
    assert restore(caller, first).json["limit"] == "crm"
    assert restore(caller, first, version=1).json["limit"] == "crm"
    assert restore(caller, second).status_code == 403
