"""A run executes once, even if its message is lost or doubled. A receiver counts the calls."""

import heapq
import itertools
import os
import random
import signal
import time
from collections import Counter

import pytest
from amqp import NotFound
from support.raw_messages import channel, is_amqp
from support.stack import at
from support.stack_runs import all_ended, states
from support.stores import poll

from workers.node.receiving import foreign_messages

MODULE = """
from urllib.request import urlopen

from celery import shared_task


@shared_task(name="added.call")
def call(url):
    urlopen(url).close()
"""


def calls(receiver):
    return Counter(path.removeprefix("/") for path, _, _ in receiver.seen)


@pytest.fixture
def start_worker(stack, tmp_path):
    """Return a function that starts a second worker, which also has the target `added.call`."""
    (tmp_path / "added.py").write_text(MODULE)

    def start(options="", **env):
        node = stack.start("worker", 2, options, PYTHONPATH=str(tmp_path), PUNCTUAL_TASK_MODULES="added", **env)
        poll(node.ready, within=60, every=0.1)
        poll(lambda: "added.call" in stack.api.get("/targets").text, within=30)
        return node

    yield start
    stack.restore()


def create(stack, receiver, target, count, **fields):
    """Create tasks that each call a path of their own. Return their ids, and the calls that must arrive."""
    paths = [f"{target}-{number}" for number in range(count)]
    body = {"target": target, "schedule": {"type": "now"}} | fields
    items = [body | {"kwargs": {"url": f"{receiver.url}/{path}"}} for path in paths]
    answer = stack.api.post("/tasks/bulk", json={"items": items})
    assert answer.status_code == 201, answer.text
    return {task["id"] for task in answer.json()["items"]}, Counter(paths)


def assert_executed_once(stack, receiver, tasks, expected):
    poll(lambda: all_ended(stack, tasks), within=30, every=0.3)
    assert calls(receiver) == expected
    assert set(states(stack, tasks)) == {("succeeded", 1)}


def test_a_worker_without_the_target_leaves_its_runs_to_a_worker_that_has_it(stack, receiver, start_worker):
    second = start_worker("--queues=away")  # otherwise it could take all messages while the first worker stalls
    tasks, expected = create(stack, receiver, "added.call", 20)
    poll(lambda: "no target 'added.call' on this worker" in stack.nodes["worker", 1].container.logs())
    stack.app.control.add_consumer("default", destination=[second.hostname()])
    assert_executed_once(stack, receiver, tasks, expected)


def test_calls_start_while_a_worker_is_frozen_and_functions_wait(stack, receiver, start_worker):
    frozen = start_worker("--concurrency=2 --queues=cold")
    other = stack.start("worker", 3, "--concurrency=2 --queues=cold")
    poll(other.ready, within=60, every=0.1)
    body = {"target": "debug.sleep", "kwargs": {"seconds": 300}, "queue": "cold", "schedule": {"type": "now"}}
    sleepers = {task["id"] for task in stack.api.post("/tasks/bulk", json={"items": [body] * 30}).json()["items"]}
    poll(lambda: states(stack, sleepers).count(("running", 1)) == 4, within=30)
    os.killpg(frozen.container.process.pid, signal.SIGSTOP)
    try:
        expected = Counter()
        for number in range(6):  # in separate messages, so that the frozen worker receives some
            stack.create(
                target="http.request",
                kwargs={"url": f"{receiver.url}/{number}"},
                queue="cold",
                schedule={"type": "once", "at": at(number / 4)},
            )
            expected[str(number)] = 1
        poll(lambda: calls(receiver) == expected, within=10)
    finally:
        for node in (frozen, other):
            node.kill(signal.SIGKILL)


class UnreliableRelay:
    """Moves messages to the queues of a worker. It drops, doubles and delays them, which also reorders them."""

    def __init__(self, stack, open_channel, seed):
        self.stack, self.channel = stack, open_channel
        self.random = random.Random(seed)
        self.delayed = []
        self.numbers = itertools.count()
        self.copies = Counter()

    def step(self):
        for queue in ("unreliable", "unreliable.async"):
            while message := self.channel.basic_get(queue, no_ack=True):
                self._receive(queue, self.channel.message_to_python(message) if is_amqp(self.stack) else message)
        while self.delayed and self.delayed[0][0] <= time.monotonic():
            _, _, queue, message = heapq.heappop(self.delayed)
            self.channel.basic_publish(foreign_messages.copy(message), exchange="", routing_key=f"relayed.{queue}")

    def _receive(self, queue, message):
        copies = self.random.choice([0, 0, 1, 2, 3])
        self.copies[copies] += 1
        for _ in range(copies):
            delay = self.random.choice([0, 0, self.random.uniform(0, 1), self.random.uniform(1.8, 4)])
            heapq.heappush(self.delayed, (time.monotonic() + delay, next(self.numbers), queue, message))


def test_each_run_executes_once_if_messages_are_dropped_doubled_delayed_and_reordered(stack, receiver, start_worker):
    start_worker("--queues=unreliable", PUNCTUAL_QUEUE_PREFIX="relayed.")
    tasks, expected = set(), Counter()
    for number, target in enumerate(["added.call", "http.request"] * 20):
        paths = [f"{number}-{each}" for each in range(20 if number < 4 else 1)]  # some in batches
        body = {"target": target, "queue": "unreliable", "schedule": {"type": "once", "in": number / 10}}
        items = [body | {"kwargs": {"url": f"{receiver.url}/{path}"}} for path in paths]
        tasks |= {task["id"] for task in stack.api.post("/tasks/bulk", json={"items": items}).json()["items"]}
        expected.update(paths)
    with channel(stack) as open_channel:
        for queue in ("unreliable", "unreliable.async"):
            poll(lambda queue=queue: has_messages(stack, queue), within=30)
        relay = UnreliableRelay(stack, open_channel, seed=48)

        def is_done():
            relay.step()
            return calls(receiver).keys() == expected.keys() and not relay.delayed

        poll(is_done, within=60)
    assert relay.copies.keys() == {0, 1, 2, 3}
    poll(lambda: stack.depth("relayed.unreliable") == stack.depth("relayed.unreliable.async") == 0)
    assert_executed_once(stack, receiver, tasks, expected)


def has_messages(stack, queue):
    try:
        return stack.depth(queue) > 0
    except NotFound:
        return False
