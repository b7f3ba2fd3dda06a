"""A confirmed action changes only the items that matched at its preview, and that still match."""

from urllib.parse import urlencode

import click
import pytest
from support import obstacles
from support.browsing import Tags

from app.broker.celery_app import celery_app
from app.tasks.actions import bulk, bulk_cancellations

TARGET = "previews.load"
HOURLY = {"type": "interval", "every": 3600}

thorough = pytest.mark.thorough
on_shards = pytest.mark.parametrize("shard_count", [1, 2])


@pytest.fixture(autouse=True)
def _target(system):
    @celery_app.task(name=TARGET, shared=False, lazy=False)
    def load():
        raise ConnectionError("Failed to connect to shop.example port 443")

    obstacles.deploy(system, load)
    yield
    celery_app.tasks.pop(TARGET)


@pytest.fixture
def look(browser):
    """Return a function that opens a page. Its result presses the first button with an address, as a browser does."""

    def open_page(address):
        tags = [attrs for _, attrs in Tags(browser.get(address).text).found]
        hidden = {each["name"]: each["value"] for each in tags if each.get("type") == "hidden"}
        hidden = {name: hidden[name] for name in hidden.keys() & {"csrf_token", "once", "as_of"}}

        def press(start, *, is_offered=True, **fields):
            actions = (each.get("formaction") or each.get("action") or "" for each in tags)
            action = next(each for each in actions if each.startswith(start)) if is_offered else start
            if fields.get("matching"):
                [fields["matching"]] = [each["value"] for each in tags if each.get("name") == "matching"]
            return browser.post(action, data=hidden | fields)

        return press

    return open_page


@pytest.fixture
def while_asking(monkeypatch):
    """Return a function that sets the step which happens before the user confirms a command."""
    return lambda step: monkeypatch.setattr(click, "confirm", lambda *_, **__: step() or True)


def fail(system, shard=0, **fields):
    system.advance(1)
    task = system.create(target=TARGET, shard=shard, **fields)
    system.run_until(lambda: [run for run in system.runs(task) if run["error"]])
    return task


def wait_for_retry(system, shard=0):
    return fail(system, shard, retry={"max_attempts": 2, "backoff": 600, "jitter": False})


def failing(system, shard=0):
    return fail(system, shard, schedule=HOURLY | {"anchor": system.clock.at(2)})


def run_states(system, tasks):
    return [run["state"] for task in tasks for run in system.runs(task)]


def task_states(system, tasks):
    return [system.get(f"/tasks/{task['id']}")["state"] for task in tasks]


@on_shards
@pytest.mark.parametrize("address", ["/runs?state=failed", "/incidents", "/"])
def test_retry_all_leaves_a_run_that_failed_after_the_page_was_read(system, look, address):
    tasks = [fail(system, shard) for shard in (0, 1)]
    press = look(address)
    tasks.append(fail(system, 1))
    press("/runs/retry?")
    assert run_states(system, tasks)[0] == "retrying"
    assert run_states(system, tasks)[2] == "failed"


@thorough
@on_shards
def test_cancel_all_leaves_a_run_that_came_after_the_page_was_read(system, look):
    retried = fail(system)
    tasks = [wait_for_retry(system, shard) for shard in (0, 1)]
    press = look("/runs?state=waiting")
    tasks.append(wait_for_retry(system))
    system.post(f"/runs/{system.runs(retried)[0]['id']}/retry")
    press("/runs/cancel?")
    assert run_states(system, [*tasks, retried]) == ["cancelled", "cancelled", "retrying", "retrying"]


@thorough
@on_shards
def test_select_all_leaves_the_tasks_that_matched_only_later(system, look, monkeypatch):
    monkeypatch.setattr("web.ui.tasks.task_list.LIMIT", 1)
    later = system.create(schedule=HOURLY)
    tasks = [system.create(shard=shard, schedule=HOURLY, labels={"team": "a"}) for shard in (0, 1, 1)]
    press = look("/tasks?label=team:a")
    system.advance(1)
    system.patch(f"/tasks/{tasks[2]['id']}", labels={"team": "b"})
    system.patch(f"/tasks/{later['id']}", labels={"team": "a"})
    tasks += [later, system.create(schedule=HOURLY, labels={"team": "a"})]
    press("/tasks/selection", action="pause", matching=True)
    assert task_states(system, tasks) == ["paused", "paused", "active", "active", "active"]


