"""Connected apps claim their runs. Executions are counted in the app, with real workers and on both brokers."""

import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager

import psycopg
import pytest
from kombu import Connection, Producer, Queue
from support import jobs
from support.nodes import Worker, WorkerContainer
from support.shop import STRANGERS
from support.stack import at
from support.stores import BROKERS, GIVEN, ROOT, need, poll

from drill import previous_release

TARGETS = {"PUNCTUAL_EXTERNAL_TARGETS": "ledger.*@ledger"}
NOW = {"type": "now"}
WITHIN = 60


@pytest.fixture(scope="module", params=BROKERS)
def system(request, make_stack):
    if request.param == "rabbitmq":
        need("RabbitMQ in TEST_BROKERS", there=GIVEN["BROKER_URL"].startswith("amqp"))
    stack = make_stack(request.param)
    stack.env |= TARGETS
    for name in ("ledger", "detour"):
        with queue_of(stack, name) as queue:
            queue.declare()
            queue.purge()
    stack.start_all(beats=1)
    with app_worker(stack):
        poll(lambda: "ledger.note" in stack.api.get("/targets").text, within=WITHIN, every=0.1)
    yield stack
    stack.stop_all()


@contextmanager
def queue_of(stack, name):
    with Connection(stack.env["BROKER_URL"]) as connection:
        yield Queue(name, exchange=name, routing_key=name)(connection.default_channel)


def app_env(stack, code=ROOT):
    return {"PATH": stack.env["PATH"], "BROKER_URL": stack.env["BROKER_URL"], "PYTHONPATH": f"{code}:{STRANGERS}"}


@contextmanager
def app_worker(stack, *options, code=ROOT):
    """Run a worker of the app, with the client package from the folder `code`."""
    env = app_env(stack, code)
    command = ["celery", "-A", "ledger", "worker", "--loglevel=INFO", "--without-mingle", "--concurrency=2", *options]
    node = Worker(WorkerContainer(stack.engine.python("ledger", command, env, STRANGERS)), stack.app)
    try:
        poll(node.ready, within=WITHIN, every=0.1)
        yield node
    finally:
        node.kill(signal.SIGTERM)
        try:
            node.container.wait(within=WITHIN)
        finally:
            node.teardown()  # a worker that hangs must not take the messages of later tests


@contextmanager
def other_worker(stack, **env):
    """Replace the worker of Punctual by one with a single process and these variables."""
    stack.stop("worker")
    try:
        poll(stack.start("worker", options="--concurrency=1", **env).ready, within=WITHIN, every=0.1)
        yield
    finally:
        stack.stop("worker")
        poll(stack.start("worker").ready, within=WITHIN, every=0.1)


@pytest.fixture(scope="module")
def previous_code(tmp_path_factory):
    """The last release without claims."""
    need("the history of the repository", there=previous_release.is_there())
    return previous_release.extract(tmp_path_factory.mktemp("release") / "code", "45c3071")


class Ledger:
    """The executions of the app's tasks."""

    def __init__(self, stack, path):
        self.stack, self.path = stack, path
        path.touch()

    def send(self, target, *args, **fields):
        return self.stack.create(target=f"ledger.{target}", args=[str(self.path), *args], **{"schedule": NOW} | fields)

    def counts(self):
        return Counter(line for line in self.path.read_text().split() if line not in {"go", "last"})

    def wait_for(self, *lines):
        poll(lambda: set(lines) <= set(self.path.read_text().split()), within=WITHIN)

    def release(self):
        with self.path.open("a") as file:
            file.write("go\n")

    def settle(self):
        """Wait until the app has read all messages that are in its queue now."""
        poll(lambda: not self.stack.depth("ledger"), within=WITHIN, every=0.1)
        self.stack.ended(self.send("note", "last"), within=WITHIN)

    def run_of(self, task, state):
        [run] = poll(lambda: [run for run in self.stack.runs(task) if run["state"] == state], within=WITHIN, every=0.1)
        return run


@pytest.fixture
def ledger(system, tmp_path):
    ledger = Ledger(system, tmp_path / "ledger")
    yield ledger
    ledger.release()
    with queue_of(system, "ledger") as queue:
        queue.purge()


def once(*lines):
    return dict.fromkeys(lines, 1)


def take(queue):
    return poll(lambda: queue.get(no_ack=True), within=WITHIN)


def put(queue, message, headers=None):
    """Send a copy of a message to the queue that the app reads."""
    with_headers = {"headers": headers or message.headers, "correlation_id": message.headers["id"]}
    content = {"content_type": message.content_type, "content_encoding": message.content_encoding}
    Producer(queue.channel).publish(message.body, routing_key="ledger", **content, **with_headers)


def as_copy(message):
    return message.headers | {"punctual": message.headers["punctual"] | {"is_copy": True}}


