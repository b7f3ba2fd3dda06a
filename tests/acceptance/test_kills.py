"""Pool processes and workers are killed at random under load. Every run must end, and interrupted runs continue."""

import os
import random
import signal
import statistics
import time
from datetime import UTC, datetime
from itertools import pairwise

import pytest
from support.stores import ON_ONE_BROKER, poll

pytestmark = [pytest.mark.promise, ON_ONE_BROKER]

KILLS = int(os.environ.get("KILLS", "1"))
"""The number of each kind of kill. Set KILLS=50 for a long trial, which needs a machine without other work."""

IS_LONG = KILLS > 1
PER_SECOND = 50 if IS_LONG else 10
WITHIN = 5.0 if IS_LONG else 30.0
"""Seconds after a kill in which interrupted runs must have started again."""

WORKERS = (1, 2)


@pytest.fixture(autouse=True)
def workers(stack):
    for number in WORKERS:
        start_worker(stack, number)


def start_worker(stack, number):
    stack.start_worker(number, "--concurrency=2")


def kill_process(stack, number):
    """Kill one of a worker's processes, which replaces it. Return the time."""
    victims = poll(stack.nodes["worker", number].container.process.children, within=20)
    random.choice(victims).kill()
    return datetime.now(UTC)


def kill_worker(stack, number):
    """Kill a worker with its processes, and start another one as a supervisor would. Return the time."""
    stack.stop("worker", number, sig=signal.SIGKILL)
    at = datetime.now(UTC)
    start_worker(stack, number)
    return at


def restart_delays(stack, interrupted, kills):
    """Return the seconds from each kill that interrupted an attempt to the start of the next attempt."""
    for run in interrupted:
        tries = stack.api.get(f"/runs/{run['id']}").json()["attempts"]
        for attempt, following in pairwise(tries):
            assert attempt["outcome"] == "lost"
            began, again = (datetime.fromisoformat(each["started_at"]) for each in (attempt, following))
            waited = (again - min(at for at in kills if at >= began)).total_seconds()
            if waited > WITHIN:
                print(f"\nlong: {run['id']}", attempt, following, [at for at in kills if began <= at <= again])
            yield waited


def test_every_run_ends_once_and_interrupted_runs_start_again_in_time(stack, task_of):
    fields = {
        "target": "debug.sleep",
        "kwargs": {"seconds": 0.02},
        "schedule": {"type": "interval", "every": 1},
        "overlap": "allow",
        "catchup": {"policy": "all"},
        "retry": {"max_attempts": 5, "backoff": 0},
    }
    tasks = [task_of(**fields) for _ in range(PER_SECOND)]
    killing_functions = [kill_process, kill_worker] * KILLS
    random.shuffle(killing_functions)
    kills = []
    for kill in killing_functions:
        time.sleep(random.uniform(0.5, 2.5))
        kills.append(kill(stack, random.choice(WORKERS)))
    for task in tasks:
        stack.api.post(f"/tasks/{task['id']}/pause").raise_for_status()
    runs = [run for task in tasks for run in stack.ended(task, within=60)]
    assert {run["state"] for run in runs} == {"succeeded"}
    assert len({(run["task_id"], run["scheduled_for"]) for run in runs}) == len(runs)
    interrupted = [run for run in runs if run["attempt"] > 1]
    waited = list(restart_delays(stack, interrupted, kills))
    print(f"{len(kills)} kills, {len(runs)} runs, {len(waited)} attempts interrupted", end="")
    print(f"; again after {statistics.median(waited):.1f} s, {max(waited):.1f} s at most" if waited else "")
    assert max(waited, default=0) <= WITHIN
