"""Workers need only PostgreSQL: they work on while their broker answers nothing, and use it again afterwards."""

import re
import signal
import time
from datetime import timedelta

import httpx
import pytest
from kombu import Queue
from support.ports import free_port
from support.stack import parse
from support.stack_runs import running, with_modules
from support.stores import SLOWDOWN, poll

from app.telemetry import metrics_server
from drill import tcp_proxy

NOW = {"type": "now"}
WITHIN = 30
BOUND = timedelta(seconds=10)
WAITING_CALLS = 200

EXECUTORS = {
    "debug.echo": {},
    "without_broker.on_loop": {},
    "without_broker.in_thread": {},
    "shell.run": {"argv": ["true"]},
}
"""A target of each executor, with its arguments."""


@pytest.fixture
def link(stack):
    """The link between the broker and the only beat. Its `env` connects a worker too."""
    link, url = tcp_proxy.server(stack.env["BROKER_URL"])
    link.env = with_modules("without_broker") | {"BROKER_URL": url, "PUNCTUAL_SHELL": "on"}
    for kind, number in (("beat", 1), ("beat", 2), ("worker", 1)):
        stack.stop(kind, number)
    stack.start("beat", BROKER_URL=url)
    yield link
    stack.stop("beat")
    stack.stop("worker")
    link.close()


def wait_for_targets(stack):
    poll(lambda: "without_broker.on_loop" in stack.api.get("/targets").text, within=WITHIN, every=0.1)


def check_each_executor(stack, task_of):
    tasks = [task_of(target=target, kwargs=kwargs, schedule=NOW) for target, kwargs in EXECUTORS.items()]
    for task in tasks:
        [run] = stack.ended(task, within=WITHIN)
        assert (run["state"], run["attempt"]) == ("succeeded", 1)
        assert parse(run["started_at"]) - parse(run["scheduled_for"]) < BOUND


def call(stack, name, *args, **options):
    stack.app.send_task(f"without_broker.{name}", args, queue="punctual", **options)


def test_a_worker_starts_retries_cancels_and_drains_while_the_broker_is_silent(stack, link, task_of):
    worker = stack.start_worker(options="--task-events", **link.env)
    name = worker.hostname()
    wait_for_targets(stack)
    sleeper = task_of(target="debug.sleep", kwargs={"seconds": 600}, schedule=NOW)
    poll(lambda: running(stack, sleeper), within=WITHIN)
    with link.silent():
        with link.cut():  # the worker notices the loss, and its new connections hang
            poll(lambda: "Connection to broker lost" in worker.container.logs(), within=WITHIN)
        retry = {"max_attempts": 2, "backoff": 1}
        flaky = task_of(target="debug.fail", kwargs={"times": 1}, retry=retry, schedule=NOW)
        check_each_executor(stack, task_of)
        assert [(run["state"], run["attempt"]) for run in stack.ended(flaky, within=WITHIN)] == [("succeeded", 2)]

        worker.kill(signal.SIGUSR2)
        poll(lambda: "draining: " in worker.container.logs(), within=WITHIN)
        stack.api.post(f"/runs/{running(stack, sleeper)[0]['id']}/cancel").raise_for_status()
        assert [(run["state"], run["attempt"]) for run in stack.ended(sleeper, within=WITHIN)] == [("cancelled", 1)]
        assert worker.container.wait(WITHIN * SLOWDOWN) == 0
    assert name not in stack.api.get("/cluster").text


def test_a_worker_that_starts_during_the_outage_takes_runs_and_is_ready_only_after_it(stack, link, task_of, tmp_path):
    port, greeting = free_port(metrics_server.PORTS), tmp_path / "greeting"

    def readiness():
        return httpx.get(f"http://127.0.0.1:{port}/readyz", timeout=WITHIN).status_code

    with link.silent():
        worker = stack.start("worker", **link.env, PUNCTUAL_METRICS_PORT=str(port), GREETING=str(greeting))
        poll(lambda: "taking runs from PostgreSQL" in worker.container.logs(), within=2 * WITHIN)
        wait_for_targets(stack)
        check_each_executor(stack, task_of)
        assert readiness() == 503
    poll(lambda: readiness() == 200, within=WITHIN, every=0.2)
    poll(greeting.exists, within=WITHIN)  # a handler of `worker_ready` has sent this call


def test_a_broker_that_goes_silent_during_a_reconnect_delays_no_run(stack, link, task_of, tmp_path):
    pause = tmp_path / "pause"
    worker = stack.start_worker(**link.env, PAUSE=str(pause))
    wait_for_targets(stack)
    pause.touch()
    with link.cut():
        poll(lambda: "Connection to broker lost" in worker.container.logs(), within=WITHIN)
    poll(lambda: pause.read_text() == "connected", within=WITHIN)
    with link.silent():
        pause.unlink()
        check_each_executor(stack, task_of)
    call(stack, "touch", str(tmp_path / "after"))
    poll((tmp_path / "after").exists, within=2 * WITHIN)


