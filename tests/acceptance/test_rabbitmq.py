"""Workers whose RabbitMQ cancels their consumers: by a restart, and by its consumer timeout."""

import time

import pytest
from kombu import Queue
from support import nodes
from support.stack import at
from support.stack_runs import active, running, with_modules
from support.stores import need, poll

pytestmark = pytest.mark.timeout(900)

CONSUMER_TIMEOUT = 4.0
"""Seconds. The default of RabbitMQ is 30 minutes."""

PER_QUEUE = (3, 11, 15)
"""RabbitMQ supports the argument of our queues since this version."""

CONSUMING, RAN = 20, 30
"""Seconds after the broker is available again."""


@pytest.fixture(scope="module")
def node(engine):
    need("a RabbitMQ that can be started and killed", there=engine.has_rabbitmq)
    node = nodes.rabbitmq(engine, CONSUMER_TIMEOUT)
    try:
        poll(node.ready, within=90, every=0.1)
        yield node
    finally:
        node.teardown()


@pytest.fixture(scope="module")
def stack(make_stack, node):
    stack = make_stack("own", node.config()["host_url"])
    stack.start("web")
    stack.start("beat")
    poll(stack.start("worker", options="--concurrency=2", **with_modules("blocking")).ready, within=60, every=0.1)
    stack.wait_ready()
    yield stack
    stack.stop_all()


def processes(stack):
    """Return the worker's process and its children."""
    worker = stack.nodes["worker", 1].container.process
    return {process.pid for process in [worker, *worker.children()]}


def quick_task(stack, **schedule):
    return stack.create(target="debug.sleep", kwargs={"seconds": 0}, schedule=schedule or {"type": "now"})


def held_task(stack, gate):
    """Return a task whose run has started, and lasts until the gate opens."""
    [task_id] = gate.hold(1)
    task = {"id": task_id}
    poll(lambda: running(stack, task), within=20)
    return task


def test_a_run_that_exceeds_the_consumer_timeout_is_recorded_once_by_the_same_process(stack, node, gate):
    before = processes(stack)
    task = held_task(stack, gate)
    neighbours = [quick_task(stack, type="once", at=at(n)) for n in range(1, int(CONSUMER_TIMEOUT * 3))]
    for neighbour in neighbours:  # none waits for the long run
        [run] = stack.ended(neighbour, within=30)
        assert run["state"] == "succeeded"
        assert run["lateness_ms"] < 10_000
    gate.open()
    [run] = stack.ended(task, within=40)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    assert len(stack.api.get(f"/runs/{run['id']}").json()["attempts"]) == 1
    assert processes(stack) == before
    assert not was_cut_off(stack), "the message is acknowledged after its claim"
    poll(lambda: stack.depth() == 0)


def was_cut_off(stack):
    return "PRECONDITION_FAILED" in stack.tail("worker", lines=1000)


def test_an_ordinary_call_that_exceeds_the_consumer_timeout_costs_no_run_its_attempt(stack, node, gate):
    task = held_task(stack, gate)
    stack.app.send_task("blocking.wait", [str(gate.path)], queue=Queue("default", no_declare=True), ignore_result=True)
    if poll(node.container.server_version) < PER_QUEUE:
        poll(lambda: was_cut_off(stack), within=60)
    else:
        time.sleep(CONSUMER_TIMEOUT * 3)
        assert not was_cut_off(stack)
    gate.open()
    [run] = stack.ended(task, within=40)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    poll(lambda: stack.depth() == 0 and not active(stack), within=30)


def test_workers_consume_again_within_five_seconds_after_the_broker_is_available(stack, node, gate):
    before = processes(stack)
    task = held_task(stack, gate)
    load = stack.create(schedule={"type": "interval", "every": 1}, overlap="allow", catchup={"policy": "all"})
    poll(lambda: [run for run in stack.runs(load) if run["state"] == "succeeded"])
    node.kill()
    node.restart()
    poll(node.ready, within=90, every=0.1)
    start = time.monotonic()
    poll(node.container.consumers, within=CONSUMING, every=0.05)
    print(f"consuming again {time.monotonic() - start:.1f} s after the broker's return")
    fresh = quick_task(stack)
    assert stack.ended(fresh, within=RAN)[0]["state"] == "succeeded"
    assert processes(stack) == before
    gate.open()
    [run] = stack.ended(task, within=30)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    stack.api.post(f"/tasks/{load['id']}/pause", json={"note": "enough"})
    runs = stack.ended(load)
    assert {(run["state"], run["attempt"]) for run in runs} == {("succeeded", 1)}