def test_a_deploy_does_not_repeat_the_calls_that_the_old_worker_has_fetched(system, ledger):
    calls = [f"call{number}" for number in range(5)]
    with app_worker(system, "-n", "old") as old:
        ledger.send("hold", "long1")
        ledger.send("hold", "long2")
        ledger.wait_for("long1", "long2")
        subprocess.run([sys.executable, STRANGERS / "ledger.py", ledger.path, *calls], env=app_env(system), check=True)
        poll(lambda: old.logs().count("Task ledger.note[") >= len(calls), within=WITHIN)
        old.kill(signal.SIGTERM)
        with app_worker(system, "-n", "new"):
            try:
                ledger.wait_for(*calls)
            finally:
                ledger.release()
            old.container.wait(within=WITHIN)  # now it returns the messages that it had fetched
            ledger.settle()
    assert ledger.counts() == once("long1", "long2", *calls)


def test_a_beat_that_dies_after_the_confirm_repeats_no_call(system, ledger):
    calls = [f"call{number}" for number in range(8)]
    system.stop("beat")
    due = {"type": "once", "at": at(1)}
    tasks = [ledger.send("note", call, schedule=due) for call in calls]
    time.sleep(1)  # all are due before the beat starts
    with psycopg.connect(system.env["DATABASE_URL"].replace("+psycopg", "")) as database:
        # otherwise the beat would die with the messages of canaries
        database.execute("UPDATE tasks SET next_run_at = now() + interval '5 min' WHERE target LIKE 'punctual.%canary'")
        database.execute("DELETE FROM runs WHERE target LIKE 'punctual.%canary' AND finished_at IS NULL")
    system.start("beat", PUNCTUAL_FAIL_POINT="confirmed:1:kill").container.wait(within=WITHIN)
    system.start("beat")
    for task in tasks:
        ledger.run_of(task, "queued")
    assert system.depth("ledger") > len(calls)
    with app_worker(system):
        ledger.settle()
    assert ledger.counts() == once(*calls)


def test_a_cancelled_or_deleted_call_is_not_retried(system, ledger):
    """The retries wait in the queue `detour`, which no worker reads."""
    with app_worker(system), queue_of(system, "detour") as detour:
        tasks = [ledger.send("retry", name, kwargs={"queue": "detour"}) for name in ("cancelled", "both", "deleted")]
        retries = [take(detour) for _ in tasks]
        runs = [f"/runs/{ledger.run_of(task, 'running')['id']}" for task in tasks]
        for run in runs[:2]:
            system.api.post(f"{run}/cancel", headers={"If-Match": "*"}).raise_for_status()
        for task in tasks[1:]:
            system.api.delete(f"/tasks/{task['id']}").raise_for_status()
        for message in retries:
            put(detour, message)
        ledger.settle()
        assert ledger.counts() == once("cancelled.0", "both.0", "deleted.0")
        poll(lambda: [system.api.get(run).json()["state"] for run in runs] == ["cancelled"] * 3, within=WITHIN)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_each_run_executes_once_if_messages_are_dropped_doubled_delayed_and_reordered(system, ledger, pool):
    chance = random.Random(f"claims in {pool}")
    copies = {f"run{number}": chance.randint(1, 3) for number in range(15)}
    tasks = [ledger.send("retry", name, kwargs={"copies": count}) for name, count in copies.items()]
    with queue_of(system, "ledger") as queue:
        messages = [take(queue) for _ in tasks]
        # some are delayed until after the sweep has sent their runs again
        deliveries = [(chance.uniform(0, 8), message) for message in messages for _ in range(chance.randint(0, 3))]
        with app_worker(system, f"--pool={pool}"):
            started = time.monotonic()
            for delay, message in sorted(deliveries, key=lambda delivery: delivery[0]):
                time.sleep(max(0, started + delay - time.monotonic()))
                put(queue, message)
            assert {ledger.run_of(task, "succeeded")["attempt"] for task in tasks} == {1}
            ledger.settle()
    assert len({message for _, message in deliveries}) < len(messages) < len(deliveries)
    assert ledger.counts() == once(*(f"{name}.{number}" for name in copies for number in range(3)))


def test_a_process_that_dies_with_a_late_acknowledgement_costs_an_attempt(system, ledger):
    with app_worker(system):
        crashing, chained = ledger.send("crash"), ledger.send("chain")
        assert [ledger.run_of(task, "succeeded")["attempt"] for task in (crashing, chained)] == [2, 1]
        ledger.settle()
    assert ledger.counts() == {"crash": 2} | once("first", "second.0", "second.1", "second.2", "third")


