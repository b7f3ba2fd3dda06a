"""`/sources`: the server's side of `punctual.celery:Scheduler`."""

from datetime import datetime, timedelta

import pytest
from sqlalchemy import text
from support.callers import signed_in

from app import clock, db, settings
from app.broker.apps import app_queues
from app.schedule_sync import health, retention
from app.tasks.fields import queues

API = "/api/v1"
HOURLY = {"type": "interval", "every": 3600}


class Process:
    """The requests of one `celery beat`."""

    def __init__(self, client, name="first", source="shop-beat"):
        self.client, self.name, self.path = client, name, f"{API}/sources/{source}"
        self.version = None

    def lease(self, **fields):
        return self.client.post(f"{self.path}/lease", json={"process": self.name} | fields)

    def send(self, **fields):
        return self.client.post(f"{self.path}/sync", json={"process": self.name, "version": self.version} | fields)

    def sync(self, *entries, **fields):
        response = self.send(entries=entries, **fields)
        assert response.status_code == 200, response.json
        self.version = response.json["version"]
        return response.json


def entry(key, *, is_enabled=True, name=None, target="debug.echo", last_run_at=None, **task):
    definition = {"schedule": HOURLY} | task if is_enabled else None
    return {"key": key, "name": name or key, "target": target, "task": definition, "digest": "d"} | {
        "last_run_at": last_run_at
    }


def execute(statement):
    with db.transaction() as session:
        session.execute(text(statement))


def reasons():
    """Update the incidents of all sources, and return the texts of the open ones."""
    with db.transaction() as session:
        health.update_incidents(session, db.now(session))
        current = "SELECT note || ' ' || remedy FROM incidents WHERE subject = 'source' AND due_resolution IS NULL"
        return list(session.scalars(text(current)))


@pytest.fixture
def process(client):
    process = Process(client)
    assert process.lease().json["holder"] == "first"
    return process


@pytest.fixture
def tasks(client):
    return lambda: {task["name"]: task for task in client.get(f"{API}/tasks").json["items"]}


def test_a_second_process_gets_the_lease_only_after_it_has_ended(client, process):
    second = Process(client, "second")
    execute("UPDATE sources SET lease_until = now() + interval '1 hour'")
    assert second.lease().json["holder"] == "first"
    assert second.send().status_code == 409

    process.lease(is_leaving=True)

    assert second.lease().json["holder"] == "second"
    assert process.send(entries=[entry("report")]).status_code == 409


def test_a_delayed_request_of_the_holder_does_not_overwrite_a_newer_reading(process, tasks):
    delayed = process.sync(entry("report", args=[1]))["version"]
    process.version = None
    process.sync(entry("report", args=[3]))

    assert process.send(version=delayed, entries=[entry("report", args=[2])]).status_code == 409
    assert tasks()["report"]["args"] == [3]


def test_an_edit_keeps_the_task_its_rhythm_and_the_fields_that_people_have_set(client, process, tasks):
    process.sync(entry("1", name="report"))
    before = tasks()["report"]
    client.patch(f"{API}/tasks/{before['id']}", json={"retry": {"max_attempts": 3}, "args": ["by hand"]})
    assert [state["key"] for state in process.sync()["entries"] if state["is_edited"]] == ["1"]

    process.sync(entry("1", name="renamed", schedule=HOURLY | {"anchor": "2020-01-01T00:17:00Z"}))

    after = tasks()["renamed"]
    assert (after["id"], after["next_run_at"], after["args"]) == (before["id"], before["next_run_at"], [])
    assert after["retry"]["max_attempts"] == 3
    assert process.sync()["entries"] == []


def test_a_row_that_is_deleted_and_created_again_keeps_its_task(process, tasks):
    process.sync(entry("1", name="report"))
    before = tasks()["report"]["id"]

    process.sync(entry("2", name="report"), removed=["1"])

    assert tasks()["report"]["id"] == before


