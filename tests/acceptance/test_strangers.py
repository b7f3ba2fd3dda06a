"""Other apps on the same broker, as real processes: one calls Punctual, Punctual calls the other one."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import httpx
import pytest
from amqp.exceptions import AccessRefused
from celery import Celery
from kombu import Connection, Queue
from support.nodes import Worker, WorkerContainer
from support.raw_messages import channel, headers, is_amqp, purge_dead_letters, send, take
from support.shop import STRANGERS
from support.stores import ON_ONE_BROKER, ROOT, SLOWDOWN, need, poll


@pytest.fixture
def app(stack):
    """An app of another team. With RabbitMQ, it sets only the URLs of the broker and of the result backend."""
    app = Celery("anybody", broker=stack.env["BROKER_URL"], backend="rpc://", set_as_current=False)
    yield app
    if app.backend.result_consumer._consumer:
        app.backend.result_consumer.stop()
    app.close()


@pytest.fixture
def ask(app):
    """Return a function that calls Punctual and waits for the answer."""

    def call(function, /, **arguments):
        return app.send_task(f"punctual.{function}", kwargs=arguments, queue="punctual").get(timeout=60)

    return call


@pytest.fixture(scope="module")
def strangers_env(stack):
    env = {name: stack.env[name] for name in ("PATH", "BROKER_URL")}
    return env | {"PYTHONPATH": str(STRANGERS)}


@pytest.fixture(scope="module", autouse=True)
def external_targets(stack):
    """Let Punctual know the targets of the other app. The next module restores the usual settings."""
    stack.stop_all()
    stack.start_all(beats=1, PUNCTUAL_EXTERNAL_TARGETS="billing.*@billing")


@pytest.fixture
def billing(stack, strangers_env):
    """The worker of another app."""
    with serving(stack, strangers_env):
        yield


def only_rabbitmq(stack):
    if not is_amqp(stack):
        pytest.skip("only RabbitMQ has permissions, and queues with arguments")


@pytest.fixture(scope="module")
def restricted_broker_url(stack):
    """The URL of the broker for a user with only the documented permissions."""
    only_rabbitmq(stack)
    need("rabbitmqctl and the right to use it", there=shutil.which("rabbitmqctl"))
    commands = re.search(
        r"<!-- permissions -->\n```sh\n(.*?)```", (ROOT / "docs/reference/celery-messages.md").read_text(), re.DOTALL
    )[1]
    url = urlsplit(stack.env["BROKER_URL"])
    user, vhost = f"billing{uuid4().hex[:8]}", unquote(url.path[1:]) or "/"
    env = os.environ | {"PASSWORD": "a-password", "VHOST": vhost}
    result = subprocess.run(
        ["bash", "-ec", commands.replace(" billing ", f" {user} ")],
        env=env,
        capture_output=True,
        text=True,
        check=False,
    )
    need(f"rabbitmqctl that works: {result.stderr}", there=result.returncode == 0)
    try:
        yield url._replace(netloc=f"{user}:a-password@{url.hostname}:{url.port or 5672}").geturl()
    finally:
        subprocess.run(["rabbitmqctl", "delete_user", user], check=True, capture_output=True)


@contextmanager
def serving(stack, env):
    command = ["celery", "-A", "billing", "worker", "--concurrency=1", "--loglevel=INFO"]
    node = Worker(WorkerContainer(stack.engine.python("billing", command, env, STRANGERS)), stack.app)
    try:
        poll(node.ready, within=30)
        yield node
    finally:
        node.kill(signal.SIGTERM)
        node.container.wait(within=20 * SLOWDOWN)
        node.teardown()


def test_an_app_without_our_package_can_create_and_read_a_task(stack, strangers_env):
    command = [sys.executable, str(STRANGERS / "caller.py")]
    results = [
        subprocess.run(command, env=strangers_env, capture_output=True, text=True, check=False, timeout=120)
        for _ in range(2)
    ]
    assert [result.stderr for result in results] == ["", ""]
    first, again = (json.loads(result.stdout) for result in results)
    assert first["registered"] == again["registered"] == first["read"]["id"]
    assert first["read"]["target"] == "debug.echo"
    assert stack.api.get(f"/tasks/{first['registered']}").json() == first["read"] == again["read"]
    assert first["refused"] == again["refused"]
    assert "target: Unknown target 'no.such.target'" in first["refused"]
    assert "ValueError" in first["refused"]
    assert stack.api.delete(f"/tasks/{first['registered']}").status_code == httpx.codes.NO_CONTENT


def test_each_call_has_the_same_result_as_the_rest_api(stack, ask):
    task = ask("create_task", target="debug.echo", schedule={"type": "interval", "every": 3600}, kwargs={"n": 1})
    name = task["name"]
    stored_task = ask("get_task", task=name)
    assert stored_task == ask("get_task", task=task["id"])
    assert stored_task == task | {"target_available": True, "health": stored_task["health"]}
    assert ask("change_task", task=name, priority=9)["priority"] == 9
    assert ask("pause_task", task=name, note="why")["note"] == "why"
    assert ask("resume_task", task=name)["state"] == "active"
    run = ask("run_task", task=name, kwargs={"n": 2})
    [ended] = stack.ended(task)
    assert ended["id"] == run["id"]
    details = ask("get_run", run=run["id"])
    assert details == stack.api.get(f"/runs/{run['id']}").json()
    assert details["result"] == {"args": [], "kwargs": {"n": 2}}
    assert ask("delete_task", task=name)["state"] == "deleted"
    with pytest.raises(LookupError, match=r"^There is no such task\.$"):
        ask("get_task", task=name)


@ON_ONE_BROKER
def test_an_invalid_call_fails_with_the_message_of_the_rest_api(stack, ask):
    fields = {
        "target": "debug.echo",
        "schedule": {"type": "cron", "expression": "61 * * * *"},
        "priority": "high",
        "x": 1,
    }
    with pytest.raises(ValueError, match="Some fields are not valid") as caught:
        ask("create_task", **fields)
    problems = stack.api.post("/tasks", json=fields).json()["errors"]
    assert problems.keys() == {"priority", "x"}
    for field, [sentence] in problems.items():
        assert f"{field}: {sentence}" in str(caught.value)
    assert type(caught.value) is ValueError


@ON_ONE_BROKER
def test_a_call_without_a_result_backend_is_executed(stack):
    with Celery("mute", broker=stack.env["BROKER_URL"], set_as_current=False) as mute:
        mute.conf.broker_transport_options = {"confirm_publish": True} if is_amqp(stack) else {}
        fields = {"name": "unanswered", "target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}
        mute.send_task("punctual.create_task", kwargs=fields, queue="punctual")
    [task] = poll(lambda: stack.api.get("/tasks", params={"q": "unanswered"}).json()["items"])
    assert stack.api.delete(f"/tasks/{task['id']}").status_code == httpx.codes.NO_CONTENT


@pytest.mark.parametrize("queue", ["punctual", Queue("default", no_declare=True)], ids=["calls", "default"])
def test_a_target_can_be_called_directly_and_returns_or_raises(app, stack, queue):
    def recorded():
        return {run["id"] for run in stack.api.get("/runs").json()["items"] if run["target"] == "debug.fail"}

    of_earlier_tests = recorded()
    assert app.send_task("debug.echo", args=[1], queue=queue).get(timeout=60) == {"args": [1], "kwargs": {}}
    with pytest.raises(RuntimeError, match="fails as requested"):
        app.send_task("debug.fail", queue=queue).get(timeout=60)
    assert recorded() <= of_earlier_tests


@ON_ONE_BROKER
def test_an_unknown_call_is_dead_lettered_and_raises_an_error_at_the_caller(stack, ask):
    purge_dead_letters(stack)
    with pytest.raises(LookupError, match=r"no target 'punctual\.creat_task'"):
        ask("creat_task", target="debug.echo")
    assert poll(lambda: take(stack, "punctual.dead")).headers["task"] == "punctual.creat_task"


def test_an_unreadable_call_is_dead_lettered(stack):
    purge_dead_letters(stack)
    with channel(stack) as open_channel:
        send(open_channel, b"not json at all", headers=headers("punctual.create_task"), queue="punctual")
    assert poll(lambda: take(stack, "punctual.dead")).body in {b"not json at all", "not json at all"}


@ON_ONE_BROKER
def test_calls_are_not_offered_as_targets(stack):
    assert not [t for t in stack.api.get("/targets").json()["items"] if t["name"].startswith("punctual.")]


def test_an_external_target_is_executed_by_its_app_and_its_result_is_recorded(stack, billing):
    charge = {"target": "billing.charge", "schedule": {"type": "now"}}
    valid = stack.create(**charge, args=["anna", 500])
    invalid = stack.create(**charge, args=["anna", -1], retry={"max_attempts": 2, "backoff": 0.1})
    assert valid["queue"] == "billing"
    [run] = stack.ended(valid)
    assert (run["state"], run["result"]) == ("succeeded", {"customer": "anna", "charged": 500})
    assert run["started_at"] is run["lateness_ms"] is None
    assert "@" in run["worker"]
    [run] = stack.ended(invalid)
    assert (run["state"], run["reason"], run["attempt"]) == ("failed", "error", 2)
    details = stack.api.get(f"/runs/{run['id']}").json()
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["failed", "failed"]
    assert run["id"] in details["error"]["message"]


def test_the_documented_permissions_are_sufficient_to_call_and_to_be_called(
    stack, restricted_broker_url, strangers_env
):
    env = strangers_env | {"BROKER_URL": restricted_broker_url}
    with (
        serving(stack, env),
        Celery("billing", broker=restricted_broker_url, backend="rpc://", set_as_current=False) as app,
    ):
        app.conf.task_default_queue = "billing"

        def ask(name, **arguments):
            sent = app.send_task(f"punctual.{name}", kwargs=arguments, exchange="punctual", routing_key="punctual")
            return sent.get(timeout=60)

        fields = {"target": "billing.charge", "schedule": {"type": "now"}, "args": ["anna"]}
        valid = ask("create_task", **fields, kwargs={"cents": 1})
        invalid = ask("create_task", **fields, kwargs={"cents": -1})
        assert [stack.ended(task)[0]["state"] for task in (valid, invalid)] == ["succeeded", "failed"]
        app.backend.result_consumer.stop()


@pytest.mark.parametrize(
    "action",
    [
        lambda open_channel: open_channel.basic_get("default"),
        lambda open_channel: open_channel.basic_get("punctual"),
        lambda open_channel: open_channel.queue_delete("punctual"),
        lambda open_channel: open_channel.queue_declare("default", durable=True, auto_delete=False),
        lambda open_channel: open_channel.queue_purge("default"),
        lambda open_channel: publish(open_channel, "", "default"),
        lambda open_channel: publish(open_channel, "", "punctual"),
        lambda open_channel: publish(open_channel, "punctual.pidbox", ""),
        lambda open_channel: open_channel.queue_bind("billing.spy", exchange="punctual.events", routing_key="#"),
    ],
    ids=[
        "take a run",
        "take a call",
        "delete a queue",
        "declare a queue",
        "purge a queue",
        "send a run",
        "send a call without the exchange",
        "command workers",
        "read events",
    ],
)
def test_an_app_with_the_documented_permissions_cannot_do_anything_else(stack, restricted_broker_url, action):
    with Connection(restricted_broker_url) as connection:
        open_channel = connection.default_channel
        open_channel.queue_declare("billing.spy", durable=True, auto_delete=False)
        with pytest.raises(AccessRefused):
            action(open_channel)
        connection.default_channel.queue_delete("billing.spy")


def publish(open_channel, exchange, routing_key):
    open_channel.basic_publish_confirm(
        open_channel.prepare_message(b"[[], {}, {}]"), exchange=exchange, routing_key=routing_key
    )


def test_runs_continue_if_the_queue_for_calls_was_created_with_other_arguments(stack, task_of, ask):
    only_rabbitmq(stack)
    stack.stop("worker")
    with channel(stack) as open_channel:
        open_channel.queue_delete("punctual")
        open_channel.queue_declare("punctual", durable=True, auto_delete=False, arguments={"x-queue-type": "quorum"})
        poll(stack.start("worker").ready, within=60, every=0.1)
        [run] = stack.ended(task_of(schedule={"type": "now"}), within=20)
        assert run["state"] == "succeeded"
        poll(lambda: "queue punctual cannot be consumed" in stack.nodes["worker", 1].logs())
        open_channel.queue_delete("punctual")
    # An app that has already declared the queue does not declare it again, so calls before it exists again are lost.
    poll(lambda: "Started consuming from punctual" in stack.tail("worker"), within=20)
    assert ask("get_run", run=run["id"])["id"] == run["id"]
