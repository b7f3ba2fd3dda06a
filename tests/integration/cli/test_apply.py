"""Schedules that are declared in code or YAML files."""

import sys
import threading
from datetime import timedelta

import pytest
from sqlalchemy import update
from support.stores import ROOT

from app import db
from app.models import Target
from punctual import declarations

YAML = """
- name: a
  target: debug.echo
  schedule: {type: interval, every: 60}
---
name: b
target: debug.echo
schedule: {type: cron, expression: "0 9 * * *"}
"""
TASKS = "/api/v1/tasks"


@pytest.fixture
def project(monkeypatch, database):
    """Import the example module of the documentation, whose targets a worker offers."""
    monkeypatch.chdir(ROOT / "tests/strangers")
    monkeypatch.setattr(declarations, "declared", [])
    with db.transaction() as session:
        for name in ("billing.invoices", "billing.sync"):
            session.add(
                Target(name=name, queue="default", signature="()", documentation="", last_seen_at=db.now(session))
            )
    yield "schedules"
    sys.modules.pop("schedules", None)


def states(client):
    return {task["name"]: task["state"] for task in client.get(TASKS).json["items"]}


def test_schedules_in_code_are_created_once_and_stay_paused(ask, client, project):
    names = ["billing.invoices", "billing.sync of Italy", "billing.sync of Spain"]
    assert sorted(ask("apply", project, "--owner", "billing")["created"]) == names
    task = client.get(f"{TASKS}/by-name/billing.invoices").json
    assert task["schedule"] == {"type": "cron", "expression": "0 7 * * MON-FRI", "timezone": "Europe/Madrid"}
    assert task["labels"] == {"team": "billing", "owner": "billing"}
    client.post(f"{TASKS}/{task['id']}/pause", json={"note": "holidays"})
    second_result = ask("apply", project, "--owner", "billing", "--prune")
    assert (sorted(second_result["unchanged"]), second_result["created"], second_result["deleted"]) == (names, [], [])
    assert states(client)["billing.invoices"] == "paused"


def test_a_python_file_is_imported_and_missing_workers_are_reported(punctual, client, tmp_path, monkeypatch):
    monkeypatch.setattr(declarations, "declared", [])
    file = tmp_path / "tasks.py"
    target = "SimpleNamespace(name='debug.echo')"
    file.write_text(f"import punctual\nfrom types import SimpleNamespace\npunctual.schedule(60, name='a')({target})\n")
    with db.transaction() as session:
        session.execute(update(Target).values(last_seen_at=db.now(session) - timedelta(minutes=2)))
    applied = punctual("apply", str(file), "--owner", "billing")
    assert "no worker offers 'debug.echo'" in applied.stderr
    assert states(client) == {"a": "active"}


CODE = """
import punctual
from celery import Celery

app = Celery("shop", set_as_current=False)

@punctual.schedule(60)
@app.task
def bake():
    pass
"""


@pytest.mark.parametrize(
    ("file", "source", "target"),
    [
        ("bakery_one.py", "bakery_one.py", "bakery_one.bake"),
        ("bakery_two/__init__.py", "bakery_two", "bakery_two.bake"),
        ("bakery_three/__init__.py", "./bakery_three/", "bakery_three.bake"),
        ("bakery_four/tasks.py", "bakery_four/tasks.py", "bakery_four.tasks.bake"),
        ("src/bakery_five/tasks.py", "src/bakery_five/tasks.py", "bakery_five.tasks.bake"),
    ],
)
def test_tasks_have_the_names_that_a_worker_gives_them(scripted, tmp_path, monkeypatch, file, source, target):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(declarations, "declared", [])
    path = tmp_path / file
    path.parent.mkdir(parents=True, exist_ok=True)
    (path.parent / "__init__.py").touch()
    (path.parent / "tasks.yaml").write_text(YAML)
    path.write_text(CODE)
    imported = {"created": [target], "updated": [], "unchanged": [], "deleted": []}
    empty = {"items": [], "next": None}
    answers = {"GET /tasks": empty, "POST /tasks/import": imported, "GET /targets": empty}
    result = scripted(answers, "apply", source, "--owner", "billing")
    assert [task["target"] for task in result.script.requests[1]["body"]["items"]] == [target]


def test_the_decorator_below_the_one_of_celery_raises_an_error():
    with pytest.raises(TypeError, match="above the Celery decorator"):
        declarations.schedule(60)(lambda: None)


def test_prune_deletes_only_tasks_of_this_owner_that_are_no_longer_declared(ask, punctual, client, register, tmp_path):
    register(name="by hand")
    register(name="of sales", labels={"owner": "sales"})
    file = tmp_path / "tasks" / "all.yaml"
    file.parent.mkdir()
    file.write_text(YAML)
    ask("apply", str(file.parent), "--owner", "billing")
    file.write_text(YAML.partition("---")[0])
    assert ask("apply", str(file), "--owner", "billing")["deleted"] == []
    assert ask("apply", str(file), "--owner", "billing", "--prune")["deleted"] == ["b"]
    assert set(states(client)) == {"by hand", "of sales", "a"}
    file.write_text("")
    refused = punctual("apply", str(file), "--owner", "billing", "--prune", code=1)
    assert "declares no tasks. Nothing was changed." in refused.stderr
    module = tmp_path / "empty.py"
    module.write_text("")
    assert "Name the module" in punctual("apply", str(module), "--owner", "billing", code=1).stderr
    assert client.post(f"{TASKS}/import", json={"items": [], "owner": "billing", "prune": True}).status_code == 422


