"""Apply or import the same tasks a second time."""

import json
import random
from datetime import timedelta

import pytest
from sqlalchemy import event, text

from app import db
from app.models import Target, Task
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


@pytest.mark.parametrize("prefix", [(), ("--prefix", "web1: ")])
def test_a_crontab_import_reads_no_unrelated_tasks(punctual, ask, shell, tmp_path, caplog, prefix):
    def import_(name, text, *options):
        (file := tmp_path / name).write_text(text)
        return ask("import", str(file), "--from", "crontab", *options)

    def note(task, _context):
        loaded.add(task.name)

    lines = "0 3 * * * backup --password hunter2hunter2\n0 4 * * * clean\n"
    import_("reports", "0 4 * * * report\n")
    import_("crontab", lines.replace("0 3", "0 5"), "--prefix", "web2: ", "--queue", "web2")
    punctual("tasks", "create", "--name", "space", "--every", "1h", "--", "df")
    own, loaded = import_("crontab", lines, *prefix)["created"], set()
    caplog.set_level("INFO", "httpx")
    event.listen(Task, "load", note)
    try:
        assert import_("crontab", lines, *prefix)["unchanged"] == own
    finally:
        event.remove(Task, "load", note)
    assert loaded == set(own)
    requests = [record.getMessage() for record in caplog.records if record.name == "httpx"]
    assert requests
    assert not [request for request in requests if "backup" in request or "hunter2" in request]


@pytest.mark.parametrize("filters", [{}, {"target": "debug.echo"}])
def test_a_search_finds_the_visible_tasks_by_the_starts_of_their_names(register, make_caller, monkeypatch, filters):
    monkeypatch.setattr("web.schemas.common.MAX_LIMIT", 2)
    for name in ("a%", "a% 2", "ab", "A%", "xa%", "büro (1)", "bü"):
        register(name=name, labels={"team": "a"})
    register(name="a% hidden")
    caller, body = make_caller("viewer", labels={"team": "a"}), {"name_starts": ["a%", "büro ("]} | filters
    first = caller.post("/tasks/search", body).json
    second = caller.post("/tasks/search", body | {"after": first["next"]}).json
    assert sorted(task["name"] for task in first["items"] + second["items"]) == ["a%", "a% 2", "büro (1)"]


def test_a_task_with_another_description_keeps_its_numbered_name(ask, shell):
    words = ("import", "-", "--from", "crontab")
    _, second = ask(*words, stdin="# sync\n@daily a\n# sync\n@daily b\n")["created"]
    ask("tasks", "change", second, "--description", "See the runbook.")
    assert [task["name"] for task in ask(*words, stdin="# sync\n@daily b\n")["updated"]] == [second]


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
    other = task.replace('"name": "a"', '"name": "b"')
    assert warning.replace("warning: ", "warning: b: ") in punctual("import", "-", stdin=other).stderr
