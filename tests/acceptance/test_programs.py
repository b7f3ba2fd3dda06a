"""`shell.run` on a real worker: its time limits, and that no process remains if the worker's process dies."""

import os
import signal
from pathlib import Path

import psutil
import pytest
from support.stack_runs import with_modules
from support.stores import poll

pytestmark = pytest.mark.parametrize("stack", ["redis"], indirect=True)

STUBBORN = (
    "trap '' TERM; (trap '' TERM; setsid sh -c 'trap \"\" TERM; echo detached; while :; do sleep 1; done') &"
    " while :; do sleep 1; done"
)


@pytest.fixture(scope="module", autouse=True)
def worker(stack):
    stack.start_worker(PUNCTUAL_SHELL="on", **with_modules("early_leftovers"))
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=30)


def processes(run):
    """Return the processes that have the id of the run in their environment."""
    pids = []
    for environ in Path("/proc").glob("[0-9]*/environ"):
        try:
            if f"PUNCTUAL_RUN={run['id']}".encode() in environ.read_bytes().split(b"\0"):
                pids.append(int(environ.parent.name))
        except OSError:
            continue
    return pids


def program(stack, *argv, **fields):
    return stack.create(target="shell.run", kwargs={"argv": list(argv)}, schedule={"type": "now"}, **fields)


def started(stack, task):
    """Return the run of a task when the program and its children have started."""
    [run] = poll(lambda: [run for run in stack.runs(task) if run["state"] == "running"], 15)
    poll(lambda: len(processes(run)) >= 4, 15)
    return run


def test_a_program_runs_without_the_secrets_of_the_worker(stack):
    [run] = stack.ended(program(stack, "env"))
    assert run["state"] == "succeeded"
    printed = stack.api.get(f"/runs/{run['id']}/output").text
    assert f"PUNCTUAL_RUN={run['id']}\n" in printed
    for name in ("DATABASE_URL", "REDIS_URL", "BROKER_URL", "SECRET_KEY", "PUNCTUAL_ADMIN_KEY"):
        assert name not in printed


def test_a_program_that_exceeds_its_timeout_is_ended_with_its_children_and_the_run_says_timeout(stack):
    child = next(iter(stack.nodes["worker", 1].container.process.children())).pid
    [run] = stack.ended(program(stack, "sh", "-c", STUBBORN, timeout=8))
    assert (run["state"], run["reason"]) == ("failed", "timeout")
    assert run["error"]["traceback"] is None
    assert stack.api.get(f"/runs/{run['id']}/output").text == "detached\n"
    assert processes(run) == []
    assert psutil.pid_exists(child)  # the soft limit was sufficient, so the worker's process was not killed


def test_no_process_of_a_program_remains_if_the_workers_process_is_killed(stack):
    run = started(stack, program(stack, "sh", "-c", STUBBORN, retry={"max_lost": 0}))
    victim = next(
        parent for pid in processes(run) for parent in psutil.Process(pid).parents() if is_child(stack, parent)
    )
    os.kill(victim.pid, signal.SIGKILL)
    poll(lambda: processes(run) == [], 10)
    ended = poll(lambda: stack.api.get(f"/runs/{run['id']}").json()["reason"], 20)
    assert ended == "lost"


def is_child(stack, process):
    return process.ppid() == stack.nodes["worker", 1].container.process.pid


def test_helpers_may_finish_and_the_wait_for_a_daemon_does_not_cause_a_timeout(stack):
    task = program(stack, "bash", "-c", "setsid sleep 300 & exec > >(sleep 0.3; cat); echo last line", timeout=60)
    [run] = stack.ended(task)
    assert (run["state"], run["result"]["stdout"], run["result"]["killed"]) == ("succeeded", "last line\n", ["sleep"])
    assert "Punctual killed sleep" in stack.api.get(f"/runs/{run['id']}/output").text
    assert processes(run) == []


def test_a_run_names_the_process_that_it_waits_for(stack, tmp_path):
    script = f"(until [ -e {tmp_path}/go ]; do sleep 0.1; done; seq 3 >{tmp_path}/out) | cat &"
    task = program(stack, "bash", "-c", script)
    [run] = poll(lambda: stack.runs(task))
    poll(lambda: "Waiting for bash, cat" in stack.api.get(f"/runs/{run['id']}/output").text)
    (tmp_path / "go").touch()
    assert (stack.ended(task)[0]["state"], (tmp_path / "out").read_text()) == ("succeeded", "1\n2\n3\n")
