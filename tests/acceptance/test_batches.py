"""Batches on real processes: a run that kills or blocks its process affects only itself."""

import os
import signal
import time

import psycopg
import pytest
from support.stack import at
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

MODULE = '''
import os, signal, time
from celery import shared_task

@shared_task(name="member")
def member(behaviour=None):
    """Behave as the argument says. With a path, hang until that file exists."""
    if behaviour == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    while behaviour and behaviour.startswith("/") and not os.path.exists(behaviour):
        time.sleep(0.1)
    if behaviour == "slow":
        time.sleep(0.05)
'''


@pytest.fixture(scope="module")
def batching_stack(stack, tmp_path_factory):
    """The stack with a target whose behaviour the tests choose."""
    folder = tmp_path_factory.mktemp("member")
    (folder / "members.py").write_text(MODULE)
    path = os.pathsep.join([str(folder), stack.env.get("PYTHONPATH", "")])
    env = {"PUNCTUAL_TASK_MODULES": "members", "PYTHONPATH": path}
    stack.start_worker(**env)
    poll(lambda: "member" in {target["name"] for target in stack.api.get("/targets").json()["items"]}, within=30)
    yield stack, env
    stack.stop("worker")  # the next module starts the usual one


def set_short_duration(stack):
    """Make the target count as quick, however busy this machine is."""
    time.sleep(1)  # meanwhile the worker stores the duration of earlier runs
    url = stack.env["DATABASE_URL"].replace("+psycopg", "")
    with psycopg.connect(url) as connection:
        connection.execute("UPDATE targets SET duration = '1 ms' WHERE name = 'member'")


def register(stack, behaviours, target="member", **fields):
    """Create a task per entry, all due at the same time. Return their ids in that order."""
    set_short_duration(stack)
    slot = at(4)  # beats read the durations every 2 s
    items = [
        {"target": target, "kwargs": {"behaviour": behaviour}, "schedule": {"type": "once", "at": slot}} | fields
        for behaviour in behaviours
    ]
    answer = stack.api.post("/tasks/bulk", json={"items": items})
    assert answer.status_code == 201, answer.text
    return [task["id"] for task in answer.json()["items"]]


def runs_of(stack, ids, since):
    runs, after = {}, None
    while True:
        query = {"since": since, "limit": 200} | ({"after": after} if after else {})
        page = stack.api.get("/runs", params=query).json()
        runs |= {run["task_id"]: run for run in page["items"]}
        after = page["next"]
        if not after:
            return [runs.get(task) for task in ids]


def all_ended(stack, ids, since):
    runs = runs_of(stack, ids, since)
    ended = all(run and run["state"] in {"succeeded", "failed", "cancelled"} for run in runs)
    return runs if ended else None


def requeue_count(stack):
    """Return how often the worker has requeued the other runs of a message."""
    return stack.tail("worker", lines=100_000).count("behind a slow or dead one")


def behaviours(behaviour, count=60, position=20):
    return [behaviour if number == position else None for number in range(count)]


def until_requeued(stack, check):
    """Repeat a check until the worker has requeued runs. If the bad run is the last of its batch, there are none."""
    before = requeue_count(stack)
    for _ in range(4):
        check()
        if requeue_count(stack) > before:
            return
    pytest.fail("none of the runs were sent in a batch")


def test_if_a_run_kills_its_process_the_others_of_the_batch_succeed(batching_stack):
    stack, _ = batching_stack

    def check():
        since = at(0)
        ids = register(stack, behaviours("kill"))
        runs = poll(lambda: all_ended(stack, ids, since), within=30, every=0.2)
        killed, others = runs[20], runs[:20] + runs[21:]
        assert (killed["state"], killed["reason"], killed["attempt"]) == ("failed", "lost", 3)
        assert {(run["state"], run["attempt"]) for run in others} == {("succeeded", 1)}
        assert max(run["lateness_ms"] for run in others) < 10_000

    until_requeued(stack, check)


def test_a_run_that_hangs_delays_the_others_of_its_batch_by_seconds_only(batching_stack, tmp_path_factory):
    stack, _ = batching_stack

    def check():
        since = at(0)
        end = tmp_path_factory.mktemp("hang") / "end"
        ids = register(stack, behaviours(str(end)))
        try:
            poll(lambda: all_ended(stack, ids[:20] + ids[21:], since), within=15, every=0.2)
        finally:
            end.touch()
        runs = poll(lambda: all_ended(stack, ids, since), within=40, every=0.2)
        assert {(run["state"], run["attempt"]) for run in runs} == {("succeeded", 1)}
        assert max(run["lateness_ms"] for run in runs) < 10_000

    until_requeued(stack, check)


def test_no_run_is_lost_if_a_worker_dies_during_a_batch(batching_stack, tmp_path):
    stack, env = batching_stack
    since = at(0)
    # Only a run that the heartbeat has seen counts as an attempt.
    # The run that hangs is still there to be seen if the test stalls while the others are executed.
    ids = register(stack, ["slow"] * 119 + [str(tmp_path / "end")], retry={"max_attempts": 2})
    poll(lambda: any(run and run["state"] == "running" for run in runs_of(stack, ids, since)), within=20)
    stack.stop("worker", sig=signal.SIGKILL)
    (tmp_path / "end").touch()
    stack.start("worker", **env)
    runs = poll(lambda: all_ended(stack, ids, since), within=60, every=0.5)
    assert {run["state"] for run in runs} == {"succeeded"}
    assert max(run["attempt"] for run in runs) <= 2
