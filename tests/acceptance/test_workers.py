"""Workers with a real stack: invalid messages, dying processes, and own modules with targets."""

import json
import os
import re
import signal
import time
from contextlib import suppress
from itertools import pairwise
from statistics import median

import psutil
import pytest
from kombu import Connection
from support.raw_messages import channel, headers, is_amqp, options, purge_dead_letters, send, take
from support.stack import at, parse
from support.stack_runs import active, children, running, with_modules
from support.stores import ON_ONE_BROKER, ROOT, SLOWDOWN, poll

from workers.node.receiving.dead_letters import MAX_DEAD_LETTERS


def crashes(stack):
    """Return the log lines about processes that ended unasked. Their IDs prove nothing, because the pool scales."""
    return re.findall(r"(?m)^.*(?:WorkerLost|exited with).*$", stack.nodes["worker", 1].logs())


def test_unreadable_messages_are_dead_lettered_unchanged_and_workers_continue(stack, task_of):
    purge_dead_letters(stack)
    before = crashes(stack)
    hostile = [
        (b"not json at all", "application/json", headers()),
        (b"\x80\x04K\x01.", "application/x-python-serialize", headers()),
        (b'{"neither": "task"}', "application/json", {}),
        (b"[[], {}]", "application/json", headers()),
        (b"[[], {}, {}]", "application/json", {"task": "debug.echo"}),
        (b"[[], {}, {}]", "application/json", headers("no.such.target", punctual_own=True)),
        (b"[[], {}, {}]", "application/json", headers(punctual="not a ticket")),
        (b"[[], {}, {}]", "application/json", headers(punctual={"task": "x"})),
    ]
    with channel(stack) as open_channel:
        for body, content_type, head in hostile:
            send(open_channel, body, content_type, head)
    parked = [poll(lambda: take(stack, "punctual.dead")) for _ in hostile]
    bodies = {message.body if isinstance(message.body, bytes) else message.body.encode() for message in parked}
    assert b"not json at all" in bodies
    [run] = stack.ended(task_of(schedule={"type": "now"}))
    assert run["state"] == "succeeded"
    assert crashes(stack) == before


@ON_ONE_BROKER
def test_a_message_without_a_run_reference_is_an_ordinary_call_without_a_run(stack):
    before = stack.api.get("/runs", params={"limit": 1}).json()["items"]
    with channel(stack) as open_channel:
        send(open_channel, json.dumps([["unrecorded"], {}, {}]).encode(), headers=headers())
    poll(lambda: take_depth(stack) == 0)
    assert stack.api.get("/runs", params={"limit": 1}).json()["items"] == before


@ON_ONE_BROKER
def test_ordinary_calls_that_wait_for_their_time_do_not_delay_runs(stack, task_of):
    with channel(stack) as open_channel:
        for _ in range(60):  # more than the worker has processes
            send(open_channel, b"[[], {}, {}]", headers=headers(eta=at(20), utc=True))
    [run] = stack.ended(task_of(schedule={"type": "now"}), within=10)
    assert run["state"] == "succeeded"


def take_depth(stack):
    with channel(stack) as open_channel:
        return (
            open_channel.queue_declare("default", passive=True).message_count
            if is_amqp(stack)
            else open_channel._size("default")
        )


@ON_ONE_BROKER
def test_a_worker_without_processes_does_not_start(stack):
    stack.start("worker", number=2, options="--pool=threads")
    assert stack.nodes["worker", 2].container.wait(30 * SLOWDOWN) == 1
    assert "punctual: --pool: must be prefork" in stack.tail("worker", 2)


@ON_ONE_BROKER
def test_a_killed_process_is_replaced_at_once(stack):
    delays = []
    for _ in range(8):
        before = children(stack)
        before[-1].kill()
        killed_at = time.monotonic()
        poll(lambda: set(children(stack)) - set(before))  # noqa: B023 - called at once
        delays.append(time.monotonic() - killed_at)
    assert median(delays) < 4  # Celery alone searches every 5 s. The median ignores three stalls.
    poll(lambda: crashes(stack))


def wait_for_sleeping_process(stack):
    """Wait until a pool process has accepted `debug.sleep`. Its run is `running` earlier, from its claim on."""
    poll(lambda: any(call["name"] == "debug.sleep" and call["worker_pid"] for call in active(stack)))