def test_enabling_an_entry_ends_only_the_pause_of_its_disabling(client, process, tasks):
    process.sync(entry("disabled"), entry("paused"), entry("never enabled", is_enabled=False))
    client.post(f"{API}/tasks/{tasks()['paused']['id']}/pause", json={"note": "by hand"})
    process.sync(entry("disabled", is_enabled=False))
    assert tasks()["disabled"]["note"] == "Disabled in the app."

    process.sync(entry("disabled"), entry("paused", args=[1]))

    assert {name: task["state"] for name, task in tasks().items()} == {"disabled": "active", "paused": "paused"}


def test_tasks_of_an_earlier_import_are_taken_over_and_other_tasks_are_left_alone(process, register, tasks):
    imported = [register(name="report"), register(name="shop: mail", args=[1]), register(name="disabled")]
    other = register(name="backup", target="debug.fail")

    response = process.sync(
        entry("report"), entry("mail", args=[1]), entry("disabled", is_enabled=False), entry("backup")
    )

    found = tasks()
    assert [found[name]["id"] for name in ("report", "mail", "disabled")] == [task["id"] for task in imported]
    assert (len(found), found["disabled"]["state"], found["backup"]["version"]) == (4, "paused", other["version"])
    assert response["problems"] == {"backup": "Another task has this name. Rename or delete one of the two."}


@pytest.mark.parametrize("call", [{"args": [2]}, {"args": [1], "kwargs": {"to": "all"}}])
def test_a_task_whose_name_ends_alike_is_left_alone_if_its_arguments_differ(process, register, tasks, call):
    other = register(name="shop: mail", **call)

    process.sync(entry("mail", args=[1]))

    assert tasks().keys() == {"mail", "shop: mail"}
    assert tasks()["shop: mail"]["version"] == other["version"]


def test_a_rejected_entry_pauses_its_task_and_holds_up_no_other(process, tasks):
    process.sync(entry("report"))

    response = process.sync(entry("report", target="gone"), entry("new", priority=99), entry("fine"))

    assert response["problems"].keys() == {"report", "new"}
    assert {name: task["state"] for name, task in tasks().items()} == {"report": "paused", "fine": "active"}
    process.sync(entry("report"))
    assert tasks()["report"]["state"] == "active"


def test_a_new_task_continues_after_the_last_run_of_the_app(process, tasks):
    last = clock.now().replace(microsecond=0) - timedelta(minutes=90)

    process.sync(entry("report", last_run_at=last.isoformat(), schedule=HOURLY | {"anchor": last.isoformat()}))

    assert datetime.fromisoformat(tasks()["report"]["next_run_at"]) == last + timedelta(hours=1)


def test_an_overdue_entry_has_one_slot_to_catch_up(process, tasks):
    """The catch-up policy alone would run all slots of the last 10 s, and one before them."""
    began = clock.now().replace(microsecond=0)
    last = (began - timedelta(seconds=62)).isoformat()

    process.sync(entry("report", last_run_at=last, schedule={"type": "interval", "every": 10, "anchor": last}))

    assert datetime.fromisoformat(tasks()["report"]["next_run_at"]) >= began - timedelta(seconds=2)


def test_two_entries_can_swap_their_names(process, tasks):
    process.sync(entry("1", name="a"), entry("2", name="b"))
    before = tasks()

    assert process.sync(entry("1", name="b"), entry("2", name="a"))["problems"] == {}

    assert (tasks()["a"]["id"], tasks()["b"]["id"]) == (before["b"]["id"], before["a"]["id"])


def test_a_pause_by_hand_outlasts_the_disabling_and_enabling_of_its_entry(client, process, tasks):
    process.sync(entry("report"))
    client.post(f"{API}/tasks/{tasks()['report']['id']}/pause", json={"note": "by hand"})

    process.sync(entry("report", is_enabled=False))
    process.sync(entry("report"))

    assert (tasks()["report"]["state"], tasks()["report"]["note"]) == ("paused", "by hand")


