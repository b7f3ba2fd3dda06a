"""The number of processes of a worker with a real stack: it grows with the waiting runs, and shrinks later."""

import os
import re
import time

import pytest
from support.stack_runs import all_ended, burst, children, states, with_modules
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

POOL = {"PUNCTUAL_ASYNC_PROCESSES": "0"} | with_modules("blocking")
"""Disables event loop processes, so that all children of a worker belong to its pool."""

CYCLES = int(os.environ.get("SCALING_CYCLES", "2"))
"""How often the worker grows and shrinks. Set SCALING_CYCLES=200 for a long trial."""


@pytest.fixture
def worker(stack):
    """Return a function that starts a worker with 2 to 8 processes. At the end it must have logged no error."""

    def start(**env):
        stack.start_worker(options="--autoscale=8,2", **POOL, **env)
        poll(lambda: size(stack) == 2)

    yield start
    stack.stop("worker")
    assert logged(stack, "(?m)^.*(?:WorkerLost|exited with|ERROR).*$") == []


def size(stack):
    return len(children(stack))


def logged(stack, pattern):
    return re.findall(pattern, stack.nodes["worker", 1].logs())


def test_a_worker_grows_to_eight_processes_for_twenty_long_runs(stack, worker, gate):
    worker(PUNCTUAL_AUTOSCALE_COOLDOWN="2")
    start = time.monotonic()
    tasks = gate.hold(20)
    poll(lambda: size(stack) == 8, within=30, every=0.1)
    print(f"8 processes after {time.monotonic() - start:.1f} s")
    assert stack.control("stats")["pool"]["max-concurrency"] == 8
    assert logged(stack, r"from \d to 8 processes: \d+ wait")
    gate.open()
    poll(lambda: all_ended(stack, tasks), within=40, every=0.3)
    poll(lambda: size(stack) == 2, within=15, every=0.1)
    poll(lambda: logged(stack, r"from 8 to \d processes: at most \d needed for \d s"))


def test_a_worker_without_options_scales_within_the_limits_of_the_settings(stack, gate):
    bounds = {"PUNCTUAL_WORKER_MIN_PROCESSES": "1", "PUNCTUAL_WORKER_MAX_PROCESSES": "3"}
    stack.start_worker(**POOL, **bounds, PUNCTUAL_AUTOSCALE_COOLDOWN="1")
    poll(lambda: size(stack) == 1)  # it may have grown for the canaries
    tasks = gate.hold(6)
    poll(lambda: size(stack) == 3, within=30, every=0.1)
    gate.open()
    poll(lambda: all_ended(stack, tasks), within=40, every=0.3)
    stack.stop("worker")


def test_a_number_of_processes_in_the_options_is_fixed(stack):
    stack.start_worker(options="--concurrency=1", **POOL)
    assert "autoscaler" not in stack.control("stats")
    assert size(stack) == 1
    stack.stop("worker")


def test_changed_limits_of_a_running_worker_apply_immediately(stack, worker, gate):
    worker(PUNCTUAL_AUTOSCALE_COOLDOWN="60")
    stack.control("autoscale", max=10, min=3)
    poll(lambda: size(stack) == 3, within=10, every=0.1)
    tasks = gate.hold(10)
    poll(lambda: size(stack) == 10, within=30, every=0.1)  # more than the original maximum
    poll(lambda: len([state for state, _ in states(stack, tasks) if state == "running"]) == 10, within=10, every=0.1)
    gate.open()
    poll(lambda: all_ended(stack, tasks), within=40, every=0.3)
    stack.control("autoscale", max=4, min=2)
    poll(lambda: size(stack) <= 4, within=10, every=0.1)
    assert {attempt for _, attempt in states(stack, tasks)} == {1}


def test_no_run_is_lost_while_a_worker_grows_and_shrinks_repeatedly(stack, worker, gate):
    worker(PUNCTUAL_AUTOSCALE_COOLDOWN="0.2")
    tasks, scale_ups = set(), 0
    for _ in range(CYCLES):
        tasks |= gate.hold(6)
        poll(lambda: size(stack) >= 6, within=30, every=0.1)
        gate.open()
        # Runs are sent to some processes while others exit.
        while size(stack) > 2:
            tasks |= burst(stack, 1, seconds=0)
            time.sleep(0.1)
        scale_ups += 1
    poll(lambda: all_ended(stack, tasks), within=60, every=1)
    assert {attempt for _, attempt in states(stack, tasks)} == {1}
    print(f"{scale_ups} cycles, {len(tasks)} runs")
