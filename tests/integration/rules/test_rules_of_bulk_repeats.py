"""A bulk retry counts the runs that were already repeated with other arguments, and can leave them out."""

import html
import re

import pytest
from support import obstacles
from support.browsing import form_values_of
from support.callers import KEY

from app.broker.celery_app import celery_app
from app.tasks.actions import bulk_retries
from punctual import Client

BULK = "/runs/bulk/retry"
TARGET = "repeats.load"

thorough = pytest.mark.thorough


@pytest.fixture(autouse=True)
def _target(system):
    @celery_app.task(name=TARGET, shared=False, lazy=False)
    def load(source="down"):
        assert source == "up", "the source is down"

    obstacles.deploy(system, load)
    yield
    celery_app.tasks.pop(TARGET)


def fail_three_runs(system, **fields):
    schedule = {"type": "interval", "every": 2, "anchor": system.clock.at(1)}
    task = system.create(target=TARGET, schedule=schedule, **fields)
    system.run_until(lambda: [run["state"] for run in system.runs(task)] == ["failed"] * 3)
    system.post(f"/tasks/{task['id']}/pause")
    return task, system.runs(task)


def repeat(system, run, source, *, ends=True):
    system.advance(1)
    started = system.post(f"/runs/{run['id']}/retry", kwargs={"source": source})
    if ends:
        system.run_until(lambda: system.get(f"/runs/{started['id']}")["finished_at"])
    return started


def states(system, runs):
    return [system.get(f"/runs/{run['id']}")["state"] for run in runs]


def preview(system, **body):
    result = system.post(BULK, dry_run=True, **body)
    return result["runs"], result["repeated"]


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_bulk_retry_counts_repeated_runs_and_leaves_them_out_only_on_request(system):
    _, runs = fail_three_runs(system, shard=1)
    _, others = fail_three_runs(system, shard=0)
    for run in (runs[0], others[1]):
        repeat(system, run, "up")
    assert preview(system) == (6, 2)
    rest = system.post(BULK, dry_run=True, skip_repeated=True)
    assert [item["id"] for item in rest["items"]] == [run["id"] for run in (*runs[1:], others[0], others[2])]
    assert system.post(BULK, skip_repeated=True) == {"runs": 4, "more": False}
    assert states(system, runs + others) == ["failed", "retrying", "retrying", "retrying", "failed", "retrying"]
    assert system.post(BULK) == {"runs": 2, "more": False}


@thorough
def test_only_a_repeat_that_has_succeeded_or_is_still_open_counts(system):
    task, runs = fail_three_runs(system)
    failed = repeat(system, runs[0], "still down")
    system.post(f"/runs/{repeat(system, runs[1], 'up', ends=False)['id']}/cancel")
    system.post(f"/tasks/{task['id']}/run", kwargs={"source": "up"})  # it repeats no run
    system.run_for(2)
    assert preview(system) == (4, 0)
    repeat(system, failed, "up")  # repairs the failed repeat and its original
    assert preview(system) == (4, 2)
    repeat(system, runs[2], "up", ends=False)
    assert preview(system) == (4, 3)


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [2])
def test_repeated_runs_do_not_fill_the_maximum_of_a_request(system, monkeypatch):
    _, runs = fail_three_runs(system, shard=1)
    _, others = fail_three_runs(system, shard=0)
    for run in runs[:2]:
        repeat(system, run, "up")
    monkeypatch.setattr(bulk_retries, "MAX_RUNS", 2)
    result = system.post(BULK, dry_run=True, skip_repeated=True)
    assert ([item["id"] for item in result["items"]], result["more"]) == ([runs[2]["id"], others[0]["id"]], True)


@thorough
@pytest.mark.parametrize("shard_count", [2])
def test_a_restricted_key_counts_only_its_own_repeated_runs(system, make_caller):
    for shard, team in ((1, "a"), (1, "b"), (0, "b")):
        _, runs = fail_three_runs(system, shard=shard, labels={"team": team})
        repeat(system, runs[0], "up")
    result = make_caller(role="operator", labels={"team": "a"}).post(BULK, json={"dry_run": True}).json
    assert (result["runs"], result["repeated"]) == (3, 1)


@thorough
def test_the_client_leaves_out_repeated_runs(system, url):
    task, runs = fail_three_runs(system)
    repeat(system, runs[0], "up")
    with Client(url, KEY) as client:
        assert client.retry_runs(task_id=task["id"], dry_run=True)["repeated"] == 1
        assert client.retry_runs(task_id=task["id"], skip_repeated=True)["runs"] == 2


@thorough
def test_the_command_counts_repeated_runs_before_it_asks(system, punctual):
    _, runs = fail_three_runs(system, name="load")
    words = ("runs", "retry", "--task", "load")
    assert "repeated" not in punctual(*words, "--dry-run").output
    repeat(system, runs[0], "up")
    note = "1 run already repeated with other arguments. To leave out repeated runs, add --skip-repeated."
    dry_run = punctual(*words, "--dry-run")
    assert (dry_run.stdout, note in dry_run.stderr) == ("matching: 3\n", True)
    assert f"{note}\nRetry 3 failed runs?" in punctual(*words, stdin="n\n", code=1).stderr
    punctual("runs", "retry", "--skip-repeated", code=2)  # it is no filter
    punctual("runs", "retry", runs[0]["id"], "--skip-repeated", code=2)
    assert "Retry 2 failed runs?" in punctual(*words, "--skip-repeated", stdin="y\n").stderr
    assert states(system, runs) == ["failed", "retrying", "retrying"]


@thorough
@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize("address", ["/runs?state=failed", "/tasks/{id}", "/incidents"])
def test_each_retry_dialog_counts_repeated_runs_and_can_leave_them_out(system, browser, address):
    task, runs = fail_three_runs(system, shard=1)
    address = address.format(**task)
    assert "already repeated" not in browser.get(address).text
    repeat(system, runs[0], "up")
    page = browser.get(address).text
    assert "includes 1 run already repeated" in page
    [action] = re.findall(r'formaction="([^"]+)" name="skip_repeated"[^>]*>Retry only the other 2<', page)
    assert browser.post(html.unescape(action), data=form_values_of(page) | {"skip_repeated": "yes"}).status_code == 303
    assert states(system, runs) == ["failed", "retrying", "retrying"]