def test_a_pause_by_hand_outlasts_the_move_to_another_server(client, process, register, tasks):
    """An export has the label and the state of a task, but not its entry."""
    line = {"target": "debug.echo", "schedule": HOURLY, "labels": {"owner": "shop-beat"}, "state": "paused"}
    notes = {"report": "by hand", "mail": "Disabled in the app."}
    items = [line | {"name": name, "note": note} for name, note in notes.items()]
    assert client.post(f"{API}/tasks/import", json={"items": items}).status_code == 200

    process.sync(entry("report"), entry("mail"))

    assert {name: task["state"] for name, task in tasks().items()} == {"report": "paused", "mail": "active"}


def test_a_finished_one_time_entry_runs_again_only_after_it_was_enabled_again(process, tasks):
    once = entry("once", schedule={"type": "once", "at": "2020-01-01T00:00:00Z"})
    process.sync(once)
    execute("UPDATE tasks SET state = 'completed', run_count = 1, last_run_at = next_run_at, next_run_at = NULL")
    [state] = process.sync(once)["entries"]
    assert (state["total_run_count"], state["is_written"], tasks()["once"]["state"]) == (1, False, "completed")
    assert process.sync(entry("once", is_enabled=False), written={"once": 1})["entries"] == []

    process.sync(once)

    assert "active" in {task["state"] for task in process.client.get(f"{API}/tasks").json["items"]}


def test_a_deleted_entry_whose_task_has_a_follower_is_paused_and_reported(process, register, tasks):
    process.sync(entry("extract"))
    register(name="load", schedule={"type": "after", "task": "extract"})

    response = process.sync(removed=["extract"])

    assert "it was deleted in the app, so its task is paused" in response["problems"]["extract"]
    assert tasks()["extract"]["state"] == "paused"


def test_a_calendar_that_a_person_has_added_outlasts_an_edit(client, process, tasks):
    daily = {"type": "cron", "expression": "0 7 * * *", "timezone": "UTC"}
    process.sync(entry("report", schedule=daily))
    client.put(f"{API}/calendars/office", json={"weekend": ["SUN"]})
    client.patch(f"{API}/tasks/by-name/report", json={"schedule": daily | {"calendar": "office"}})

    process.sync(entry("report", schedule=daily | {"expression": "0 8 * * *"}))

    schedule = tasks()["report"]["schedule"]
    assert (schedule["expression"], schedule["calendar"]) == ("0 8 * * *", "office")


def test_a_repeated_answer_of_is_due_starts_one_run(client, process):
    process.sync(entry("payroll"))

    for _ in range(2):
        process.sync(due={"payroll": "2026-01-31T18:00:00Z"})

    assert len(client.get(f"{API}/runs").json["items"]) == 1


def test_tasks_are_paused_for_as_long_as_the_apps_own_scheduler_runs(client, process, tasks):
    process.sync(entry("report"))

    [state] = client.post(f"{process.path}/release", json={"with_entries": True}).json["entries"]

    assert (state["key"], tasks()["report"]["state"]) == ("report", "paused")
    execute("UPDATE sources SET released_at = now() + interval '1 hour'")
    assert process.lease().json["holder"] is Process(client, "later").lease().json["holder"] is None
    assert process.send().status_code == 409
    execute("UPDATE sources SET released_at = now() - interval '9 seconds'")
    assert process.lease().json["holder"] == "first"
    process.version = None
    process.sync(entry("report"))
    assert tasks()["report"]["state"] == "active"


def test_the_first_process_waits_for_the_apps_own_scheduler_whatever_key_that_has(app, client, make_key):
    process = Process(signed_in(app, make_key("editor", labels={"team": "billing"})["key"]))
    client.post(f"{process.path}/release", json={})
    execute("UPDATE sources SET released_at = released_at + interval '1 hour'")
    assert process.lease().json["holder"] is None

    execute("UPDATE sources SET released_at = now() - interval '9 seconds'")

    assert process.lease().json["holder"] == "first"
    other = signed_in(app, make_key("editor", labels={"team": "sales"})["key"])
    assert other.post(f"{process.path}/release", json={}).status_code == 403


