"""Each way to stop an attempt, with each way to resist it, in each executor. The stop decides the outcome."""

from contextlib import suppress

import psutil
import pytest
from support import pythons
from support.jobs import FOLDER
from support.nodes import Worker, WorkerContainer
from support.stores import BROKER, ROOT, poll

FINISH, DECLARE = "finish first", "catch with soft_time_limit"
CATCHING = ["none", "catch", "raise another error", "exit cleanly", "go on", FINISH]
SCRIPTS = {
    "none": "touch $1; sleep 300",
    "exit cleanly": "trap 'exit 0' TERM; touch $1; sleep 300",
    "raise another error": "trap 'exit 3' TERM; touch $1; sleep 300",
    "go on": "trap '' TERM; touch $1; sleep 300",
    "leave a process": "touch $1; nohup sleep 300 >/dev/null 2>&1 &",
    FINISH: "touch $1",
}
WAYS = {
    "pool": [*CATCHING, DECLARE, "handle the signal"],
    "thread": [*CATCHING, DECLARE],
    "loop": [*CATCHING, DECLARE],
    "other": [*CATCHING, DECLARE, "handle the signal", "catch everything"],
    "call": [*CATCHING, "handle the signal", "leave a thread", "leave a process"],
    "async call": CATCHING,
    "command": list(SCRIPTS),
}

GREEN = {"state": "succeeded", "reason": None, "has_alert": False, "downstream_runs": 1}
EXPECTED = {
    "timeout": {"state": "failed", "reason": "timeout", "has_alert": True, "downstream_runs": 0},
    "cancellation": {"state": "cancelled", "reason": "by_user", "has_alert": False, "downstream_runs": 0},
    "shutdown": {"state": "failed", "reason": "lost", "has_alert": True, "downstream_runs": 0},
    "SIGTERM to all processes": {"state": "failed", "reason": "lost", "has_alert": True, "downstream_runs": 0},
}
PATH = {"PYTHONPATH": f"{ROOT}:{FOLDER}"}
WORKER = PATH | {"PUNCTUAL_TASK_MODULES": "resisting", "PUNCTUAL_SHUTDOWN_GRACE": "4"}


def start_app(stack):
    env = {"PATH": stack.env["PATH"], "APP_BROKER_URL": stack.env["BROKER_URL"]} | PATH
    command = ["celery", "-A", "resisting", "worker", "--concurrency=9"]
    stack.nodes["other", 1] = Worker(WorkerContainer(stack.engine.python("other", command, env, FOLDER)), stack.app)


@pytest.fixture(scope="module")
def stack(make_stack):
    pythons.empty()
    stack = make_stack(BROKER)
    stack.env |= {"PUNCTUAL_EXTERNAL_TARGETS": "other.*@other", "PUNCTUAL_SHELL": "on"}
    stack.start("web")
    stack.start("beat")
    stack.start("worker", **WORKER)
    stack.wait_ready()
    start_app(stack)
    poll(lambda: "other.resist" in stack.api.get("/targets").text, within=60)
    yield stack
    stack.stop_all()


def definition(executor, way, file):
    if executor == "command":
        return {"target": "shell.run", "args": [["sh", "-c", SCRIPTS[way], "sh", file]]}
    if executor.endswith("call"):
        function = "resisting:resist" if executor == "call" else "resisting:resist_async"
        call = {"function": function, "args": [way, file]}
        return {"target": "shell.run", "kwargs": {"argv": [pythons.empty()], "cwd": str(FOLDER), "call": call}}
    return {"target": f"{executor}.{'budget' if way == DECLARE else 'resist'}", "args": [way, file]}


def is_tried(stop, executor, way):
    if executor != "other":
        return True
    if stop == "SIGTERM to all processes":  # without a handler, the signal simply kills an app's process
        return way in {"handle the signal", "catch everything"}
    # An app's own workers do not stop with Punctual's, and only a timeout kills one of their processes.
    return stop == "timeout" or (stop == "cancellation" and way != "go on")


def shut_down(stack, *, signals_all):
    container = stack.nodes["worker", 1].container
    main = psutil.Process(container.process.pid)
    app = psutil.Process(stack.nodes["other", 1].container.process.pid)
    for process in [main, *main.children(recursive=True), app, *app.children()] if signals_all else [main]:
        with suppress(psutil.NoSuchProcess):
            process.terminate()
    container.wait(within=60)
    stack.start("worker", **WORKER)
    if signals_all:
        stack.nodes["other", 1].container.wait(within=60)
        start_app(stack)


def expected(stop, way):
    return GREEN if way == FINISH or (way, stop) == (DECLARE, "timeout") else EXPECTED[stop]


def judge(stack, task, downstream):
    [run] = stack.ended(task, within=60)
    if run["state"] == "succeeded":
        stack.ended(downstream, within=60)
    alerts = stack.api.get("/incidents", params={"task_id": task["id"]}).json()["items"]
    found = {"has_alert": bool(alerts), "downstream_runs": len(stack.runs(downstream))}
    return {"state": run["state"], "reason": run["reason"]} | found


@pytest.mark.parametrize("stop", EXPECTED)
def test_the_stop_decides_the_state_the_alert_and_the_downstream_task(stack, tmp_path, stop):
    cells = [(executor, way) for executor, ways in WAYS.items() for way in ways if is_tried(stop, executor, way)]
    tasks, downstream = {}, {}
    options = {"timeout": 15 if stop == "timeout" else 300, "retry": {"max_attempts": 1, "max_lost": 0}}
    for number, cell in enumerate(cells):
        fields = definition(*cell, str(tmp_path / str(number))) | options
        tasks[cell] = task = stack.create(name=f"{stop} {number}", schedule={"type": "manual"}, **fields)
        downstream[cell] = stack.create(schedule={"type": "after", "task": task["name"]})
    runs = [stack.api.post(f"/tasks/{task['id']}/run", json={}).json() for task in tasks.values()]
    poll(lambda: len(list(tmp_path.iterdir())) == len(cells), within=60)
    for executor in WAYS:
        if (executor, FINISH) in tasks:
            stack.ended(tasks[executor, FINISH], within=30)

    if stop == "cancellation":
        for run in runs:
            stack.api.post(f"/runs/{run['id']}/cancel")
    elif stop != "timeout":
        shut_down(stack, signals_all=stop != "shutdown")

    found = {cell: judge(stack, tasks[cell], downstream[cell]) for cell in cells}
    wrong = [f"{cell}: {found[cell]}" for cell in cells if found[cell] != expected(stop, way=cell[1])]
    assert not wrong, "\n".join(wrong)
    if stop == "timeout":
        assert "had left sleep running" in stack.runs(tasks["command", "leave a process"])[0]["error"]["message"]
        assert "had left sleep running" in stack.runs(tasks["call", "leave a process"])[0]["error"]["message"]
        assert "left a thread" in stack.runs(tasks["call", "leave a thread"])[0]["error"]["message"]