@thorough
@on_shards
def test_pausing_the_tasks_of_a_cause_leaves_a_task_that_failed_later(system, look):
    later = system.create(target=TARGET, schedule=HOURLY | {"anchor": system.clock.at(12)})
    tasks = [failing(system, shard) for shard in (0, 1)]
    press = look("/incidents")
    assert not system.runs(later)
    system.ended(later, within=15)
    press("/tasks/selection?")
    assert task_states(system, [*tasks, later]) == ["paused", "paused", "active"]


@thorough
def test_dismissing_a_cause_leaves_an_incident_that_opened_later(system, look):
    fail(system)
    [incident] = system.get("/incidents")["items"]
    press = look("/incidents")
    later = fail(system)
    press(f"/incidents/dismiss?{urlencode({'cause': incident['cause']})}", is_offered=False)
    assert [each["task_id"] for each in system.get("/incidents", open=1)["items"]] == [later["id"]]


@thorough
@on_shards
def test_resuming_a_maintenance_leaves_a_task_that_joined_it_later(system, look):
    tasks = [system.create(shard=shard, schedule=HOURLY) for shard in (0, 1)]
    look("/maintenance")("/tasks/pause-all", note="Upgrade")
    press = look("/runs")
    system.advance(1)
    tasks.append(system.create(schedule=HOURLY))
    system.post("/tasks/bulk/pause", state="active", note="Upgrade")
    press("/tasks/resume-all")
    assert task_states(system, tasks) == ["active", "active", "paused"]


@thorough
@on_shards
def test_the_command_line_retries_only_the_runs_that_it_has_counted(system, punctual, while_asking):
    tasks = [fail(system, shard) for shard in (0, 1)]
    while_asking(lambda: tasks.append(fail(system)))
    assert punctual("runs", "retry", "--state", "failed").stdout == "retried: 2\n"
    assert run_states(system, tasks) == ["retrying", "retrying", "failed"]


@thorough
@on_shards
def test_the_command_line_cancels_only_the_runs_that_it_has_counted(system, punctual, while_asking):
    tasks = [wait_for_retry(system, shard) for shard in (0, 1)]
    while_asking(lambda: tasks.append(wait_for_retry(system)))
    assert punctual("runs", "cancel", "--state", "retrying").stdout == "cancelled: 2\n"
    assert run_states(system, tasks) == ["cancelled", "cancelled", "retrying"]
    assert punctual("runs", "cancel", "--state", "retrying", "--yes").stdout == "cancelled: 1\n"


@thorough
@on_shards
@pytest.mark.parametrize("action", ["pause", "delete"])
def test_the_command_line_changes_only_the_counted_tasks_in_all_its_requests(
    system, punctual, while_asking, monkeypatch, action
):
    def create_one_more():
        system.advance(1)
        system.create(name="later", schedule=HOURLY)

    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    for shard in range(5):
        system.create(shard=shard, schedule=HOURLY)
    while_asking(create_one_more)
    result = punctual("tasks", action, "--state", "active")
    assert result.stdout.endswith("d: 5\n")
    assert "1 task changed or appeared after the question" in result.stderr
    assert [task["name"] for task in system.get("/tasks", state="active")["items"]] == ["later"]


@thorough
@on_shards
def test_a_form_that_is_sent_again_does_not_undo_a_later_change(system, look):
    task = system.create(shard=1, schedule=HOURLY)
    address = f"/tasks/{task['id']}"
    press = look(address)
    first = press(f"{address}/pause")
    system.post(f"{address}/resume")
    assert press(f"{address}/pause").location == first.location
    assert task_states(system, [task]) == ["active"]


@thorough
@pytest.mark.parametrize("shard_count", [2])
def test_the_command_line_does_not_ask_about_its_limit_as_if_it_were_the_total(system, punctual, monkeypatch):
    monkeypatch.setattr(bulk_cancellations, "MAX_RUNS", 2)
    for shard in (0, 0, 1, 1):
        wait_for_retry(system, shard)
    result = punctual("runs", "cancel", "--state", "retrying", stdin="y\n")
    assert result.stdout.endswith("cancelled: 4\n")
    assert "Cancel more than 2 open runs?" in result.stderr
