"""Followers, timed pauses and skips in the command line, the client, files and the decorator."""

import json
from datetime import datetime, timedelta

import pytest
from celery import Celery
from sqlalchemy import update
from support.api_calls import GOOD
from support.browsing import KEY
from support.chains import after

import punctual as package
from app import clock, db
from app.models import Task
from app.tasks.actions import bulk
from punctual import declarations
from punctual.cli.importers import upload

YAML = """
- name: load
  target: debug.echo
  schedule: {type: after, task: extract, on: ended}
  notify: {after_failures: 3, remind_after: 12h}
- name: extract
  target: debug.echo
  schedule: {type: cron, expression: "0 2 * * *"}
"""


def test_a_file_names_a_follower_before_its_predecessor(ask, punctual, tmp_path):
    (tmp_path / "tasks.yaml").write_text(YAML)
    assert ask("apply", str(tmp_path), "--owner", "etl")["created"] == ["load", "extract"]
    assert ask("apply", str(tmp_path), "--owner", "etl")["unchanged"] == ["load", "extract"]
    load = ask("tasks", "show", "load")
    assert (load["schedule"], load["notify"]["after_failures"]) == (after("extract", "ended"), 3)
    assert load["notify"]["remind_after"] == 12 * 3600
    assert "after extract ended" in punctual("tasks", "list").output


def test_an_import_in_several_batches_keeps_each_chain_together(ask, tmp_path, monkeypatch):
    monkeypatch.setattr(upload, "MAX_ITEMS", 2)
    tasks = [
        GOOD | {"name": "load", "schedule": after("extract")},
        GOOD | {"name": "other"},
        GOOD | {"name": "extract"},
    ]
    (tmp_path / "tasks.jsonl").write_text("\n".join(map(json.dumps, tasks)))
    assert ask("import", str(tmp_path / "tasks.jsonl"))["created"] == ["load", "extract", "other"]


def test_options_create_a_follower_skip_a_slot_and_pause_for_a_time(ask, punctual, register):
    extract = register(name="extract")
    load = ask("tasks", "create", "--target", "debug.echo", "--after", "extract", "--on", "failed")
    assert load["schedule"] == after("extract", "failed")
    assert "--on requires --after" in punctual("tasks", "change", "extract", "--on", "ended", code=2).output
    [slot] = [each["slot"] for each in ask("tasks", "skip", "extract")["skips"]]
    assert slot == extract["next_run_at"]
    assert f"{slot} (skipped)" in punctual("tasks", "list").output
    assert ask("tasks", "unskip", "extract", "--slot", slot)["skips"] == []
    assert ask("tasks", "pause", "--target", "debug.echo", "--until", "2h", "--yes") == {"tasks": 2}
    assert punctual("tasks", "list").output.count("paused until") == 2


def test_the_client_takes_times_as_datetimes(url, task):
    until = clock.now().replace(microsecond=0) + timedelta(days=1)
    with package.Client(url, KEY) as client:
        assert len(client.skip_slot(task["name"], datetime.fromisoformat(task["next_run_at"]))["skips"]) == 1
        assert client.unskip_slot(task["name"])["skips"] == []
        assert client.pause_tasks(target="debug.echo", until=until)["tasks"] == 1
        assert datetime.fromisoformat(client.pause_task(task["name"], until=until)["resumes_at"]) == until


def test_the_decorator_follows_the_task_that_a_function_declares(monkeypatch):
    monkeypatch.setattr(declarations, "declared", [])

    def nothing():
        pass

    app = Celery(set_as_current=False)
    extract, load = (app.task(name=name, shared=False)(nothing) for name in ("etl.extract", "etl.load"))
    package.schedule(package.after(extract))(load)
    package.schedule("0 2 * * *", name="nightly")(extract)
    assert declarations.declared[0].task()["schedule"] == after("nightly")
    package.schedule(60, name="often")(extract)
    with pytest.raises(ValueError, match="several schedules"):
        declarations.declared[0].task()


def test_a_deleted_chain_is_restored_whole_in_any_order(ask, client, register):
    tasks = [register(name="step0", schedule={"type": "cron", "expression": "@daily"})]
    tasks += [register(name=f"step{number}", schedule=after(f"step{number - 1}")) for number in range(1, 6)]
    assert client.post("/api/v1/tasks/bulk/delete", json={"q": "step"}).json["tasks"] == 6
    restored = ask("tasks", "restore", tasks[5]["id"], "step2", tasks[4]["id"], "step3", "step1", "step0")
    assert [task["name"] for task in restored] == [task["name"] for task in tasks]


@pytest.mark.parametrize(("words", "skipped"), [((), 0), (("--from", "now"), 1)])
def test_resuming_follows_the_choice_of_the_maintenance(ask, client, register, words, skipped):
    task = register(schedule={"type": "interval", "every": 3600})
    with db.transaction() as session:
        bulk.pause(session, db.now(session), {"state": "active"}, "upgrade", since="last")
        session.execute(update(Task).values(next_run_at=Task.next_run_at - timedelta(hours=3)))
    assert ask("tasks", "resume", "--note", "upgrade", "--yes", *words) == {"tasks": 1}
    assert len(client.get("/api/v1/runs", query_string={"task_id": task["id"]}).json["items"]) == skipped
