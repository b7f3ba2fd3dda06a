"""The maximums of runs and memory for each pool process, on real processes."""

import os
from collections import Counter

import psycopg
import pytest
from support.stack import at
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

MODULE = """
import os
from functools import cache
from celery import shared_task

leaked = []

@shared_task(name="leak")
def leak(path, megabytes=0):
    leaked.append(b"x" * megabytes * 1024**2)
    with open(path, "a") as file:
        file.write(f"{os.getpid()}\\n")

@cache
def enter(folder):
    os.chdir(folder)

@shared_task(name="export")
def export(path, megabytes):
    enter(os.path.dirname(path))
    assert os.getcwd() == os.path.dirname(path)
    leak(path)

@shared_task(name="send_calls")
def send_calls(path, count):
    for _ in range(count):
        leak.apply_async([path], ignore_result=True)
"""


@pytest.fixture
def start_worker(stack, tmp_path):
    def start(options="", **env):
        (tmp_path / "leaks.py").write_text(MODULE)
        path = os.pathsep.join([str(tmp_path), stack.env.get("PYTHONPATH", "")])
        stack.start_worker(options=options, PUNCTUAL_TASK_MODULES="leaks", PYTHONPATH=path, **env)
        poll(lambda: "leak" in {target["name"] for target in stack.api.get("/targets").json()["items"]}, within=30)

    return start


def burst(stack, file, count, megabytes=0, target="leak"):
    """Execute runs that share messages, and check that each starts once and in time. Return the runs per process."""
    with psycopg.connect(stack.env["DATABASE_URL"].replace("+psycopg", ""), autocommit=True) as connection:
        connection.execute("UPDATE targets SET duration = '1 ms' WHERE name = %s", [target])
        schedule = {"type": "once", "at": at(3)}  # beats read the durations every 2 s
        task = {"target": target, "args": [str(file), megabytes], "schedule": schedule}
        ids = [each["id"] for each in stack.api.post("/tasks/bulk", json={"items": count * [task]}).json()["items"]]
        query = """
            SELECT state, attempt, started_at < scheduled_for + '10 s' FROM runs
            WHERE task_id = ANY(%s::uuid[]) AND finished_at IS NOT NULL
        """
        poll(lambda: connection.execute(query, [ids]).rowcount == count, within=60)
        assert set(connection.execute(query, [ids])) == {("succeeded", 1, True)}
    runs = Counter(file.read_text().split())
    assert runs.total() == count
    return runs.values()


def test_each_run_of_a_burst_and_each_call_gets_a_new_process(stack, start_worker, tmp_path):
    start_worker(PUNCTUAL_WORKER_MAX_TASKS_PER_CHILD="1")
    assert max(burst(stack, tmp_path / "runs", 10)) == 1

    calls = tmp_path / "calls"
    calls.touch()
    stack.api.post("/tasks", json={"target": "send_calls", "args": [str(calls), 6], "schedule": {"type": "now"}})
    poll(lambda: len(calls.read_text().split()) == 6, within=30)
    assert len(set(calls.read_text().split())) == 6


def test_each_run_of_a_burst_that_changes_the_directory_executes_once_in_a_new_process(stack, start_worker, tmp_path):
    start_worker()
    assert max(burst(stack, tmp_path / "runs", 10, target="export")) == 1
    assert "export has changed the working directory" in stack.tail("worker", lines=1000)


def test_the_option_of_the_worker_wins_and_also_counts_runs(stack, start_worker, tmp_path):
    start_worker("--max-tasks-per-child=10", PUNCTUAL_WORKER_MAX_TASKS_PER_CHILD="1")
    assert max(burst(stack, tmp_path / "runs", 60)) == 10


def test_a_process_is_replaced_only_above_its_maximum_of_memory(stack, start_worker, tmp_path):
    start_worker("--concurrency=1", PUNCTUAL_WORKER_MAX_MEMORY_PER_CHILD=str(250 * 1024))
    assert max(burst(stack, tmp_path / "small", 3)) == 3
    assert max(burst(stack, tmp_path / "large", 3, megabytes=250)) == 1
    assert "exceeds its memory maximum after leak" in stack.tail("worker", lines=1000)
