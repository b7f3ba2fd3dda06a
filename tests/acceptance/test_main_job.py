"""The basic functions with a real stack: creating tasks, running them on time, and reading their runs."""

import itertools

import pytest
from support.stack import at, parse
from support.stores import ON_ONE_BROKER

pytestmark = pytest.mark.main_job

KEPT = {"id", "task_id", "task_name", "target", "trigger", "scheduled_for", "state", "attempt", "worker", "result"}


def slots(runs):
    return [parse(run["scheduled_for"]) for run in runs]


def assert_on_time(*runs, duration=0):
    for run in runs:
        assert 0 <= run["lateness_ms"] < 10_000
        # The claim records the start. Only the end shows that the target was called in time, too.
        seconds = (parse(run["finished_at"]) - parse(run["scheduled_for"])).total_seconds()
        assert seconds < 10 + duration


def test_a_one_time_task_runs_on_time_and_its_run_can_be_read(stack, task_of):
    due = at(2)
    task = task_of(name="once", kwargs={"n": 1}, schedule={"type": "once", "at": due})
    [run] = stack.ended(task)
    details = stack.api.get(f"/runs/{run['id']}").json()
    assert details.keys() >= KEPT
    assert (details["state"], details["result"]) == ("succeeded", {"args": [], "kwargs": {"n": 1}})
    assert abs((parse(details["scheduled_for"]) - parse(due)).total_seconds()) < 0.001
    assert_on_time(details)
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["succeeded"]
    order = ["scheduled_for", "fired_at", "started_at", "finished_at"]
    times = [parse(details[name]) for name in order]
    assert times == sorted(times)
    assert stack.api.get(f"/tasks/{task['id']}").json()["state"] == "completed"


def test_a_task_with_the_schedule_now_runs_immediately(stack, task_of):
    [run] = stack.ended(task_of(schedule={"type": "now"}))
    assert run["state"] == "succeeded"
    assert_on_time(run)


@ON_ONE_BROKER
def test_a_manual_run_starts_immediately(stack, task_of):
    task = task_of(schedule={"type": "interval", "every": 3600})
    stack.api.post(f"/tasks/{task['id']}/run").raise_for_status()
    [run] = stack.ended(task)
    assert (run["trigger"], run["state"]) == ("manual", "succeeded")
    assert_on_time(run)


@ON_ONE_BROKER
def test_an_interval_runs_at_each_of_its_slots(stack, task_of):
    task = task_of(schedule={"type": "interval", "every": 1}, max_runs=4, overlap="allow", catchup={"policy": "all"})
    runs = stack.ended(task, 4)
    assert [(b - a).total_seconds() for a, b in itertools.pairwise(slots(runs))] == [1.0] * 3
    assert_on_time(*runs)


@ON_ONE_BROKER
def test_a_run_that_exceeds_its_timeout_fails_with_that_reason(stack, task_of):
    task = task_of(target="debug.sleep", kwargs={"seconds": 60}, schedule={"type": "now"}, timeout=1)
    [run] = stack.ended(task)
    assert (run["state"], run["reason"]) == ("failed", "timeout")
    assert_on_time(run, duration=1)


@ON_ONE_BROKER
def test_http_request_sends_a_request_and_stores_the_response(stack, task_of):
    url = f"http://127.0.0.1:{stack.port}/healthz"
    [run] = stack.ended(task_of(target="http.request", kwargs={"url": url}, schedule={"type": "now"}))
    assert (run["state"], run["result"]["status"]) == ("succeeded", 200)
    assert_on_time(run)
