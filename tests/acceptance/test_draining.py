"""Draining a worker: it takes no new runs, and keeps all its duties for its present ones."""

import signal

from support.stack_runs import all_ended, burst, running, states, with_modules
from support.stores import poll

WITHIN = 60


def workers(stack):
    return {each["name"]: each for each in stack.api.get("/cluster").json()["workers"]}


def test_a_draining_worker_outlasts_the_grace_period_enforces_cancellations_and_exits(stack, gate, task_of, tmp_path):
    settings = with_modules("blocking") | {"PUNCTUAL_SHUTDOWN_GRACE": "0", "PUNCTUAL_SHELL": "on"}
    node = stack.start_worker(options="--concurrency=3", **settings)
    name, now = node.hostname(), {"type": "now"}
    held = gate.hold(1)
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=WITHIN)
    script = f"until [ -e {tmp_path}/go ]; do sleep 0.1; done"
    command = task_of(target="shell.run", kwargs={"argv": ["sh", "-c", script]}, schedule=now)
    unwanted = [
        task_of(name="sleeper", target="debug.sleep", kwargs={"seconds": 600}, schedule=now),
        task_of(target="shell.run", kwargs={"argv": ["sleep", "600"]}, schedule=now),
    ]
    poll(lambda: all(running(stack, task) for task in (command, *unwanted)), within=WITHIN)
    poll(lambda: states(stack, held) == [("running", 1)], within=WITHIN)
    slow = task_of(target="debug.sleep", kwargs={"seconds": 600}, schedule=now, timeout=6)
    poll(lambda: stack.runs(slow) and stack.runs(slow)[0]["started_at"], within=WITHIN)

    node.kill(signal.SIGUSR2)
    poll(lambda: workers(stack)[name]["draining"], within=WITHIN)
    later = burst(stack, 20, 0)
    assert workers(stack)[name]["queues"] == []
    with stack.browser() as browser:
        assert "sleeper" in browser.get("/cluster").text.partition("Runs on draining workers")[2]
    for task in unwanted:
        stack.api.post(f"/runs/{running(stack, task)[0]['id']}/cancel").raise_for_status()
        assert stack.ended(task, within=WITHIN)[0]["state"] == "cancelled"
    assert stack.ended(slow, within=WITHIN)[0]["reason"] == "timeout"
    assert {state for state, _ in states(stack, later)} <= {"pending", "queued"}

    gate.open()
    poll(lambda: states(stack, held) == [("succeeded", 1)], within=WITHIN)
    assert not node.container.has_ended()
    (tmp_path / "go").touch()
    assert node.container.wait(WITHIN) == 0
    assert [(run["state"], run["attempt"]) for run in stack.runs(command)] == [("succeeded", 1)]
    assert name not in workers(stack)
    stack.start("worker")
    poll(lambda: all_ended(stack, later), within=WITHIN)
    assert set(states(stack, later)) == {("succeeded", 1)}


def test_a_drain_in_a_burst_repeats_and_loses_no_run(stack):
    stack.restore()
    stack.start_worker(2, LOG_LEVEL="INFO")
    tasks = burst(stack, 300, 0.02)
    poll(lambda: ("succeeded", 1) in states(stack, tasks), within=WITHIN)
    assert stack.stop("worker", 2, sig=signal.SIGUSR2, within=WITHIN) == 0
    poll(lambda: all_ended(stack, tasks), within=WITHIN)
    assert set(states(stack, tasks)) == {("succeeded", 1)}