def test_a_worker_that_is_slow_to_connect_does_not_lack_the_broker(stack, link):
    with link.slow(0.2):
        stack.start("worker", **link.env)
        poll(lambda: stack.api.get("/cluster").json()["workers"], within=2 * WITHIN)
        for _ in range(10):
            assert "cannot reach the broker" not in stack.api.get("/cluster").text
            time.sleep(1)


def test_the_answer_to_a_killed_call_does_not_stall_the_pool(stack, link, task_of, tmp_path):
    worker = stack.start_worker(**link.env)
    wait_for_targets(stack)
    call(stack, "touch", str(tmp_path / "started"), 600, time_limit=2, reply_to="caller", ignore_result=False)
    poll((tmp_path / "started").exists, within=WITHIN)
    with link.silent():
        poll(lambda: "Hard time limit" in worker.container.logs(), within=WITHIN)
        check_each_executor(stack, task_of)


def test_a_worker_that_has_not_noticed_the_silence_stops_in_order(stack, link):
    worker = stack.start_worker(**link.env)
    name = worker.hostname()
    poll(lambda: name in stack.api.get("/cluster").text, within=WITHIN)
    with link.silent():
        time.sleep(1)
        assert stack.stop("worker") == 0
    assert name not in stack.api.get("/cluster").text


def test_a_worker_that_cannot_acknowledge_a_call_stops_in_order(stack, link, tmp_path):
    worker = stack.start_worker(**link.env)
    wait_for_targets(stack)
    call(stack, "touch", str(tmp_path / "started"), 1)
    poll((tmp_path / "started").exists, within=WITHIN)
    with link.silent():
        time.sleep(2)
        assert stack.stop("worker") == 0
    assert "ended by force" not in worker.container.logs()


@pytest.mark.parametrize(("delay", "env"), [(0.01, {}), (0, {"SLOW_RETURN": "on"})], ids=["far", "stuck"])
def test_a_stopping_worker_returns_each_waiting_call_once(stack, link, tmp_path, delay, env):
    with stack.app.connection() as connection:  # the previous test leaves a call that it could not acknowledge
        Queue("punctual", channel=connection.default_channel).purge()
    stack.start_worker(**link.env, **env)
    wait_for_targets(stack)
    for _ in range(WAITING_CALLS):
        call(stack, "touch", str(tmp_path / "never"), countdown=600)
    poll(lambda: len(stack.control("scheduled")) == WAITING_CALLS, within=WITHIN, every=0.5)
    with link.slow(delay):
        assert stack.stop("worker") == 0
    with stack.app.connection() as connection:
        queue = Queue("punctual", channel=connection.default_channel)
        returned = []

        def have_all_returned():
            while message := queue.get(no_ack=True):
                if message.headers["task"] == "without_broker.touch":  # the beat's canary uses this queue too
                    returned.append(message.headers["id"])
            return len(set(returned)) >= WAITING_CALLS

        poll(have_all_returned, within=WITHIN)
        assert len(returned) == WAITING_CALLS


def test_lost_connections_with_unacknowledged_calls_interrupt_no_run(stack, link, task_of, tmp_path):
    worker = stack.start_worker(**link.env)
    sleeper = task_of(target="debug.sleep", kwargs={"seconds": 600}, schedule=NOW)
    [run] = poll(lambda: running(stack, sleeper), within=WITHIN)
    for number in range(3):
        call(stack, "touch", str(tmp_path / str(number)), 1)
        poll((tmp_path / str(number)).exists, within=WITHIN)
        with link.cut():
            time.sleep(1.5)
    assert stack.control("ping") == {"ok": "pong"}
    assert "Unrecoverable" not in worker.container.logs()
    assert [each["attempt"] for each in running(stack, sleeper)] == [1]
    stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()


def test_the_broker_thread_imports_nothing_that_a_fork_could_wait_for(stack, link, task_of, tmp_path):
    imports = tmp_path / "imports"
    imports.touch()
    stack.start_worker(options="--task-events", **link.env, IMPORTS=str(imports))
    wait_for_targets(stack)
    check_each_executor(stack, task_of)
    call(stack, "unknown", reply_to="caller")
    call(stack, "touch", str(tmp_path / "called"), countdown=0.1)
    poll((tmp_path / "called").exists, within=WITHIN)
    assert stack.control("stats")
    assert imports.read_text().split() == []


def test_a_worker_with_a_wrong_password_logs_the_cause_without_the_password(stack, link):
    url = re.sub(r"//([^:@/]*)(:[^@]*)?@", r"//\1:not-the-password@", link.env["BROKER_URL"])
    worker = stack.start("worker", BROKER_URL=url)
    cause = "BROKER_URL, retrying: invalid username-password|ACCESS_REFUSED"
    poll(lambda: re.search(cause, worker.container.logs()), within=WITHIN)
    poll(lambda: "taking runs from PostgreSQL" in worker.container.logs(), within=WITHIN)
    assert stack.stop("worker") == 0
    for unwanted in ("not-the-password", " ready.", "AttributeError"):
        assert unwanted not in worker.container.logs()
