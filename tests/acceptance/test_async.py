"""Asynchronous targets on a real stack: added queues, stopping a worker, and remote control."""

import os
import re
import signal
import time

import pytest
from support import receivers
from support.stack_runs import active, running, states
from support.stores import BROKER, ROOT, poll

SOURCE = """
import asyncio
import os

from celery import shared_task


@shared_task(name="nap")
async def nap(seconds=0.0, stubborn=False):
    end = asyncio.get_running_loop().time() + seconds
    while (left := end - asyncio.get_running_loop().time()) > 0:
        try:
            await asyncio.sleep(left)
        except asyncio.CancelledError:
            if not stubborn:
                raise


@shared_task(name="nap-until")
async def nap_until(path):
    while not os.path.exists(path):
        await asyncio.sleep(0.1)
"""
BULK = 500


@pytest.fixture(scope="module")
def start_worker(stack, tmp_path_factory):
    """Return a function that starts a worker with the additional target `nap`."""
    folder = tmp_path_factory.mktemp("modules")
    (folder / "naps.py").write_text(SOURCE)
    [checks] = re.findall(
        r"<!-- my-checks -->\n```python\n(.+?)```", (ROOT / "docs/guides/async.md").read_text(), re.DOTALL
    )
    (folder / "my_checks.py").write_text(checks)

    def start(**env):
        path = os.pathsep.join([str(folder), str(ROOT), str(ROOT / "tests/strangers")])
        node = stack.start("worker", PUNCTUAL_TASK_MODULES="naps,my_checks,slow_exit", PYTHONPATH=path, **env)
        poll(node.ready, within=60, every=0.1)
        return node

    yield start
    stack.stop("worker")


@pytest.fixture(scope="module")
def stack(make_stack):
    """A stack without a worker, with RabbitMQ if it is available."""
    stack = make_stack(BROKER)
    stack.start("web")
    stack.start("beat")
    yield stack
    stack.stop_all()


@pytest.fixture(scope="module", autouse=True)
def worker(start_worker, stack):
    start_worker(PUNCTUAL_SHUTDOWN_GRACE="3", PUNCTUAL_ASYNC_PROCESSES="1", PUNCTUAL_ASYNC_RUNS_PER_HOST="2")
    stack.wait_ready()
    poll(lambda: any(target["name"] == "nap" for target in stack.api.get("/targets").json()["items"]), within=60)
    time.sleep(2.5)  # until the beat knows that the worker has event loops


def nap(stack, seconds=0.0, **fields):
    return stack.create(target="nap", kwargs={"seconds": seconds}, schedule={"type": "now"}, **fields)


def test_the_documented_asynchronous_target_works(stack):
    tasks = [
        stack.create(target="is-open", kwargs={"host": "127.0.0.1", "port": port}, schedule={"type": "now"})
        for port in (stack.port, 1)
    ]
    assert [run["result"] for task in tasks for run in stack.ended(task)] == [True, False]


def test_runs_of_a_queue_that_is_added_later_are_executed_concurrently(stack, tmp_path):
    stack.control("add_consumer", queue="test.later")
    poll(lambda: any("test.later" in each["queues"] for each in stack.api.get("/cluster").json()["workers"]))
    time.sleep(2.5)  # until the beat knows that the worker consumes it
    fields = {"target": "nap-until", "args": [str(tmp_path / "end")], "schedule": {"type": "now"}}
    tasks = [stack.create(**fields, queue="test.later") for _ in range(10)]
    poll(lambda: all(running(stack, task) for task in tasks), within=20)  # more than the pool has processes
    stack.control("cancel_consumer", queue="test.later")
    (tmp_path / "end").touch()
    assert {run["state"] for task in tasks for run in stack.ended(task)} == {"succeeded"}


def test_runs_for_a_hanging_host_do_not_delay_runs_for_other_hosts(stack):
    def call(url):
        return stack.create(target="http.request", kwargs={"url": url, "timeout": 300}, schedule={"type": "now"})

    with receivers.slow() as hanging_host, receivers.slow() as healthy_host:
        healthy_host.may_answer.set()
        hanging = [call(hanging_host.url) for _ in range(30)]  # each in a separate message, more than a worker fetches
        poll(lambda: sum(bool(running(stack, task)) for task in hanging) == 2)
        [run] = stack.ended(call(healthy_host.url))
        assert run["state"] == "succeeded"
        for task in hanging:
            [run] = stack.runs(task)
            stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    poll(lambda: stack.control("active") == [])


def test_celery_shows_an_asynchronous_run_and_can_terminate_it(stack):
    task = nap(stack, 600)
    [run] = poll(lambda: running(stack, task))
    assert [(each["id"], each["name"]) for each in poll(lambda: active(stack))] == [(run["id"], "nap")]
    stack.control("revoke", task_id=run["id"], terminate=True)
    [run] = stack.ended(task)
    assert run["state"] == "cancelled"
    poll(lambda: stack.control("active") == [])


def test_terminating_an_entry_that_runs_share_cancels_all_of_them(stack):
    items = [{"target": "nap", "args": [600], "schedule": {"type": "now"}}] * 40
    tasks = {task["id"] for task in stack.api.post("/tasks/bulk", json={"items": items}).json()["items"]}

    def has_cancelled_all():
        stack.control("revoke", task_id=[each["id"] for each in active(stack)], terminate=True)
        return states(stack, tasks) == [("cancelled", 1)] * 40

    poll(has_cancelled_all, within=30, every=0.3)


def test_a_worker_that_stops_requeues_two_thousand_runs_in_time(stack):
    """This test is last, because it leaves its runs in the queue, and no worker."""
    items = [
        {"target": "nap", "kwargs": {"seconds": 600, "stubborn": n % 200 == 0}, "schedule": {"type": "now"}}
        for n in range(BULK)
    ]
    tasks = []
    for _ in range(4):
        answer = stack.api.post("/tasks/bulk", json={"items": items}, timeout=60)
        tasks += [each["id"] for each in answer.raise_for_status().json()["items"]]
    states = {"state": "running", "limit": 200}
    poll(lambda: len(stack.api.get("/runs", params=states).json()["items"]) == 200, within=30)
    time.sleep(2)
    assert stack.stop("worker", sig=signal.SIGTERM, within=10) == 0, stack.tail("worker", lines=60)
    assert stack.api.get("/runs", params=states).json()["items"] == []
    failed = stack.api.get("/runs", params={"state": "failed", "limit": 200}).json()["items"]
    assert not {run["task_id"] for run in failed} & set(tasks)