def test_check_changes_nothing_and_reports_differences_and_missing_targets(punctual, client, tmp_path):
    file = tmp_path / "tasks.yaml"
    file.write_text(YAML)
    checked = punctual("apply", str(file), "--owner", "billing", "--check", code=3)
    assert "2 would be created" in checked.stderr
    assert states(client) == {}
    punctual("apply", str(file), "--owner", "billing")
    punctual("apply", str(file), "--owner", "billing", "--check")
    file.write_text(YAML.replace("debug.echo", "no.such", 1))
    assert "Unknown target 'no.such'" in punctual("apply", str(file), "--owner", "billing", "--check", code=1).stderr


def test_a_task_of_another_owner_is_not_changed(punctual, client, register, tmp_path):
    register(name="b", labels={"owner": "sales"})
    file = tmp_path / "tasks.yaml"
    file.write_text(YAML)
    refused = punctual("apply", str(file), "--owner", "billing", code=1).stderr
    assert "tasks.yaml, task 2: name: This task exists without the label owner:billing" in refused
    assert set(states(client)) == {"b"}


def test_two_simultaneous_applies_do_not_mix_their_tasks(app, client, database):
    """Both declare 100 tasks and prune. Afterwards the tasks of exactly one of them exist."""
    every = {"type": "interval", "every": 3600}
    versions = {v: [{"name": f"{v}{n}", "target": "debug.echo", "schedule": every} for n in range(100)] for v in "ab"}
    answers = []

    def send(version):
        other_client = app.test_client()
        body = {"items": versions[version], "owner": "billing", "prune": True}
        answers.append(
            other_client.post(
                f"{TASKS}/import", json=body, headers={"Authorization": client.environ_base["HTTP_AUTHORIZATION"]}
            )
        )

    for _ in range(3):
        threads = [threading.Thread(target=send, args=(version,)) for version in "ab"]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert [answer.status_code for answer in answers] == [200] * len(answers)
        names = {task["name"] for task in client.get(f"{TASKS}?limit=200").json["items"]}
        assert names in ({task["name"] for task in version} for version in versions.values())


def test_500_schedules_are_applied_in_one_request(client):
    every = {"type": "cron", "expression": "0 9 * * *"}
    items = [{"name": f"t{n}", "target": "debug.echo", "schedule": every, "kwargs": {"n": n}} for n in range(500)]
    body = {"items": items, "owner": "billing", "prune": True}
    for expected in ("created", "unchanged"):
        answer = client.post(f"{TASKS}/import", json=body).json
        assert len(answer[expected]) == 500


def test_expires_is_set_by_an_option_or_a_file_and_is_exported_and_audited(ask, punctual, client, tmp_path):
    assert (
        ask("tasks", "create", "--name", "c", "--target", "debug.echo", "--every", "1h", "--expires", "9m")["expires"]
        == 540
    )
    assert '"expires": 540' in punctual("export").stdout
    assert ask("tasks", "change", "c", "--set", "expires=null")["expires"] is None
    entry = client.get("/api/v1/audit").json["items"][0]
    assert (entry["before"], entry["after"]) == ({"expires": 540}, {"expires": None})
    for seconds in (30, 60):
        (tmp_path / "tasks.yaml").write_text(f"{YAML}expires: {seconds}s\n")
        ask("apply", str(tmp_path / "tasks.yaml"), "--owner", "ops")
        assert client.get(f"{TASKS}/by-name/b").json["expires"] == seconds


def test_errors_name_their_entries_in_the_order_of_the_file(punctual, tmp_path):
    schedules = {"a": "{type: manual}", "b": "{type: manual}", "c": "{type: after, task: a}"}
    entries = [f"- {{name: {name}, target: no.such, schedule: {each}}}\n" for name, each in schedules.items()]
    (tmp_path / "tasks.yaml").write_text("".join(entries))
    *lines, last = punctual("apply", str(tmp_path), "--owner", "hr", code=1).stderr.splitlines()
    assert [line.rpartition(" (")[2] for line in lines] == ["entry 'a')", "entry 'b')", "entry 'c')"]
    assert last.endswith("nothing was changed.")


def test_the_summary_counts_calendars(punctual, tmp_path):
    def apply(day, *options):
        (tmp_path / "days.yaml").write_text(f"- {{kind: calendar, name: office, closed: [{day}]}}")
        return punctual("apply", str(tmp_path), "--owner", "hr", *options).stderr

    assert "0 unchanged, 1 calendar created\n" in apply("2090-01-02")
    assert "0 unchanged, 1 calendar would be updated\n" in apply("2090-01-03", "--dry-run")
    assert "0 unchanged\n" in apply("2090-01-02")


def test_an_export_creates_its_folder(punctual, task, tmp_path):
    file = tmp_path / "schedules" / "pay.yaml"
    punctual("export", "--yaml", "--output", str(file))
    assert "debug.echo" in file.read_text()
