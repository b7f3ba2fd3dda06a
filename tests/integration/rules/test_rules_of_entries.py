"""The app enables and the operator pauses. An entry keeps its task for life, and takes no task of others."""

import json
from datetime import timedelta

import pytest
from support.app_entries import API, HOURLY, OWNED, SOURCE, entry, sync
from support.callers import signed_in

from app.tasks.pauses import stops

IMPORT_NOTE = "disabled in the imported schedule"
IMPORTED = {"overlap": "allow", "labels": {"owner": "shop"}}
MONTHLY = {"type": "cron", "expression": "0 6 L * *"}


def once(system, seconds=0):
    return {"type": "once", "at": (system.clock.now() + timedelta(seconds=seconds)).isoformat()}


def read(system, name):
    return system.get(f"/tasks/by-name/{name}")


def act(system, name, action, **body):
    return system.post(f"/tasks/{read(system, name)['id']}/{action}", **body)


def names(system):
    return sorted(task["name"] for task in system.get("/tasks")["items"])


def stop_of(system, name):
    task = read(system, name)
    return task["state"], task["note"], task["disabled_reason"]


def test_no_resume_starts_a_call_that_the_app_has_cancelled(system):
    sync(system.client, entry("mail", once(system, 2)))
    sync(system.client, entry("mail", None))
    system.advance(3)

    system.post("/tasks/bulk/pause", label=OWNED)
    system.post("/tasks/bulk/resume", label=OWNED)
    system.post("/tasks/bulk/resume", note="Disabled in the app.")
    act(system, "mail", "resume")

    system.run_for(4)
    assert system.runs_of_target("debug.echo") == []
    assert stop_of(system, "mail") == ("paused", "Disabled in the app.", "app")


def test_an_ordinary_beat_and_a_maintenance_end_independently(system):
    sync(system.client, entry("first"), entry("second"))
    system.post("/tasks/bulk/pause", state="active", note="deploy")
    system.post(f"{SOURCE}/release")
    assert act(system, "first", "resume")["state"] == "paused"
    system.advance(9)

    sync(system.client, entry("first"), entry("second"))

    assert stop_of(system, "first") == ("active", None, None)
    assert stop_of(system, "second") == ("paused", "deploy", None)


def test_a_pause_does_not_catch_up_on_the_slots_of_a_disabled_entry(system):
    sync(system.client, entry("report"))
    sync(system.client, entry("report", None))
    act(system, "report", "pause")
    system.advance(5000)
    sync(system.client, entry("report"))

    task = act(system, "report", "resume", **{"from": "last"})

    system.run_for(8, step=2)
    assert [run["state"] for run in system.runs(task)] == ["skipped"]


def test_an_imported_task_is_enabled_only_by_a_resume_that_names_it(system):
    system.create(name="first", schedule=HOURLY)
    act(system, "first", "pause", disable=True)

    assert system.post("/tasks/bulk/resume", state="paused")["tasks"] == 0
    assert system.post("/tasks/bulk/resume", note=IMPORT_NOTE)["tasks"] == 0
    assert stop_of(system, "first") == ("paused", IMPORT_NOTE, "import")
    act(system, "first", "resume")

    assert stop_of(system, "first") == ("active", None, None)


@pytest.mark.parametrize("body", [{"disable": True}, {"note": IMPORT_NOTE}], ids=["present", "command line of 0.9.0"])
def test_disabling_keeps_a_pause_and_takes_no_note(system, body, monkeypatch):
    monkeypatch.setitem(stops.NOTES, "import", "In the words of another release.")
    task = system.create(name="first", schedule=HOURLY)
    act(system, "first", "pause", note="repair")
    act(system, "first", "pause", **body)
    assert stop_of(system, "first") == ("paused", "repair", "import")
    assert system.client.post(f"{API}/tasks/{task['id']}/pause", json={"disable": True, "note": "x"}).status_code == 422


@pytest.mark.parametrize("note", ["Disabled in the app.", "The app's own scheduler has taken over again."])
def test_no_note_turns_a_pause_into_more_than_a_pause_even_in_an_export(make_system, note):
    with make_system() as system:
        for name in ("one", "many"):
            system.create(name=name, schedule=HOURLY)
        act(system, "one", "pause", note=note)
        system.post("/tasks/bulk/pause", q="many", note=note)
        assert stop_of(system, "one") == stop_of(system, "many") == ("paused", note, None)
        lines = system.client.get(f"{API}/tasks/export?complete=1").text.splitlines()
    with make_system() as system:
        system.post("/tasks/import", items=[json.loads(line) for line in lines])
        assert stop_of(system, "one") == ("paused", note, None)
        assert system.post("/tasks/bulk/resume", state="paused")["tasks"] == 2


