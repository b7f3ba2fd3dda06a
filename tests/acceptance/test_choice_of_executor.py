"""The worker chooses between its pool and an event loop, whatever the beat knew when it sent the run."""

import time

from support.stack_runs import running, states, with_modules
from support.stores import poll

from app.dispatch import batching


def test_a_command_in_the_ordinary_queue_takes_no_pool_process(stack, gate, task_of):
    """A beat also sends it there in the first seconds of a new target or queue."""
    stack.start_worker(options="--concurrency=4", PUNCTUAL_SHELL="on", **with_modules("blocking"))
    stack.start_worker(2, options="--concurrency=1", PUNCTUAL_ASYNC_PROCESSES="0")
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=60)
    time.sleep(batching.THROUGHPUT_TTL + 1)  # until the beats know of the worker without event loops

    # several, because the second worker drops the messages that it gets
    commands = [task_of(target="shell.run", args=[["sleep", "600"]], schedule={"type": "now"}) for _ in range(4)]
    poll(lambda: all(running(stack, task) for task in commands), within=60)
    held = gate.hold(4)
    try:
        poll(lambda: states(stack, held) == [("running", 1)] * 4, within=15)
    finally:
        for task in commands:
            [run] = stack.runs(task)
            stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    assert {stack.ended(task, within=60)[0]["state"] for task in commands} == {"cancelled"}
