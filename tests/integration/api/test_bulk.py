"""Bulk operations on tasks, import, export, and statistics."""

import json
from datetime import timedelta
from uuid import UUID

import pytest
from support.firing import compute_rollups

from app import clock, db, queries
from app.enums import RunState, Trigger
from app.models import Run, Task
from app.runs import transitions
from app.tasks.actions import bulk

TASKS = "/api/v1/tasks"
HOURLY = {"type": "interval", "every": 3600, "anchor": "2026-01-01T00:00:00.000Z"}
BODY = {"target": "debug.echo", "schedule": HOURLY}
BILLING = {"labels": {"team": "billing"}}


def states(client, **filters):
    return {task["name"]: task["state"] for task in client.get(TASKS, query_string=filters).json["items"]}


def call_bulk_action(client, action, **body):
    answer = client.post(f"{TASKS}/bulk/{action}", json=body)
    assert answer.status_code == 200, answer.json
    return answer.json


@pytest.fixture
def create_four(register):
    for name, team in [("a", "billing"), ("b", "billing"), ("c", "sales"), ("d", "sales")]:
        register(name=name, labels={"team": team})


def test_tasks_can_be_paused_resumed_and_deleted_by_filter(client, create_four):
    assert call_bulk_action(client, "pause", label="team:billing", note="why") == {"tasks": 2, "more": False}
    assert states(client) == {"a": "paused", "b": "paused", "c": "active", "d": "active"}
    assert {task["note"] for task in client.get(f"{TASKS}?state=paused").json["items"]} == {"why"}
    assert call_bulk_action(client, "pause", label="team:billing")["tasks"] == 0
    assert call_bulk_action(client, "resume", label="team:billing", q="a")["tasks"] == 1
    assert states(client)["a"] == "active"
    assert call_bulk_action(client, "delete", state="paused")["tasks"] == 1
    assert states(client) == {"a": "active", "c": "active", "d": "active"}
    assert call_bulk_action(client, "delete", target="debug.echo")["tasks"] == 3
    assert states(client) == {}


def test_after_maintenance_only_the_tasks_with_its_note_are_resumed(client, create_four):
    call_bulk_action(client, "pause", q="a", note="the printer is broken")
    call_bulk_action(client, "pause", q="b")
    assert call_bulk_action(client, "pause", state="active", note="upgrade")["tasks"] == 2
    assert states(client, note="upgrade") == {"c": "paused", "d": "paused"}
    assert call_bulk_action(client, "resume", note="upgrade")["tasks"] == 2
    assert states(client) == {"a": "paused", "b": "paused", "c": "active", "d": "active"}
    assert states(client, note="the printer is broken") == {"a": "paused"}
    assert call_bulk_action(client, "resume", note="the printer")["tasks"] == 0


@pytest.mark.parametrize("action", ["pause", "resume", "delete"])
def test_a_bulk_operation_without_a_filter_is_rejected(client, create_four, action):
    for empty in ({}, {"q": ""}, {"target": "", "q": ""}):
        assert client.post(f"{TASKS}/bulk/{action}", json=empty).status_code == 422
    assert client.post(f"{TASKS}/bulk/{action}").status_code == 400
    assert set(states(client).values()) == {"active"}


def test_a_bulk_operation_reports_that_more_tasks_match(client, create_four, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 3)
    assert call_bulk_action(client, "delete", target="debug.echo") == {"tasks": 3, "more": True}
    assert call_bulk_action(client, "delete", target="debug.echo") == {"tasks": 1, "more": False}


def test_waiting_runs_of_deleted_tasks_are_cancelled(client, create_four):
    runs_made = [client.post(f"{TASKS}/{task['id']}/run").json for task in client.get(TASKS).json["items"]]
    call_bulk_action(client, "delete", label="team:sales")
    ended = [client.get(f"/api/v1/runs/{run['id']}").json["state"] for run in runs_made]
    assert sorted(ended) == ["cancelled", "cancelled", "pending", "pending"]


def import_items(client, items, *, dry_run=False):
    return client.post(f"{TASKS}/import", json={"items": items}, query_string={"dry_run": int(dry_run)})


def exported(client, **filters):
    answer = client.get(f"{TASKS}/export", query_string=filters)
    assert answer.content_type == "application/x-ndjson"
    return [json.loads(line) for line in answer.text.splitlines()]


def test_importing_an_export_changes_nothing_here_and_recreates_the_tasks_elsewhere(client, register):
    register(name="plain")
    register(
        name="rich",
        labels={"k": "v"},
        kwargs={"text": "né"},
        schedule={"type": "rrule", "rule": "FREQ=DAILY", "starts": "2026-01-01T00:00:00Z", "timezone": "UTC"},
        retry={"max_attempts": 3},
        starts_at="2027-01-01T00:00:00Z",
        queue="reports",
        pause_after_failures=3,
        notify={"on": ["late"], "after_failures": 2},
    )
    lines = exported(client)
    assert [line["name"] for line in lines] == ["plain", "rich"]
    assert (
        import_items(client, lines).json.items()
        >= {
            "created": [],
            "updated": [],
            "unchanged": ["plain", "rich"],
            "deleted": [],
        }.items()
    )
    call_bulk_action(client, "delete", target="debug.echo")
    assert (
        import_items(client, lines).json.items()
        >= {
            "created": ["plain", "rich"],
            "updated": [],
            "unchanged": [],
            "deleted": [],
        }.items()
    )
    assert exported(client) == lines
    assert exported(client, q="rich") == lines[1:]


