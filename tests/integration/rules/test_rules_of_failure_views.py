"""The pages and the command line show a failure, a running run and the time of attempts where a person looks."""

import re
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from support import obstacles, terminals
from support.callers import KEY

from app import db, shards
from app.broker.celery_app import celery_app
from app.models import Attempt, Run

TARGET = "views.load"
TWO_ATTEMPTS = {"max_attempts": 2, "backoff": 600, "jitter": False}

thorough = pytest.mark.thorough


@pytest.fixture(autouse=True)
def _target(system):
    @celery_app.task(name=TARGET, shared=False, lazy=False)
    def load():
        raise KeyError("customer_id")

    obstacles.deploy(system, load)
    yield
    celery_app.tasks.pop(TARGET)


@pytest.fixture
def terminal(url, monkeypatch):
    for name, value in {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "NO_COLOR": "1"}.items():
        monkeypatch.setenv(name, value)
    return lambda *words: terminals.call(words, 120)[1]


def fail(system, **fields):
    task = system.create(target=TARGET, name="export", **fields)
    [run] = system.run_until(lambda: [run for run in system.runs(task) if run["error"]])
    return run


def test_the_name_of_a_task_leads_to_its_traceback_and_retries_its_run(system, punctual, ask):
    run = fail(system)
    printed = punctual("runs", "output", "export")
    assert printed.stdout == ""
    assert re.search(r'Traceback.*File ".*KeyError: .customer_id', printed.stderr, re.DOTALL)
    assert ask("runs", "show", "export")["id"] == run["id"]
    assert punctual("tasks", "list").stdout.split()[-1] == "failing"
    assert "has no open run" in punctual("runs", "cancel", "export", code=1).stderr
    assert ask("runs", "retry", "export")["runs"] == 1
    assert ask("runs", "cancel", "export")["runs"] == 1
    assert ask("runs", "show", "export")["state"] == "failed"


@thorough
def test_the_name_of_a_task_with_several_open_runs_needs_a_confirmation(system, punctual):
    task = system.create(name="export", schedule={"type": "manual"})
    for _ in range(2):
        system.advance(1)
        system.post(f"/tasks/{task['id']}/run")
    assert "Cancel 2 open runs?" in punctual("runs", "cancel", "export", stdin="n\n", code=1).stderr
    assert punctual("runs", "cancel", "export", "--dry-run").stdout == "matching: 2\n"
    assert not any(run["finished_at"] for run in system.runs(task))


@thorough
@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize(("ending", "seconds"), [("waits", 3), ("is cancelled", 3), ("fails again", 5)])
def test_a_duration_leaves_out_the_wait_for_a_retry(system, browser, terminal, ending, seconds):
    run = fail(system, shard=1, retry=TWO_ATTEMPTS)
    system.advance(300 if ending != "fails again" else 601)
    if ending == "is cancelled":
        system.post(f"/runs/{run['id']}/cancel")
    if ending == "fails again":
        system.ended({"id": run["task_id"]})
    with shards.on(shards.of_task(UUID(run["task_id"]))), db.transaction() as session:
        session.query(Attempt).update({"started_at": Attempt.finished_at - timedelta(seconds=3)})
        second = session.query(Run).filter(Run.attempt == 2)
        second.update({"attempt_started_at": Run.finished_at - timedelta(seconds=2)})
    for address in ("/runs", f"/runs/{run['id']}", f"/tasks/{run['task_id']}"):
        assert f">{seconds}.0 s<" in browser.get(address).text, address
    assert f" {seconds}s " in terminal("runs", "list")
    if ending != "waits":
        assert f"after {seconds}s" in terminal("runs", "show", run["id"])


@thorough
def test_a_task_shows_its_running_run(system, browser, punctual, terminal):
    task = system.create(name="export", schedule={"type": "manual"})
    run = system.post(f"/tasks/{task['id']}/run")
    with db.transaction() as session:
        since = datetime.now(UTC) - timedelta(hours=2, seconds=1)
        running = {"state": "running", "started_at": since, "attempt_started_at": since}
        session.query(Run).filter(Run.id == run["id"]).update(running)
    assert re.search(rf"Running +for 2h\w*: run {run['id'][:8]}", terminal("tasks", "show", "export"))
    assert "running for 2h" in terminal("tasks", "list")
    assert run["id"] in punctual("tasks", "show", "export").stdout
    assert re.search(r"healthy \(running for 2h\w*\)$", punctual("tasks", "list").stdout)
    assert f'/runs/{run["id"]}"><b>Running for' in browser.get(f"/tasks/{task['id']}").text


@thorough
def test_a_cancelled_run_names_the_user_and_keeps_the_error_of_its_attempt(system, browser):
    run = fail(system, retry=TWO_ATTEMPTS)
    system.post(f"/runs/{run['id']}/cancel")
    page = browser.get(f"/runs/{run['id']}").text
    assert "Cancelled by administrator." in page
    assert "Last attempt failed</h2>" in page
