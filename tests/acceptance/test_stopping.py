"""Stopping a worker: no run is lost or failed, and waiting runs continue on another worker immediately."""

import os
import signal
import time
from contextlib import ExitStack
from datetime import datetime

import psutil
import pytest
from kombu import Queue
from support.ports import free_port
from support.stack_runs import all_ended, burst, running, states, with_modules
from support.stores import ON_ONE_BROKER, SLOWDOWN, poll

from app.process import deadline
from drill import tcp_proxy

pytestmark = ON_ONE_BROKER

ROUNDS = 5 if "DRILL" in os.environ else 1
"""Repetitions of the test that sends SIGTERM to three workers and their pool processes."""

MODULES = with_modules("blocking", "slow_exit")


@pytest.fixture(scope="module", autouse=True)
def no_worker_and_one_beat(stack):
    stack.stop("worker")
    stack.stop("beat", 2)


@pytest.fixture
def worker(stack):
    """Return a function that starts a worker with one process, which prefetches up to four messages."""
    started = []

    def start(number, **env):
        node = stack.start("worker", number, options="--concurrency=1 --prefetch-multiplier=4", **MODULES, **env)
        started.append(number)
        poll(node.ready, within=60)
        return node

    yield start
    for number in started:
        stack.stop("worker", number)


def sleeper(stack, seconds, **fields):
    return stack.create(target="debug.sleep", kwargs={"seconds": seconds}, schedule={"type": "now"}, **fields)


def large_calls(stack, count):
    """Send calls that are larger than a pipe, so that a worker writes them to its processes in several parts."""
    for _ in range(count):
        stack.app.send_task("debug.echo", ["x" * 300_000], queue=Queue("default", no_declare=True), ignore_result=True)


def test_a_run_that_exceeds_the_grace_period_is_requeued_without_counting_as_an_attempt(stack, worker):
    nodes = {number: worker(number, PUNCTUAL_SHUTDOWN_GRACE="1") for number in (1, 2)}
    numbers = {node.hostname(): number for number, node in nodes.items()}
    task = sleeper(stack, 600)  # only one attempt is allowed
    first = poll(lambda: running(stack, task))[0]["worker"]
    stack.api.patch(f"/tasks/{task['id']}", json={"kwargs": {"seconds": 0}}).raise_for_status()  # for the repetition
    start = time.monotonic()
    assert stack.stop("worker", numbers.pop(first)) == 0
    print(f"the worker was gone after {time.monotonic() - start:.1f} s of a grace of 1 s")
    [run] = stack.ended(task)
    details = stack.api.get(f"/runs/{run['id']}").json()
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["requeued", "succeeded"]
    assert (details["state"], details["reason"], details["error"]) == ("succeeded", None, None)
    assert [attempt["worker"] for attempt in details["attempts"]] == [first, *numbers]
    requeued, repeated = details["attempts"]
    pause = datetime.fromisoformat(repeated["started_at"]) - datetime.fromisoformat(requeued["finished_at"])
    assert pause.total_seconds() > 1.5  # the first attempt may clean up for 2 s


def test_a_stopping_worker_requeues_waiting_runs_immediately_and_finishes_the_current_one(stack, worker, gate):
    worker(3, PUNCTUAL_SHUTDOWN_GRACE="120")
    [first] = [{"id": task} for task in gate.hold(1)]
    poll(lambda: running(stack, first))
    waiting = burst(stack, 3, seconds=0)
    poll(lambda: {state for state, _ in states(stack, waiting)} == {"queued"})
    poll(lambda: stack.depth() <= 1)  # if the worker has also fetched a canary, one of the others remains
    stack.stop("beat", sig=signal.SIGKILL)  # it would send the runs again, and hide a worker that keeps them
    try:
        stack.nodes["worker", 3].kill(signal.SIGTERM)
        start = time.monotonic()
        poll(lambda: stack.depth() >= 3, within=12)  # one of the messages may be a canary
        print(f"what waited was back after {time.monotonic() - start:.1f} s")
        assert running(stack, first)
    finally:
        gate.open()
        stack.start("beat")
    assert stack.nodes["worker", 3].container.wait(within=40) == 0
    [run] = stack.ended(first, within=1)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    worker(4)
    poll(lambda: all_ended(stack, waiting))
    assert {attempt for _, attempt in states(stack, waiting)} == {1}
    stack.stop("worker", 4)


def test_rolling_restarts_under_load_lose_no_run(stack, worker):
    worker(5)
    worker(6)
    tasks = set()
    for number in (7, 8, 9):
        tasks |= burst(stack, 30, seconds=0.05)
        worker(number)
        tasks |= burst(stack, 30, seconds=0.05)
        assert stack.stop("worker", number - 2) == 0
    poll(lambda: all_ended(stack, tasks), within=20, every=0.2)
    assert {attempt for _, attempt in states(stack, tasks)} == {1}


def test_a_second_worker_with_the_same_name_starts_normally_and_both_work(stack):
    ends = []
    for number in (11, 12):
        start = time.monotonic()
        poll(stack.start("worker", number, "--concurrency=1 --hostname=same@here", **MODULES).ready, within=60)
        ends.append(time.monotonic() - start)
    print(f"ready after {ends[0]:.1f} and {ends[1]:.1f} s")
    assert ends[1] < SLOWDOWN * (ends[0] + 10)
    task = sleeper(stack, 0)
    [run] = stack.ended(task)
    assert run["state"] == "succeeded"
    for number in (11, 12):
        assert not stack.nodes["worker", number].container.has_ended()
        assert stack.stop("worker", number) == 0
        assert "Traceback" not in stack.tail("worker", number, lines=1000)