def start_long_attempt(stack, task_of, **retry):
    """Return a task whose first attempt runs until it is interrupted. Its next attempt returns at once."""
    task = task_of(target="debug.sleep", kwargs={"seconds": 200}, schedule={"type": "now"}, retry=retry)
    poll(lambda: running(stack, task))
    stack.api.patch(f"/tasks/{task['id']}", json={"kwargs": {"seconds": 0}}).raise_for_status()
    return task


@ON_ONE_BROKER
def test_a_run_whose_process_is_killed_is_retried_within_seconds(stack, task_of):
    task = start_long_attempt(stack, task_of, max_attempts=2, backoff=60)
    wait_for_sleeping_process(stack)
    for child in children(stack):
        with suppress(psutil.NoSuchProcess):  # the pool may shrink
            child.kill()
    [run] = stack.ended(task, within=10)
    details = stack.api.get(f"/runs/{run['id']}").json()
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["lost", "succeeded"]


def test_a_run_whose_worker_is_killed_is_retried_by_another_one(stack, task_of):
    task = start_long_attempt(stack, task_of, max_attempts=2)
    stack.stop("worker", sig=signal.SIGKILL)
    poll(stack.start("worker").ready, within=60, every=0.1)
    [run] = stack.ended(task, within=20)
    details = stack.api.get(f"/runs/{run['id']}").json()
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["lost", "succeeded"]


@ON_ONE_BROKER
def test_a_run_that_kills_its_worker_fails_as_lost_after_the_allowed_attempts(stack, tmp_path, task_of):
    with_module(stack, tmp_path, "import os, signal\n" + module("suicide", "os.kill(os.getpid(), signal.SIGKILL)"))
    try:
        task = task_of(
            target="suicide", schedule={"type": "now"}, retry={"max_attempts": 2, "max_lost": 0, "backoff": 0.1}
        )
        [run] = stack.ended(task, within=40)
        assert (run["state"], run["reason"], run["attempt"]) == ("failed", "lost", 2)
    finally:
        without_module(stack)


STUBBORN = """
import time

from celery import shared_task


@shared_task(name="stubborn")
def stubborn():
    end = time.monotonic() + 60
    while time.monotonic() < end:
        try:
            time.sleep(1)
        except BaseException:
            continue
"""


def cancelled(stack, task, within):
    [run] = poll(lambda: running(stack, task), within=20)
    assert stack.api.post(f"/runs/{run['id']}/cancel").json()["cancelling"]
    [run] = stack.ended(task, within=within)
    return run["state"], run["reason"], run["attempt"]


@ON_ONE_BROKER
def test_a_running_run_can_be_cancelled_and_its_process_is_replaced_without_a_crash(stack, task_of):
    task = task_of(target="debug.sleep", kwargs={"seconds": 60}, schedule={"type": "now"}, retry={"max_attempts": 3})
    poll(lambda: running(stack, task), within=20)
    [call] = poll(lambda: [call for call in active(stack) if call["name"] == "debug.sleep"])
    before = crashes(stack)
    assert cancelled(stack, task, within=10) == ("cancelled", "by_user", 1)
    poll(lambda: call["worker_pid"] not in {child.pid for child in children(stack)})
    [other] = stack.ended(task_of(schedule={"type": "now"}))
    assert (other["state"], crashes(stack)) == ("succeeded", before)


@ON_ONE_BROKER
def test_a_run_that_ignores_its_cancellation_is_killed_with_its_process(stack, tmp_path, task_of):
    with_module(stack, tmp_path, STUBBORN)
    try:
        task = task_of(target="stubborn", schedule={"type": "now"}, retry={"max_attempts": 3})
        assert cancelled(stack, task, within=20) == ("cancelled", "by_user", 1)
        [other] = stack.ended(task_of(target="debug.echo", schedule={"type": "now"}))
        assert other["state"] == "succeeded"
    finally:
        without_module(stack)


@ON_ONE_BROKER
def test_with_cancel_the_newest_run_replaces_the_running_one(stack, task_of):
    every = {"type": "interval", "every": 3}
    task = task_of(target="debug.sleep", kwargs={"seconds": 60}, schedule=every, overlap="cancel")
    poll(lambda: "overlap" in {run["reason"] for run in stack.runs(task) if run["state"] == "cancelled"}, within=20)
    stack.api.post(f"/tasks/{task['id']}/pause").raise_for_status()
    run = stack.runs(task)[-1]  # an older one may still be running
    poll(lambda: run["id"] in {each["id"] for each in running(stack, task)})
    stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    assert stack.ended(task)[-1]["state"] == "cancelled"  # and it does not occupy a worker


