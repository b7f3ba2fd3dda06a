"""Apply or import the same tasks a second time."""

import json
import random
from datetime import timedelta

import pytest
from sqlalchemy import text

from app import db
from app.models import Target
from app.runs import retention


def complete_all():
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'completed', next_run_at = NULL"))


@pytest.mark.parametrize("schedule", ["{type: once, in: 5m}", "{type: once, at: 2020-01-05T09:00:00Z}", "{type: now}"])
def test_an_unchanged_file_never_repeats_a_one_time_task(ask, client, tmp_path, schedule):
    (file := tmp_path / "a.yaml").write_text(f"name: a\ntarget: debug.echo\nschedule: {schedule}")
    words = ("apply", str(file), "--owner", "shop")
    assert ask(*words)["created"] == ask(*words)["unchanged"] == ["a"]
    complete_all()
    with db.transaction() as session:
        retention.delete_completed_tasks(session, db.now(session) + timedelta(days=40))
    assert ask(*words)["unchanged"] == ["a"]
    assert [task["state"] for task in client.get("/api/v1/tasks").json["items"]] == ["completed"]


def test_an_import_repeats_a_completed_task_only_if_it_differs(ask):
    task = {"name": "a", "target": "debug.echo", "schedule": {"type": "once", "in": 60}}
    ask("import", "-", stdin=json.dumps(task))
    complete_all()
    assert ask("import", "-", stdin=json.dumps(task))["unchanged"] == ["a"]
    ask("import", "-", stdin=json.dumps(task | {"args": [2]}))
    assert ask("tasks", "show", "a")["state"] == "active"


@pytest.fixture
def shell(database):
    with db.transaction() as session:
        session.merge(
            Target(name="shell.run", queue="default", signature="()", documentation="", last_seen_at=db.now(session))
        )


def test_tasks_of_removed_crontab_lines_are_named(punctual, shell):
    words = ("import", "-", "--from", "crontab", "--prefix")
    for prefix in ("web1: ", "web2: "):
        assert "has no line" not in punctual(*words, prefix, stdin="@daily a\n@daily b\n").stderr
    notes = punctual(*words, "web1: ", stdin="@daily a\n").stderr
    assert notes.count("has no line") == 1
    assert "'web1: b (@daily)' has no line" in notes


def test_random_tasks_survive_export_and_import(punctual, ask, register):
    rng = random.Random(1)
    schedules = [
        {"type": "cron", "expression": "0 9 * * MON", "timezone": "Asia/Tokyo"},
        {"type": "interval", "every": 90.5},
        {"type": "once", "in": 86_400},
        {"type": "rrule", "rule": "FREQ=DAILY", "starts": "2030-01-01T09:00:00Z"},
    ]
    for number in range(30):
        word = "".join(rng.choices('aé😀"\\\r\n\x7f\x85\u2028\u202e\ufeff', k=8))
        args = [word, {word: rng.choice([None, True, rng.random(), rng.getrandbits(60)])}]
        register(name=f"t{number}", args=args, schedule=rng.choice(schedules), priority=rng.randrange(10))
    exported = punctual("export").stdout
    assert len(ask("import", "-", stdin=exported.encode("utf-8-sig"))["unchanged"]) == 30
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'deleted', next_run_at = NULL"))
    assert len(ask("import", "-", stdin=exported)["created"]) == 30
    assert sorted(punctual("export").stdout.split("\n")) == sorted(exported.split("\n"))


def test_warnings_of_the_server_are_shown(punctual, shell):
    kwargs = {"argv": ["echo", "{{ scheduled_for }}"]}
    task = json.dumps({"name": "a", "target": "shell.run", "kwargs": kwargs, "schedule": {"type": "now"}})
    warning = punctual("tasks", "create", "--file", "-", stdin=task).stderr
    assert "{{ scheduled_for }}" in warning
    assert warning.replace("warning: ", "warning: a: ") in punctual("import", "-", stdin=task).stderr