def test_without_an_answer_a_first_message_runs_and_a_copy_waits(system, ledger):
    tasks = [ledger.send("note", name) for name in ("first", "copy", "twice")]
    with queue_of(system, "ledger") as queue:
        messages = {message.payload[0][1]: message for message in [take(queue) for _ in tasks]}
        system.stop("worker")
        with app_worker(system) as worker:
            try:
                for name, message in messages.items():
                    put(queue, message, as_copy(message))
                    if name != "copy":
                        put(queue, message)
                put(queue, messages["twice"])
                poll(lambda: worker.logs().count("it is a copy") >= len(tasks), within=WITHIN)
                poll(lambda: ledger.counts().total() >= 3, within=WITHIN)
                assert ledger.counts() == {"first": 1, "twice": 2}
            finally:
                system.start("worker")
            runs = [ledger.run_of(task, "succeeded") for task in tasks]
            ledger.settle()
    assert ledger.counts() == {"first": 1, "copy": 1, "twice": 2}
    # the report of the second execution may be recorded after that of a later run
    poll(lambda: [len(system.api.get(f"/runs/{run['id']}").json()["attempts"]) for run in runs] == [1, 1, 2])


def test_a_worker_with_an_outdated_client_is_named_and_runs_no_job_twice(system, ledger, previous_code):
    def outdated_clients():
        return [each for each in system.api.get("/cluster").json()["obstacles"] if each["kind"] == "outdated_client"]

    names = []
    with (
        app_worker(system, "-n", "old", code=previous_code) as old,
        app_worker(system, "-n", "new") as new,
    ):

        def have_both_worked():  # one of them takes all messages while the other stalls
            added = [f"run{len(names) + number}" for number in range(8)]
            names.extend(added)
            for task in [ledger.send("retry", name) for name in added]:
                assert ledger.run_of(task, "succeeded")["attempt"] == 1
            return all("ledger.retry[" in worker.logs() for worker in (old, new))

        poll(have_both_worked, within=WITHIN)
        [problem] = poll(outdated_clients, within=WITHIN)
        assert "@old is older than 0.9.0" in problem["message"]
        ledger.settle()
    assert ledger.counts() == once(*(f"{name}.{number}" for name in names for number in range(3)))


def test_the_app_sends_each_call_once_even_while_its_pool_is_full(system, ledger):
    texts = ["plain", "lost", "later"]
    with jobs.connect(system) as connection:  # an earlier test's old worker would delay the resend for a minute
        connection.execute("DELETE FROM nodes WHERE kind = 'app' AND NOT details ? 'claims'")
    with app_worker(system, "--prefetch-multiplier=1"):
        for name in ("one", "two", "three", "four", "five"):
            ledger.send("hold", name)
        poll(lambda: len(ledger.counts()) == 2, within=WITHIN)
        tasks = [ledger.send("tenant", text, sent_by="app") for text in texts]
        broken = ledger.run_of(ledger.send("tenant", "broken", sent_by="app"), "failed")
        assert broken["error"]["message"] == "the locks are unavailable"
        ledger.wait_for(*(f"{text}.sent" for text in texts))
        assert not [line for line in ledger.counts() if line.endswith(".acme")]
        ledger.release()
        assert [ledger.run_of(task, "succeeded")["attempt"] for task in tasks] == [1, 1, 1]
        ledger.settle()
    lines = [f"{text}.{step}" for text in texts for step in ("sent", "acme")]
    assert {line: count for line, count in ledger.counts().items() if "." in line} == once("broken.sent", *lines)
    listed = system.api.get("/tasks", params={"target": "ledger.tenant", "limit": 200}).json()["items"]
    assert {task["sent_by"] for task in listed} == {"app"}, "a call was deferred"


def test_the_cleanup_of_results_runs_in_a_connected_app(system, ledger):
    with app_worker(system):
        task = system.create(target="celery.backend_cleanup", schedule=NOW, sent_by="app")
        assert ledger.run_of(task, "succeeded")["queue"] == "ledger"


def test_claims_are_answered_while_all_processes_of_punctual_are_busy(system, ledger):
    with other_worker(system, PYTHONPATH=str(STRANGERS), PUNCTUAL_TASK_MODULES="blocking"):
        poll(lambda: "blocking.wait" in system.api.get("/targets").text, within=WITHIN, every=0.1)
        blocker = system.create(target="blocking.wait", args=[str(ledger.path)], schedule=NOW)
        ledger.run_of(blocker, "running")
        ledger.send("note", "copy")
        with queue_of(system, "ledger") as queue:
            message = take(queue)
            with app_worker(system):

                def has_executed_a_copy():
                    put(queue, message, as_copy(message))  # it executes only with an answer, which must come in 3 s
                    return "copy" in ledger.counts()

                poll(has_executed_a_copy, within=WITHIN, every=1)
        assert system.runs(blocker)[0]["state"] == "running"
        ledger.release()