@pytest.mark.parametrize("note", ["Disabled in the app.", "In the words of another release."])
def test_an_export_carries_both_facts(make_system, monkeypatch, note):
    monkeypatch.setitem(stops.NOTES, "app", note)
    with make_system() as system:
        sync(system.client, entry("disabled"), entry("both"))
        sync(system.client, entry("disabled", None), entry("both", None))
        act(system, "both", "pause", note="by hand")
        lines = system.client.get(f"{API}/tasks/export?complete=1").text.splitlines()
    with make_system() as system:
        system.post("/tasks/import", items=[json.loads(line) for line in lines])
        assert stop_of(system, "disabled") == ("paused", note, "app")
        assert stop_of(system, "both") == ("paused", "by hand", "app")

        sync(system.client, entry("disabled"), entry("both"))

        assert stop_of(system, "disabled") == ("active", None, None)
        assert stop_of(system, "both") == ("paused", "by hand", None)


@pytest.mark.parametrize("is_recurring", [False, True])
def test_the_run_of_a_removed_entry_is_executed_and_retried_before_its_task_is_deleted(system, is_recurring):
    schedule = {"type": "interval", "every": 2} if is_recurring else once(system)
    retry = {"max_attempts": 2, "backoff": 1}
    system.worker.is_silent = True
    sync(system.client, entry("job", schedule, target="debug.fail", args=[1], retry=retry))
    task = read(system, "job")
    system.run_until(lambda: system.runs(task))

    assert sync(system.client, removed=["job"])["entries"] == []
    system.worker.is_silent = False

    assert [run["result"] for run in system.ended(task)] == ["attempt 2 succeeds"]
    sync(system.client)
    assert names(system) == []


def test_an_entry_can_take_the_name_of_a_removed_one_whose_run_is_open(system):
    sync(system.client, entry("1", name="report"), entry("2", name="draft"))
    draft = read(system, "draft")
    act(system, "report", "run")
    sync(system.client, removed=["1"])

    assert sync(system.client, entry("2", name="report"))["problems"] == {}

    assert read(system, "report")["id"] == draft["id"]


@pytest.mark.parametrize("max_runs", [None, 1])
@pytest.mark.parametrize("seconds", [-60, 0, 5], ids=["earlier", "same", "later"])
def test_a_one_time_entry_runs_again_as_the_same_task(system, seconds, max_runs):
    again = entry("payout", once(system, seconds), max_runs=max_runs)
    sync(system.client, entry("payout", once(system), max_runs=max_runs))
    task = read(system, "payout")
    system.ended(task)
    sync(system.client, entry("payout", None))

    assert sync(system.client, again)["problems"] == {}

    for _ in range(4):
        system.run_for(2, step=2)
        sync(system.client, again)
    assert [run["state"] for run in system.runs(task)] == ["succeeded"] * 2


def test_a_waiting_call_keeps_its_arguments_if_its_row_is_used_again(system):
    system.worker.is_silent = True
    sync(system.client, entry("mail", once(system), args=["first"]))
    task = read(system, "mail")
    system.run_until(lambda: system.runs(task))
    second = entry("mail", once(system, 1), args=["second"])
    version = sync(system.client, second)["version"]
    system.worker.is_silent = False
    system.ended(task)

    [news] = sync(system.client, version=version)["entries"]
    assert news["is_edited"]
    sync(system.client, second)

    system.run_for(4)
    assert [run["result"]["args"] for run in system.runs(task)] == [["first"], ["second"]]


def test_an_expired_entry_continues_as_the_same_task(system):
    often = {"type": "interval", "every": 2}
    sync(system.client, entry("poll", often, ends_at=once(system, 3)["at"]))
    task = read(system, "poll")
    system.run_until(lambda: read(system, "poll")["state"] == "completed")
    count = len(system.runs(task))

    sync(system.client, entry("poll", often))

    system.run_for(4)
    assert len(system.runs(task)) > count


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_task_outlasts_a_prune_a_deletion_and_a_rollback_with_its_pause(system):
    task = system.create(shard=1, name="report", schedule=HOURLY)
    act(system, "report", "pause", note="by hand")
    sync(system.client, entry("report"))

    other = {"name": "other", "target": "debug.echo", "schedule": HOURLY}
    pruned = system.post("/tasks/import", owner="shop-beat", prune=True, items=[other])
    assert (pruned["deleted"], list(pruned["warnings"])) == ([], ["report"])
    system.call("DELETE", f"/tasks/{task['id']}")
    sync(system.client, entry("report"))
    sync(system.client, removed=["report"])
    assert names(system) == ["other"]
    sync(system.client, entry("new key", name="report"))

    assert read(system, "report")["id"] == task["id"]
    assert stop_of(system, "report") == ("paused", "by hand", None)