def test_an_incident_is_open_while_both_kinds_of_beat_run_for_longer_than_a_deploy(client, process):
    process.sync(entry("report"))
    client.post(f"{process.path}/release", json={})
    execute("UPDATE sources SET released_at = now() + interval '1 hour'")
    process.lease()
    assert reasons() == []

    execute("UPDATE sources SET problem_since = problem_since - interval '61 seconds'")
    [reason] = reasons()
    assert "Stop one of the two kinds" in reason

    execute("UPDATE sources SET lease_until = lease_until - interval '31 s', problem_since = now() - interval '1 hour'")
    assert reasons() == []


def test_a_restricted_key_labels_its_tasks_and_cannot_use_the_source_of_another(app, make_key, process, tasks):
    restricted = signed_in(app, make_key("editor", labels={"team": "billing"})["key"])
    assert Process(restricted).lease().status_code == 403

    own = Process(restricted, source="billing-beat")
    own.lease()
    own.sync(entry("invoices"))

    assert tasks()["invoices"]["labels"] == {"team": "billing", "owner": "billing-beat"}


def test_silence_and_rejected_entries_open_incidents_that_end_with_their_cause(client, browser, process, tasks):
    process.sync(entry("report"), reading={"age": 0, "problem": "1 entry cannot be followed."})
    page = f"/tasks/{tasks()['report']['id']}"
    assert reasons() == []
    assert "Managed by the app shop-beat, last synced" in browser.get(page).text
    assert "Managed by the app shop-beat" in browser.get(f"{page}/edit").text

    execute("UPDATE sources SET problem_since = now() - interval '1 minute'")
    assert reasons() == ["1 entry cannot be followed. The log of the app's beat has details."]

    execute("UPDATE sources SET compared_at = now() - interval '3 minutes'")
    process.sync(reading={"age": 0, "error": "OperationalError"})
    [reason] = reasons()
    assert "Reading it fails with OperationalError" in reason
    assert "Changes in the app have no effect" in browser.get(page).text
    incidents = browser.get("/incidents").text
    assert "punctual.scheduler.shop-beat" in incidents
    assert '/resume"' not in incidents, "a problem has no task to resume"

    process.sync(reading={"age": 0})  # a new holder does not know the rejected entries yet
    assert reasons() == ["1 entry cannot be followed. The log of the app's beat has details."]
    process.sync(reading={"age": 0, "problem": None})
    assert reasons() == []


def test_the_pages_pause_and_resume_a_disabled_task_without_enabling_it(browser, send, process, tasks):
    process.sync(entry("report"))
    process.sync(entry("report", is_enabled=False))
    page = f"/tasks/{tasks()['report']['id']}"

    send(f"{page}/pause", note="by hand")
    assert "<q>by hand</q> · also disabled by its app" in browser.get(page).text
    send(f"{page}/resume")

    assert "report stays paused until its app enables it" in browser.get(page).text


def test_an_old_source_is_deleted_once_it_has_no_tasks(process):
    def delete_old():
        with db.transaction() as session:
            retention.delete_old(session, db.now(session) + timedelta(days=91))

    process.sync(entry("report"))
    delete_old()
    process.sync(removed=["report"])

    delete_old()

    assert process.send().status_code == 404


def test_a_star_accepts_the_queues_that_an_app_announces_once_all_processes_know_them(client, configure, monkeypatch):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@*")
    monkeypatch.setattr(app_queues, "CACHE_TIME", 0)
    monkeypatch.setattr(app_queues, "SETTLING_TIME", timedelta(hours=1))
    routes = {"shop.mail": "mail", "shop.own": "default", "shop.bad": "punctual.dead", "other.job": "other"}
    with db.transaction() as session:
        queues.note_announced(session, [{"name": name, "queue": queue} for name, queue in routes.items()], ["urgent"])
    task = {"target": "shop.mail", "queue": "urgent", "schedule": HOURLY}

    assert settings.load().external_queues == {"celery", "mail", "urgent"}
    assert client.post(f"{API}/tasks", json=task).status_code == 422
    execute("UPDATE app_queues SET created_at = now() - interval '2 hours'")
    assert client.post(f"{API}/tasks", json=task).json["queue"] == "urgent"