def test_an_export_with_many_pages_is_complete(client, register, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    for n in range(5):
        register(name=f"one-{n}")
    assert [line["name"] for line in exported(client)] == [f"one-{n}" for n in range(5)]


def test_an_import_creates_changes_and_skips_tasks_and_a_dry_run_only_reports_this(client, register):
    register(name="left", schedule=HOURLY)
    changing = register(name="changed", schedule=HOURLY)
    client.post(f"{TASKS}/{changing['id']}/pause")
    items = [BODY | {"name": "left"}, BODY | {"name": "changed", "priority": 9, "retry": {"max_attempts": 2}}]
    items += [BODY | {"name": "added"}]
    result = import_items(client, items, dry_run=True)
    assert result.json["created"] == ["added"]
    assert result.json["unchanged"] == ["left"]
    [changed] = result.json["updated"]
    assert changed["name"] == "changed"
    assert changed["fields"]["priority"] == {"before": 5, "after": 9}
    assert changed["fields"]["retry"]["after"]["max_attempts"] == 2
    assert set(changed["fields"]) == {"priority", "retry"}
    assert set(states(client)) == {"left", "changed"}
    assert client.get(f"{TASKS}/{changing['id']}").json["version"] == 2
    assert import_items(client, items).json == result.json
    assert states(client) == {"left": "active", "changed": "paused", "added": "active"}
    assert (
        import_items(client, items).json.items()
        >= {
            "created": [],
            "updated": [],
            "unchanged": ["left", "changed", "added"],
            "deleted": [],
        }.items()
    )


@pytest.mark.parametrize(
    "schedule",
    [
        {"type": "interval", "every": 60},
        {"type": "rrule", "rule": "FREQ=DAILY", "timezone": "UTC", "starts": "2026-01-01T00:00:00Z"},
        {"type": "now"},
        {"type": "cron", "expression": "@daily"},
    ],
    ids=lambda schedule: schedule["type"],
)
def test_an_import_keeps_the_anchor_if_it_does_not_contain_one(client, schedule):
    item = BODY | {"name": "x", "schedule": schedule}
    assert import_items(client, [item]).json["created"] == ["x"]
    assert import_items(client, [item]).json["unchanged"] == ["x"]


def test_an_import_without_a_time_zone_uses_utc(client):
    paris = {"type": "cron", "expression": "@daily", "timezone": "Europe/Paris"}
    import_items(client, [BODY | {"name": "x", "schedule": paris}])
    daily = [BODY | {"name": "x", "schedule": {"type": "cron", "expression": "@daily"}}]
    assert len(import_items(client, daily).json["updated"]) == 1
    assert import_items(client, daily).json["unchanged"] == ["x"]


def test_importing_a_one_time_task_in_some_seconds_moves_it(client):
    item = BODY | {"name": "x", "schedule": {"type": "once", "in": 600}}
    assert import_items(client, [item]).json["created"] == ["x"]
    assert [each["name"] for each in import_items(client, [item]).json["updated"]] == ["x"]


def test_an_import_with_an_invalid_task_changes_nothing_and_names_its_index(client, register):
    register(name="there")
    wrong = [
        ([BODY | {"name": "a"}, BODY], {"1": ["name"]}),
        ([BODY | {"name": "a"}, BODY | {"name": "a"}], {"1": ["name"]}),
        ([BODY | {"name": "there"}, BODY | {"name": "b", "target": "no.such"}], {"1": ["target"]}),
        ([BODY | {"name": "b"}, BODY | {"name": "there", "target": "no.such"}], {"1": ["target"]}),
        (
            [BODY | {"name": "b"}, BODY | {"name": "c", "schedule": {"type": "cron", "expression": "x"}}],
            {"1": ["schedule"]},
        ),
    ]
    for items, expected in wrong:
        answer = import_items(client, items)
        assert answer.status_code == 422, answer.json
        assert {index: [*problems] for index, problems in answer.json["errors"]["items"].items()} == expected
    assert states(client) == {"there": "active"}


def record(task, seconds, state=RunState.SUCCEEDED, minute=5, **stamps):
    """Record a run of a past slot that started late by this number of seconds."""
    with db.transaction() as session:
        now = db.now(session)
        slot = now.replace(second=0, microsecond=0) - timedelta(minutes=minute)
        while session.query(Run).filter_by(task_id=UUID(task["id"]), scheduled_for=slot).count():
            slot += timedelta(seconds=1)
        row = queries.task(session, UUID(task["id"]))
        new = transitions.NewRun(
            id=transitions.make_run_id(row.id, slot), task=row, slot=slot, trigger=Trigger.SCHEDULE
        )
        transitions.record(session, now, [new])
        times = {"fired_at": 0, "published_at": 0} | stamps | {"started_at": seconds}
        values = {name: slot + timedelta(seconds=offset) for name, offset in times.items()}
        session.query(Run).filter_by(id=new.id).update(values | {"state": state, "finished_at": now})
        return slot


def test_statistics_count_results_and_the_stages_that_delayed_runs(client, register):
    task, other = register(name="one"), register(name="two")
    for seconds in (0.01, 0.02, 0.03):
        record(task, seconds)
    record(task, 40, fired_at=30, published_at=31)
    record(task, 50, fired_at=1, published_at=2)
    record(other, 12, RunState.FAILED, fired_at=1, published_at=11)
    limited = record(other, 52, fired_at=1, published_at=32)
    with db.transaction() as session:
        run = session.query(Run).filter_by(task_id=UUID(other["id"]), scheduled_for=limited)
        run.update({"limited_for": timedelta(seconds=30)})
    compute_rollups()
    all_stats, task_stats = (
        client.get("/api/v1/stats", query_string=filters).json for filters in ({}, {"task_id": task["id"]})
    )
    assert all_stats["runs"] == {"succeeded": 6, "failed": 1, "cancelled": 0, "skipped": 0, "waiting": 0}
    assert task_stats["runs"]["succeeded"] == 5
    assert task_stats["runs"]["failed"] == 0
    assert (all_stats["on_time_ratio"], task_stats["on_time_ratio"]) == (3 / 7, 0.6)
    assert all_stats["lateness"]["max_ms"] == task_stats["lateness"]["max_ms"] == 50_000
    assert task_stats["lateness"]["p50_ms"] == 30
    assert (all_stats["late"]["runs"], task_stats["late"]["runs"]) == (4, 2)
    assert {name: stage["runs"] for name, stage in all_stats["late"]["stages"].items()} == {
        "fired": 1,
        "limited": 1,
        "published": 1,
        "started": 1,
    }
    assert task_stats["late"]["stages"]["started"]["max_ms"] == 48_000
    assert task_stats["late"]["stages"]["published"]["runs"] == 0


def test_statistics_without_runs_are_empty(client, task):
    assert client.get("/api/v1/stats?since=2020-01-01T00:00:00Z").json["errors"]["since"]
    for days in (0, 1, 89):
        since = (clock.now() - timedelta(days=days)).isoformat()
        stats = client.get("/api/v1/stats", query_string={"since": since}).json
        assert set(stats["runs"].values()) == {0}
        assert stats["on_time_ratio"] is None
        assert stats["lateness"] == {"p50_ms": None, "p99_ms": None, "max_ms": None}
        assert stats["late"]["stages"]["fired"] == {"runs": 0, "p50_ms": None, "max_ms": None}
    assert client.get("/api/v1/stats?task_id=nonsense").status_code == 422
    assert client.get(f"/api/v1/stats?task_id={UUID(int=0)}").status_code == 404


def test_statistics_read_no_runs_if_none_was_late(client, task, statements):
    record(task, 0.01)
    compute_rollups()
    with statements() as executed:
        assert client.get("/api/v1/stats").json["late"]["runs"] == 0
    assert not [statement for statement in executed if "FROM runs" in statement]


def test_tasks_without_further_slots_can_be_imported(client, register):
    register(name="going")
    register(name="over", schedule={"type": "once", "at": "2026-01-01T00:00:00Z"})
    with db.transaction() as session:
        session.query(Task).filter_by(name="over").update({"state": "completed", "next_run_at": None})
    assert [line["name"] for line in exported(client)] == ["going"]
    all_tasks = exported(client) + exported(client, state="completed")
    assert [line["name"] for line in all_tasks] == ["going", "over"]
    assert (
        import_items(client, all_tasks).json.items()
        >= {
            "created": [],
            "updated": [],
            "unchanged": ["going", "over"],
            "deleted": [],
        }.items()
    )


def test_a_resume_with_many_missed_slots_stops_at_its_time_limit_and_reports_more(client, create_four, monkeypatch):
    call_bulk_action(client, "pause", target="debug.echo")
    monkeypatch.setattr(bulk, "RESUME_STEP", 1)
    monkeypatch.setattr(bulk, "TIME_LIMIT", 0.0)
    assert call_bulk_action(client, "resume", target="debug.echo") == {"tasks": 0, "more": True}
    monkeypatch.setattr(bulk, "TIME_LIMIT", 60.0)
    assert call_bulk_action(client, "resume", target="debug.echo") == {"tasks": 4, "more": False}


def test_an_import_notices_a_change_from_1_to_true(client):
    import_items(client, [BODY | {"name": "x", "kwargs": {"n": 1}}])
    assert import_items(client, [BODY | {"name": "x", "kwargs": {"n": True}}]).json["updated"]
    assert exported(client)[0]["kwargs"]["n"] is True