@ON_ONE_BROKER
def test_an_own_module_with_targets_works_as_documented(stack, tmp_path, task_of):
    source = re.search(
        r"<!-- my-tasks -->\n```python\n(.*?)```", (ROOT / "docs/guides/targets.md").read_text(), re.DOTALL
    )
    assert len(source[1].strip().splitlines()) <= 10
    with_module(stack, tmp_path, source[1])
    try:
        [run] = stack.ended(task_of(target="greet", kwargs={"name": "you"}, schedule={"type": "now"}))
        assert run["result"] == "Hello, you!"
    finally:
        without_module(stack)


@ON_ONE_BROKER
def test_ordinary_calls_that_wait_for_a_rate_limit_do_not_delay_runs(stack, tmp_path, task_of):
    with_module(stack, tmp_path, module("patient", "pass").replace("name=", "rate_limit='1/h', name="))
    try:
        with channel(stack) as open_channel:
            for _ in range(60):
                send(open_channel, b"[[], {}, {}]", headers=headers("patient"))
        [run] = stack.ended(task_of(schedule={"type": "now"}), within=10)
        assert run["state"] == "succeeded"
    finally:
        with channel(stack) as open_channel:
            stack.stop("worker")
            open_channel.queue_purge("default")
        without_module(stack)


def module(name, statement):
    return f"from celery import shared_task\n\n@shared_task(name={name!r})\ndef {name}():\n    {statement}\n"


def with_module(stack, folder, source):
    """Restart the worker with a module of tasks, and wait until its targets are known."""
    (folder / "own_tasks.py").write_text(source)
    stack.stop("worker")
    path = os.pathsep.join([str(folder), str(ROOT)])
    stack.start("worker", PUNCTUAL_TASK_MODULES="own_tasks", PYTHONPATH=path)
    name = re.search(r'name="?\'?(\w+)', source)[1]
    poll(lambda: any(target["name"] == name for target in stack.api.get("/targets").json()["items"]), within=60)


def without_module(stack):
    stack.start_worker()


@ON_ONE_BROKER
def test_log_lines_of_a_target_contain_its_run_and_runs_of_a_removed_target_wait(stack, tmp_path, task_of):
    with_module(stack, tmp_path, "import logging\n" + module("passing", "logging.getLogger('mine').warning('within')"))
    [run] = stack.ended(task_of(target="passing", schedule={"type": "now"}))
    line = poll(lambda: [each for each in stack.tail("worker", lines=200).splitlines() if "[mine]" in each])[0]
    assert all(
        f"{name}={value}" in line for name, value in [("run", run["id"]), ("task", run["task_id"]), ("attempt", 1)]
    )
    without_module(stack)
    task = task_of(target="passing", schedule={"type": "once", "at": at(0.5)})
    poll(lambda: "no target 'passing' on this worker" in stack.tail("worker"))
    [run] = poll(lambda: stack.runs(task, state="queued"))  # the beat may record that after the worker got the message
    assert run["attempt"] == 1


def delete_queue(stack, name):
    with channel(stack) as open_channel:
        open_channel.queue_delete(name)


def succeeded(stack, task, queue):
    return [run for run in stack.runs(task) if run["state"] == "succeeded" and run["queue"] == queue]


def only_rabbitmq(stack):
    if not is_amqp(stack):
        pytest.skip("only RabbitMQ has queues with arguments")


def test_tasks_can_be_moved_to_another_queue_without_late_runs(stack, task_of):
    only_rabbitmq(stack)
    old, new = "test.moved", "test.moved.2"
    second = stack.start("worker", 2, options=f"--concurrency=1 -Q {old},{new}")
    try:
        poll(second.ready, within=60, every=0.1)
        every = {"type": "interval", "every": 1}
        task = task_of(queue=old, schedule=every, overlap="allow", catchup={"policy": "all"})
        poll(lambda: len(succeeded(stack, task, old)) >= 2)
        stack.api.patch(f"/tasks/{task['id']}", json={"queue": new}).raise_for_status()
        poll(lambda: len(succeeded(stack, task, new)) >= 3)
        delete_queue(stack, old)
        poll(lambda: len(succeeded(stack, task, new)) >= 5)
        stack.api.post(f"/tasks/{task['id']}/pause").raise_for_status()
        runs = stack.ended(task)
    finally:
        stack.stop("worker", 2)
        delete_queue(stack, new)
    slots = [parse(run["scheduled_for"]) for run in runs]
    assert {(later - slot).total_seconds() for slot, later in pairwise(slots)} == {1.0}
    assert {run["state"] for run in runs} == {"succeeded"}
    assert max(run["lateness_ms"] for run in runs) < 10_000


