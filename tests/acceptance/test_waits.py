"""`upstream.wait` on real processes: drains, stops, kills, the pool, and a user's target of the same name."""

import re
import signal
import subprocess

import pytest
from support.stores import ROOT, poll

WAIT = "upstream.wait"
MANUAL, NOW = {"type": "manual"}, {"type": "now"}


def start_wait(stack, **fields):
    first = stack.create(schedule=MANUAL)
    return first, stack.create(target=WAIT, kwargs={"tasks": [first["name"]]}, schedule=NOW, **fields)


def waiting(stack, task, attempt):
    """Return the text of the progress, once this attempt has reported one."""

    def look():
        runs = [stack.api.get(f"/runs/{run['id']}").json() for run in stack.runs(task)]
        return [run["progress"]["text"] for run in runs if run["attempt"] == attempt and run["progress"]]

    return poll(look, within=60, every=0.2)[0]


def finish(stack, first, wait):
    assert stack.api.post(f"/tasks/{first['id']}/run").is_success
    assert stack.ended(wait, within=60)[0]["state"] == "succeeded"


def test_a_wait_holds_up_no_drain_and_continues_in_another_worker(stack):
    first, wait = start_wait(stack, timeout=7200)
    assert waiting(stack, wait, 1) == f"Waiting for {first['name']} (no run in this period)"
    assert stack.stop("worker", sig=signal.SIGUSR2) == 0
    stack.start("worker")
    waiting(stack, wait, 2)
    finish(stack, first, wait)


@pytest.mark.slow
def test_a_wait_needs_no_grace_period_and_survives_a_kill(stack):
    stack.start_worker(PUNCTUAL_SHUTDOWN_GRACE="600")
    first, wait = start_wait(stack, timeout=7200)
    waiting(stack, wait, 1)
    assert stack.stop("worker") == 0
    stack.start("worker")
    waiting(stack, wait, 2)
    stack.stop("worker", sig=signal.SIGKILL)
    stack.start("worker")
    waiting(stack, wait, 3)
    finish(stack, first, wait)


@pytest.mark.slow
@pytest.mark.parametrize("loops", ["1", "0"])
def test_a_wait_names_the_missing_task_at_its_timeout_also_without_event_loops(stack, loops):
    stack.start_worker(PUNCTUAL_ASYNC_PROCESSES=loops)
    first, wait = start_wait(stack, timeout=5)
    [run] = stack.ended(wait, within=60)
    assert run["error"]["message"] == f"Still waiting at the timeout for {first['name']} (no run in this period)."
    finish(stack, *start_wait(stack))


@pytest.mark.thorough
def test_the_guides_recipe_notices_a_missing_heartbeat(stack, tmp_path):
    section = (ROOT / "docs/guides/chains.md").read_text().partition("## Monitor a job that runs elsewhere")[2]
    setup, job = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[:2]
    path = f"{ROOT / 'script'}:{stack.env['PATH']}"
    env = stack.env | {"PATH": path, "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}", "NO_PROXY": "*", "no_proxy": "*"}

    def shell(script, key, **more):
        given = env | {"PUNCTUAL_KEY": key} | more
        return subprocess.run(
            ["sh", "-ec", script], cwd=tmp_path, env=given, capture_output=True, text=True, check=False
        )

    created = shell(setup, stack.env["PUNCTUAL_ADMIN_KEY"])
    assert created.returncode == 0, created.stderr
    done, wait = (
        stack.api.get("/tasks", params={"q": name}).json()["items"][0] for name in ("backup-done", "backup-check")
    )
    assert stack.api.patch(f"/tasks/{wait['id']}", json={"timeout": 5}).is_success

    def night(backup, number):
        (tmp_path / "backup.sh").write_text(f"#!/bin/sh\n{backup}\n")
        (tmp_path / "backup.sh").chmod(0o755)
        shell(job, created.stdout.splitlines()[-1], TASK_ID=done["id"])
        stack.ended(done, within=60)
        assert stack.api.post(f"/tasks/{wait['id']}/run").is_success
        return stack.ended(wait, number, within=60)[-1]

    assert night("true", 1)["state"] == "succeeded"
    assert f'"{night("false", 2)["error"]["message"].removesuffix(".")}"' in section
    assert night("true", 3)["state"] == "succeeded"


@pytest.mark.slow
def test_a_target_of_a_task_module_keeps_the_name(stack, tmp_path):
    source = 'import celery\n@celery.shared_task(name="upstream.wait")\ndef wait(tasks):\n    return 2 * tasks\n'
    (tmp_path / "own_wait.py").write_text(source)
    stack.start_worker(PYTHONPATH=str(tmp_path), PUNCTUAL_TASK_MODULES="own_wait")

    def is_announced():
        targets = stack.api.get("/targets").json()["items"]
        return {each["name"]: each["signature"] for each in targets}[WAIT] == "(tasks)"

    poll(is_announced, within=60)
    task = stack.create(target=WAIT, kwargs={"tasks": 21}, schedule=NOW)
    assert stack.ended(task, within=60)[0]["result"] == 42
