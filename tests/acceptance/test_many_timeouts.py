"""Many timeouts at random moments, in code that logs, prints and starts programs, leave nothing behind."""

import random
from contextlib import suppress
from uuid import uuid4

import psutil
import pytest
from support.jobs import FOLDER, OWN, Job, connect, ended, outcomes
from support.stores import ON_ONE_BROKER, ROOT, poll

pytestmark = ON_ONE_BROKER

AT_ONCE = 12
"""Runs of the test at the same time. More would leave them no processor time before their timeout."""

COMMAND = 'while :; do echo row; sleep 300 | grep "$0" & sleep 0.1; done'


@pytest.fixture(scope="module", autouse=True)
def worker(stack):
    modules = {"PUNCTUAL_TASK_MODULES": "behaviours", "PYTHONPATH": f"{ROOT}:{FOLDER}"}
    stack.start_worker(PUNCTUAL_SHELL="on", PUNCTUAL_AUTOSCALE_COOLDOWN="2", **modules)
    poll(lambda: "thread.behave" in stack.api.get("/targets").text, within=60)
    stack.api.put("/limits/few", json={"concurrency": AT_ONCE}).raise_for_status()


def usage(stack):
    """Return the threads of each process of the worker, and its descriptors."""
    worker = stack.nodes["worker", 1].container.process
    with suppress(psutil.NoSuchProcess):
        return {each.pid: (each.num_threads(), each.num_fds()) for each in (worker, *worker.children(recursive=True))}
    return usage(stack)


def programs(marker):
    return [each for each in psutil.process_iter(["cmdline"]) if marker in " ".join(each.info["cmdline"] or ())]


def time_out(stack, executor, count, marker):
    """Let runs reach their timeouts. Return the number of runs for each reason and attempt."""
    call = {"target": f"{executor}.behave", "args": ["work", marker]}
    if executor == "command":
        call = {"target": "shell.run", "args": [["sh", "-c", COMMAND, marker]]}
    fields = call | {"schedule": {"type": "now"}, "limit": "few"}
    items = [fields | {"timeout": round(random.uniform(1, 1.3), 3)} for _ in range(count)]
    tasks = stack.api.post("/tasks/bulk", json={"items": items}, timeout=60).raise_for_status().json()["items"]
    query = """
        SELECT reason, attempt, count(*) FROM runs WHERE task_id = ANY(%s) AND finished_at IS NOT NULL GROUP BY 1, 2
    """
    with connect(stack) as connection:
        connection.autocommit = True

        def count_ended():
            rows = connection.execute(query, [[task["id"] for task in tasks]]).fetchall()
            return rows if sum(row[2] for row in rows) == count else None

        return poll(count_ended, within=60 + count / 2, every=0.5)


@pytest.mark.parametrize("count", [24, pytest.param(1000, marks=[pytest.mark.campaign, pytest.mark.timeout(1800)])])
@pytest.mark.parametrize("executor", [*OWN, "command"])
def test_timeouts_at_random_moments_leave_nothing_behind(stack, tmp_path, executor, count):
    marker, idle = uuid4().hex, usage(stack)
    bystander = Job(stack, executor, tmp_path, "job" if executor == "command" else "log", timeout=3600)
    poll(bystander.events, within=30)
    try:
        assert time_out(stack, executor, count, marker) == [("timeout", 1, count)]
        assert programs(marker) == []
    finally:
        bystander.end()
    assert outcomes(ended(stack, bystander.task)) == ["succeeded"]

    def is_idle():
        now = usage(stack)
        # A younger process has inherited the pipes of the pool at its fork, so only older ones can be compared.
        # Connections, and the threads that watch them, are opened at their first use.
        return len(now) <= len(idle) and all(
            now[pid][0] <= idle[pid][0] + 3 and now[pid][1] <= idle[pid][1] + 8 for pid in now.keys() & idle.keys()
        )

    try:
        poll(is_idle, within=30, every=0.5)
    finally:
        print(f"threads and descriptors by process: {idle} before, {usage(stack)} afterwards")