def test_a_renamed_disabled_entry_does_not_lose_its_task_to_a_new_one(system):
    sync(system.client, entry("1", name="report"))
    task = read(system, "report")

    sync(system.client, entry("1", None, name="old"), entry("2", name="report"))

    assert read(system, "old")["id"] == task["id"] != read(system, "report")["id"]


@pytest.mark.parametrize(
    ("fields", "is_rejected"),
    [
        ({"name": "month-end report", "schedule": MONTHLY, "labels": {"owner": "pay"}}, False),
        ({"name": "misreport", "schedule": {"type": "manual"}}, False),
        ({"name": "report", "schedule": HOURLY, "labels": {"owner": "pay"}}, True),
        ({"name": "shop: report", "schedule": HOURLY, "labels": {"owner": "shop-beat"}}, True),
        ({"name": "report", "schedule": MONTHLY, **IMPORTED}, True),
        ({"name": "report", "schedule": HOURLY, "args": [1], **IMPORTED}, True),
        ({"name": "shop: report", "schedule": MONTHLY}, True),
        ({"name": "shopreport", "schedule": MONTHLY, "overlap": "allow", "labels": {"owner": "shop"}}, True),
    ],
)
def test_an_entry_changes_no_foreign_task_and_doubles_no_import(system, fields, is_rejected):
    foreign = system.create(**fields)

    problems = sync(system.client, entry("report"))["problems"]

    assert system.get(f"/tasks/{foreign['id']}")["version"] == foreign["version"]
    assert (repr(fields["name"]) in problems.get("report", "")) == is_rejected
    assert len(names(system)) == (1 if is_rejected else 2)


def test_entries_take_over_their_import_with_an_owner_and_repeat_no_call(system):
    schedule = once(system)
    report = system.create(name="report", schedule=HOURLY, **IMPORTED)
    system.ended(system.create(name="payout", schedule=schedule, **IMPORTED))

    problems = sync(system.client, entry("report"), entry("payout", schedule))["problems"]

    system.run_for(2)
    assert (len(system.runs_of_target("debug.echo")), problems) == (1, {})
    assert system.get(f"/tasks/{report['id']}")["labels"] == {"owner": "shop-beat"}


def test_a_disabled_entry_names_an_import_that_keeps_running(system):
    system.create(name="report", schedule=HOURLY, **IMPORTED)

    assert "has the owner shop" in sync(system.client, entry("report", None))["problems"]["report"]


def test_two_entries_with_one_name_hold_up_no_other(system):
    for _ in range(2):
        response = sync(system.client, entry("1", name="twin"), entry("2", name="twin"), entry("fine"))
        assert list(response["problems"]) == ["2"]
    assert names(system) == ["fine", "twin"]


def test_a_calendar_stays_if_a_crontab_becomes_a_rule(system):
    sync(system.client, entry("report", MONTHLY))
    system.call("PUT", "/calendars/office", json={"weekend": ["SUN"]})
    system.patch("/tasks/by-name/report", schedule=MONTHLY | {"calendar": "office", "on_closed": "next"})

    rule = {"type": "rrule", "rule": "FREQ=DAILY", "starts": "2020-01-01T07:00:00Z"}
    assert sync(system.client, entry("report", rule))["problems"] == {}

    schedule = read(system, "report")["schedule"]
    assert (schedule["type"], schedule["calendar"], schedule["on_closed"]) == ("rrule", "office", "next")


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_source_moves_to_a_restricted_key_that_sees_all_its_tasks(app, system):
    team = {"team": "pay"}
    system.create(shard=0, name="first", schedule=HOURLY, labels=team)
    system.create(shard=1, name="second", schedule=HOURLY)
    sync(system.client, entry("first"), entry("second"))
    restricted = signed_in(app, system.post("/keys", name="pay", role="editor", labels=team)["key"])
    assert restricted.post(f"{API}{SOURCE}/lease", json={"process": "beat"}).status_code == 403

    system.patch("/tasks/by-name/second", labels=team)

    assert len(sync(restricted)["entries"]) == 2


def test_a_run_that_the_app_finds_due_is_no_change_by_a_person(system):
    sync(system.client, entry("index", {"type": "manual"}))

    sync(system.client, due={"index": once(system)["at"]})

    assert [run["state"] for run in system.ended(read(system, "index"))] == ["succeeded"]
    assert [each["action"] for each in system.get("/audit")["items"]] == ["create"]