def test_a_queue_with_other_arguments_is_reported_and_loses_no_run(stack, task_of):
    only_rabbitmq(stack)
    deviating_queue, normal_queue = "test.odd", "test.fine"
    with channel(stack) as open_channel:
        open_channel.queue_delete(deviating_queue)
        open_channel.queue_declare(deviating_queue, durable=True, auto_delete=False)
    second = stack.start("worker", 2, options=f"--concurrency=1 -Q {deviating_queue},{normal_queue}")
    try:
        poll(second.ready, within=60, every=0.1)
        now = {"type": "now"}
        for queue in (deviating_queue, normal_queue):  # the worker's sweep takes the run that has no message
            [run] = stack.ended(task_of(queue=queue, schedule=now), within=20)
            assert (run["state"], run["attempt"]) == ("succeeded", 1)
        poll(lambda: f"queue {deviating_queue} cannot be consumed" in second.logs())
        queues = poll(lambda: stack.api.get("/cluster").json()["problems"]["undeclared_queues"])
        assert {(each["name"], "PRECONDITION_FAILED" in each["reason"]) for each in queues} == {(deviating_queue, True)}
        delete_queue(stack, deviating_queue)
        poll(lambda: f"queue {deviating_queue} can be consumed now" in second.logs(), within=30)
        [run] = stack.ended(task_of(queue=deviating_queue, schedule=now), within=20)
        assert (run["state"], run["attempt"]) == ("succeeded", 1)
    finally:
        stack.stop("worker", 2)
        delete_queue(stack, deviating_queue)
        delete_queue(stack, normal_queue)


@ON_ONE_BROKER
def test_a_stopping_worker_finishes_its_runs(stack, task_of):
    stack.start_worker(**with_modules("slow_exit"))
    stack.control("ping")  # before the run, because the first command may take 5 s
    # Longer than a run may be without a heartbeat, because a stopping worker must still renew it.
    task = task_of(target="debug.sleep", kwargs={"seconds": 7}, schedule={"type": "now"})
    poll(lambda: [run for run in stack.runs(task) if run["started_at"]])
    wait_for_sleeping_process(stack)
    assert stack.stop("worker") == 0
    [run] = stack.ended(task, within=1)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    stack.start("worker")


@ON_ONE_BROKER
def test_runs_execute_print_and_stop_if_the_libraries_default_to_spawn(stack, task_of):
    stack.start_worker(PYTHONPATH=str(ROOT / "tests/strangers/macos"), PUNCTUAL_SHELL="on")
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=30)
    [command] = stack.ended(task_of(target="shell.run", args=[["echo", "hello"]], schedule={"type": "now"}))
    assert stack.api.get(f"/runs/{command['id']}/output").text == "hello\n"
    task = task_of(target="debug.sleep", kwargs={"seconds": 200}, schedule={"type": "now"})
    [run] = poll(lambda: running(stack, task), within=30)
    stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    assert [(run["state"], run["attempt"]) for run in stack.ended(task)] == [("cancelled", 1)]


def test_a_full_dead_letter_queue_does_not_grow(stack):
    without_confirms = options(stack) | {"confirm_publish": False}  # they would take a minute
    with Connection(stack.env["BROKER_URL"], transport_options=without_confirms) as connection:
        open_channel = connection.default_channel
        open_channel.queue_purge("punctual.dead")
        try:
            for _ in range(MAX_DEAD_LETTERS):
                send(open_channel, b"old", queue="punctual.dead")
            poll(lambda: stack.depth("punctual.dead") >= MAX_DEAD_LETTERS, within=60)
            with channel(stack) as confirming:
                send(confirming, b"not json at all", "application/json", headers())
            poll(lambda: "dropped a message, because punctual.dead is full" in stack.tail("worker"), within=30)
            assert stack.depth("punctual.dead") == MAX_DEAD_LETTERS
        finally:
            open_channel.queue_purge("punctual.dead")
