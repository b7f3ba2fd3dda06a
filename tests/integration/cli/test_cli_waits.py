"""`upstream.wait` in the command line, task files and the decorator."""

import json

import pytest
from support.chains import after
from support.obstacles import target
from support.stores import ROOT

from punctual import declarations
from workers.node import announcements
from workers.targets import upstream

DECLARED = """
import punctual
from celery import Celery

app = Celery(set_as_current=False)

@punctual.schedule("0 2 * * *", name="orders")
@app.task(name="debug.echo", shared=False)
def orders(): pass

ready = punctual.wait_for(orders, "rates", name="ready", timeout=7200)
punctual.wait_for("orders", name="deadline", when="0 6 * * *", timezone="Europe/Berlin", timeout=60)

@punctual.schedule(punctual.after(ready), name="report")
@app.task(name="debug.fail", shared=False)
def report(): pass
"""


@pytest.fixture(autouse=True)
def _offered(register):
    announcements.announce_targets([target("upstream.wait", upstream.wait, only_waits=True)])
    for name in ("import", "rates"):
        register(name=name, schedule={"type": "cron", "expression": "0 2 * * *"})


def test_one_command_sets_up_a_join_and_another_changes_its_tasks(ask, punctual):
    punctual("tasks", "create", "--name", "ready", "--wait-for", "import", "--wait-for", "rates")
    ready = ask("tasks", "show", "ready")
    assert ready["timeout"] == 7200
    assert (ready["target"], ready["kwargs"]) == ("upstream.wait", {"tasks": ["import", "rates"]})
    assert ready["schedule"] == after("import")
    rates = ask("tasks", "show", "rates")["id"]
    changed = ask("tasks", "change", "ready", "--wait-for", rates[:8], "--timeout", "2h")
    assert (changed["kwargs"], changed["timeout"]) == ({"tasks": [rates]}, 7200)
    assert changed["schedule"] == after("import")


@pytest.mark.thorough
def test_a_wait_keeps_its_own_schedule_and_takes_no_other_call(ask, punctual):
    assert ask("tasks", "create", "--wait-for", "import", "--cron", "30 8 * * *")["schedule"]["type"] == "cron"
    for words in (("--target", "debug.echo"), ("--url", "https://example.com/"), ("--", "true")):
        assert "into a second task" in punctual("tasks", "create", "--wait-for", "import", *words, code=2).output


@pytest.mark.thorough
def test_the_decorator_declares_a_join_and_its_export_applies_unchanged(ask, punctual, tmp_path, monkeypatch):
    monkeypatch.setattr(declarations, "declared", [])
    (tmp_path / "joined.py").write_text(DECLARED)
    applied = ask("apply", str(tmp_path / "joined.py"), "--owner", "etl")
    assert set(applied["created"]) == {"orders", "ready", "deadline", "report"}
    ready = ask("tasks", "show", "ready")
    assert (ready["kwargs"], ready["schedule"]) == ({"tasks": ["orders", "rates"]}, after("orders"))
    assert ask("tasks", "show", "report")["schedule"] == after("ready")
    (tmp_path / "tasks.yaml").write_text(punctual("export", "--yaml", "--label", "owner:etl").stdout)
    assert len(ask("apply", str(tmp_path / "tasks.yaml"), "--owner", "etl")["unchanged"]) == 4


def import_with_prefix(punctual, *awaited, upstream_task="orders", prefix="eu-"):
    wait = {"name": "ready", "target": "upstream.wait", "kwargs": {"tasks": awaited}, "schedule": after(upstream_task)}
    jobs = [{"name": name, "target": "debug.echo", "schedule": {"type": "manual"}} for name in ("orders", "rates")]
    return punctual("import", "-", *(["--prefix", prefix] if prefix else []), stdin=json.dumps([wait, *jobs])).stderr


def test_a_prefix_renames_only_the_awaited_tasks_of_the_same_file(ask, punctual):
    assert "by its ID" not in import_with_prefix(punctual, "orders", "rates", "import")
    ready = ask("tasks", "show", "eu-ready")
    assert (ready["kwargs"], ready["schedule"]) == ({"tasks": ["eu-orders", "eu-rates", "import"]}, after("eu-orders"))


@pytest.mark.thorough
def test_a_prefix_warns_of_each_task_that_is_named_by_its_id(ask, punctual):
    rates, first = (ask("tasks", "show", name)["id"] for name in ("rates", "import"))
    printed = import_with_prefix(punctual, "orders", rates, upstream_task=first)
    warnings = [line for line in printed.splitlines() if line.startswith("warning: eu-ready: ") and "by its ID" in line]
    assert [(first in line, rates in line) for line in warnings] == [(True, False), (False, True)]
    assert ask("tasks", "show", "eu-ready")["kwargs"] == {"tasks": ["eu-orders", rates]}
    assert "by its ID" not in import_with_prefix(punctual, "orders", rates, prefix="")


@pytest.mark.thorough
@pytest.mark.parametrize("tasks", ["rates", [["rates"], {}, 1, None]])
def test_a_prefix_leaves_invalid_awaited_tasks_to_the_server(punctual, tasks):
    wait = {"name": "rates", "target": "upstream.wait", "kwargs": {"tasks": tasks}, "schedule": {"type": "manual"}}
    assert "kwargs.tasks" in punctual("import", "-", "--prefix", "eu-", stdin=json.dumps([wait]), code=1).stderr


def test_the_join_of_the_guide_is_applied_without_warnings_and_a_run_names_its_downstream_tasks(punctual, tmp_path):
    guide = (ROOT / "docs/guides/chains.md").read_text()
    (tmp_path / "pipeline.yaml").write_text(guide.partition("# pipeline.yaml")[2].partition("```")[0])
    punctual("tasks", "delete", "rates")
    assert "warning" not in punctual("apply", str(tmp_path / "pipeline.yaml"), "--owner", "reports").stderr
    started = punctual("tasks", "run", "orders")
    assert "note: If this run succeeds, its downstream tasks run too: inputs-ready, report." in started.stderr
    assert "downstream_tasks" not in started.stdout
    moved = punctual("tasks", "change", "rates", "--cron", "30 4 * * *", "--timezone", "Europe/Berlin")
    assert "warning" not in moved.stderr


@pytest.mark.thorough
def test_deleting_an_awaited_task_warns(punctual):
    punctual("tasks", "create", "--name", "ready", "--wait-for", "rates", "--manual")
    assert "warning" not in punctual("tasks", "delete", "import").stderr
    assert "warning: ready still waits for rates, so it will fail." in punctual("tasks", "delete", "rates").stderr


def test_a_change_of_its_tasks_keeps_how_far_a_wait_looks_ahead(ask):
    ask("tasks", "create", "--name", "ready", "--wait-for", "import", "--kwargs", '{"ahead": "9h"}')
    assert ask("tasks", "change", "ready", "--wait-for", "rates")["kwargs"] == {"tasks": ["rates"], "ahead": "9h"}