@pytest.mark.parametrize("number", range(100, 100 + 10 * ROUNDS, 10))
def test_a_signal_to_the_whole_process_group_ends_workers_in_time_and_loses_no_run(stack, number):
    """This is the default of systemd: the pool processes end while messages are written to them."""
    # the grace period is far longer than the wait below, because no worker may need it
    workers = [stack.start("worker", number + n, "--concurrency=2", PUNCTUAL_SHUTDOWN_GRACE="120") for n in range(3)]
    for node in workers:
        poll(node.ready, within=60)
    large_calls(stack, 40)
    body = {"target": "debug.echo", "schedule": {"type": "now"}, "retry": {"max_attempts": 5}}
    items = [body | {"kwargs": {"text": "x" * 30_000}}] * 100 + [body] * 200
    tasks = {task["id"] for task in stack.api.post("/tasks/bulk", json={"items": items}).json()["items"]}
    large_calls(stack, 40)
    start = time.monotonic()
    for node in workers:
        os.killpg(node.container.process.pid, signal.SIGTERM)
    codes = [node.container.wait(within=20 * SLOWDOWN) for node in workers]
    print(f"exit codes {codes} after {time.monotonic() - start:.1f} s; 1 says that the deadline ended it")
    poll(stack.start("worker", number + 3, "--concurrency=2").ready, within=60)
    poll(lambda: all_ended(stack, tasks), within=40, every=0.2)
    stack.stop("worker", number + 3)


@pytest.fixture
def stalled(stack, worker):
    """A worker with a long grace period, and its only pool process, which is suspended as on an overloaded machine."""
    node = worker(20, PUNCTUAL_SHUTDOWN_GRACE="120")
    stack.ended(sleeper(stack, 0))
    process = psutil.Process(stack.control("stats")["pool"]["processes"][0])
    stack.stop("beat", sig=signal.SIGKILL)  # a canary would occupy the process
    poll(lambda: not (stack.depth() or stack.control("reserved") or stack.control("active")))
    process.suspend()
    yield node, process
    stack.start("beat")


def stop_without_acknowledgement(stack, node):
    """Stop a worker that has sent a call to its suspended process. Return when the call is back in its queue."""
    poll(lambda: stack.control("reserved"))
    node.kill(signal.SIGTERM)
    poll(lambda: stack.depth() > 0)


def test_a_stopping_worker_does_not_wait_for_a_process_whose_result_nobody_reads(stack, stalled):
    node, process = stalled
    stack.app.send_task("debug.echo", queue=Queue("default", no_declare=True), ignore_result=True)
    stop_without_acknowledgement(stack, node)
    time.sleep(1)  # Celery forgets the call a moment after it has returned the message
    process.resume()
    assert node.container.wait(within=20 * SLOWDOWN) == 0  # billiard's process would wait for an hour, see `slow_exit`


def test_a_stopping_worker_does_not_wait_for_room_in_the_pipe_of_a_dead_process(stack, stalled):
    node, process = stalled
    large_calls(stack, 1)
    stop_without_acknowledgement(stack, node)
    process.kill()
    assert node.container.wait(within=20 * SLOWDOWN) == 0


@pytest.fixture
def silence(stack):
    """A stack that uses proxies, and a function that stops all answers from the databases and the broker."""
    env = {
        "DATABASE_URL": tcp_proxy.database(stack.env["DATABASE_URL"]),
        "REDIS_URL": tcp_proxy.server(stack.env["REDIS_URL"]),
        "BROKER_URL": tcp_proxy.server(stack.env["BROKER_URL"]),
    }
    with ExitStack() as silent:
        yield (
            {name: url for name, (_, url) in env.items()},
            lambda: [silent.enter_context(link.silent()) for link, _ in env.values()],
        )
    for link, _ in env.values():
        link.close()


def test_every_process_stops_in_time_while_no_database_and_no_broker_answers(stack, silence):
    env, begin = silence
    ports = {"PORT": str(free_port()), "FLOWER_PORT": str(free_port()), "FLOWER_BASIC_AUTH": "user:password"}
    kinds = ("web", "beat", "worker", "flower")
    nodes = {kind: stack.start(kind, 30, **env, **ports, PUNCTUAL_SHUTDOWN_GRACE="2") for kind in kinds}
    poll(nodes["worker"].ready, within=60)
    # the beats that other tests have killed stay in the list for a minute
    poll(lambda: sum(beat["present"] for beat in stack.api.get("/cluster").json()["beats"]) == 2, within=30)
    poll(lambda: "Booting worker" in nodes["web"].container.logs(), within=30)
    poll(lambda: "Visit me" in nodes["flower"].container.logs(), within=30)
    task = sleeper(stack, 600, retry={"max_lost": 0})  # a repetition would occupy the worker of the next module
    poll(lambda: running(stack, task))
    begin()
    time.sleep(1)
    start = time.monotonic()
    for node in nodes.values():
        node.kill(signal.SIGTERM)
    for kind, node in nodes.items():
        code = node.container.wait(within=max(0, start + 2 + deadline.FORCE_AFTER + 7 * SLOWDOWN - time.monotonic()))
        print(f"{kind} ended with code {code} after {time.monotonic() - start:.1f} s")
