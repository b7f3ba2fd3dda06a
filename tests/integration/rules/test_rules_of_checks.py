"""Saving, resuming and health judge a task by the same rules. Advice leaves it healthy."""

import functools
import shutil
from types import SimpleNamespace
from unittest import mock
from uuid import UUID

import pytest
from support.notifying import fail
from support.obstacles import COMMAND, MONTHLY, PAY, PAY_RENAMED, deploy, obstacles_of, payroll, target

from beat.chores.obstacles import find_obstacles

URL = "https://example.com/"
YESTERDAY = "{{scheduled_for-1d:%Y-%m-%d}}"


def request(timeout=300, path="", **kwargs):
    return {"target": "http.request", "kwargs": {"url": URL + path, **kwargs}, "timeout": timeout}


def judge(system, **fields):
    """Save a task, and return its warnings and its obstacles as sentences."""
    task = system.create(**{"schedule": MONTHLY} | fields)
    find_obstacles()
    return task.get("warnings", []), [f"{each['message']} {each['remedy']}" for each in obstacles_of(system, task)]


def test_advice_is_a_warning_but_no_obstacle(system):
    deploy(system, COMMAND)
    for fields, words in [
        ({"target": "shell.run", "args": [["sh", "-c", "pg_dump | gzip"]]}, "pipefail"),
        ({"kwargs": {"day": [YESTERDAY]}}, "current_run()"),
        ({"args": ["{{secret.BANK}}"]}, "as text"),
        (request(headers={"Authorization": None}), "Authorization has no value"),
        (request(600), "fails after 30 s"),
        (request(60), "fails after 30 s"),
        (request(600) | {"kwargs": {"url": URL, "timeout": 60}}, "fails after 60 s"),
        (request() | {"kwargs": {"url": URL, "timeout": 600}}, "after 300 s"),
        (request(path="{{caused_by.run}}") | {"schedule": {"type": "manual"}}, "caused_by"),
    ]:
        [warning], obstacles = judge(system, **fields)
        assert words in warning
        assert obstacles == []


@pytest.mark.thorough
def test_similar_correct_tasks_get_no_warning(system):
    deploy(system)
    for fields in [
        {"args": ["Dear {{name}}"]},
        request(),
        request(headers={"Idempotency-Key": None, "content-type": None, "traceparent": None}, json={}),
        request(35),
        request(10),
        request(660) | {"kwargs": {"url": URL, "timeout": 600}},
        request(path="{{literal:caused_by.run}}"),
    ]:
        assert judge(system, **fields) == ([], []), fields


def test_saving_warns_of_the_obstacles_that_health_then_lists(system):
    deploy(system)
    upstream = system.create(name="upstream", schedule=MONTHLY)
    system.post(f"/tasks/{upstream['id']}/pause")
    for fields in [
        {"queue": "defualt"},
        request(path="{{caused_by.result}}"),
        {"schedule": {"type": "after", "task": "upstream"}},
    ]:
        warnings, [obstacle] = judge(system, **fields)
        assert warnings == [obstacle]


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@pytest.mark.parametrize(("decorator", "is_certain"), [(logged, True), (functools.cache, False)])
def test_wrong_arguments_behind_a_decorator_are_saved_with_a_warning(system, decorator, is_certain):
    deploy(system, target("staff.pay", logged(decorator(PAY_RENAMED.run))))
    [warning], obstacles = judge(system, target="staff.pay", kwargs={"month": 1})
    assert "has no argument month" in warning
    assert obstacles == ([warning] if is_certain else [])
    assert judge(system, target="staff.pay", kwargs={"period": 1}) == ([], [])
    [listed] = [each for each in system.get("/targets")["items"] if each["name"] == "staff.pay"]
    assert [each["name"] for each in listed["parameters"]] == ["period"]
    is_required = listed["parameters"][0]["default"] is None
    assert is_required == is_certain


@pytest.mark.thorough
def test_the_overview_lists_failures_first_and_each_problem_once(system, browser):
    deploy(system, PAY)
    payroll(system)
    deploy(system, PAY_RENAMED)
    failing = system.create(name="fails-today", schedule=MONTHLY, **request(path="{{caused_by.run}}"))
    fail(SimpleNamespace(id=UUID(failing["id"])))
    find_obstacles()
    card = browser.get("/").text.partition('<h2 id="health">')[2].partition("</section>")[0]
    assert card.startswith("1 task is failing")
    assert card.count(">fails-today<") == card.count("Remove the placeholder") == 1
    assert card.index(">fails-today<") < card.index(">payroll<")
    assert ">staff.pay has no argument month." in browser.get("/tasks").text


@pytest.mark.thorough
def test_a_bulk_of_downstream_tasks_reads_their_chains_once(system, statements):
    system.post(f"/tasks/{system.create(name='nightly', schedule=MONTHLY)['id']}/pause")
    item = request() | {"schedule": {"type": "after", "task": "nightly"}}
    with statements() as seen:
        saved = system.post("/tasks/bulk", items=[item] * 50)["items"]
    assert all("nightly is paused" in each["warnings"][0] for each in saved)
    assert len(seen) < 50


@pytest.mark.thorough
def test_a_bulk_looks_for_each_program_once(system, configure, tmp_path):
    configure(_PUNCTUAL_SERVER="test")
    deploy(system, COMMAND)
    items = [{"target": "shell.run", "args": [[f"{tmp_path}/pay", each]], "schedule": MONTHLY} for each in "abcdef"]
    with mock.patch("shutil.which", wraps=shutil.which) as which:
        saved = system.post("/tasks/bulk", items=items)["items"]
    assert all("Program not found" in each["warnings"][0] for each in saved)
    assert which.call_count == 1
    (tmp_path / "pay").touch(0o755)
    assert "warnings" not in system.create(**items[0])
