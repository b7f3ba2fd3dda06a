"""Secrets in arguments and events are masked. Everything else stays unchanged."""

import json
import time

import pytest
from celery import Celery
from celery.events.event import get_exchange
from hypothesis import given
from hypothesis import strategies as st
from kombu import Message, Queue

from app.redaction import MASK
from workers.celery_internals.redaction import MAX_SHOWN, MaskedRequest, mask

SECRET = "s3cr3t"


@pytest.mark.parametrize(
    "name",
    [
        "password",
        "Passwd",
        "db_pwd",
        "client_secret",
        "access_token",
        "TOKEN",
        "Authorization",
        "X-Api-Key",
        "apiKey",
        "api_key",
        "private_key",
        "aws_secret_access_key",
        "Set-Cookie",
        "auth",
        "key",
        "webhook_signature",
        "credentials",
        "passphrase",
        "Proxy-Authorization",
        "Authentication",
        "X-Auth",
        "X-Auth-Key",
        "Ocp-Apim-Subscription-Key",
        "X-Session-Id",
    ],
)
def test_values_whose_names_look_secret_are_masked_at_any_depth(name):
    for value in (SECRET, 5, [SECRET], {"inner": SECRET}):
        assert mask({"deep": [{name: value}]}) == {"deep": [{name: MASK}]}
    assert mask({name: None, "n": 1}) == {name: None, "n": 1}


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("https://user:s3cr3t@example.com/x", "https://***@example.com/x"),
        ("https://example.com/?a=1&token=s3cr3t&b=2", "https://example.com/?a=1&token=***&b=2"),
        ("https://example.com/?api_key=s3cr3t#top", "https://example.com/?api_key=***#top"),
        ("Bearer s3cr3t", "Bearer ***"),
        ("call it with basic s3cr3t please", "call it with basic *** please"),
        ("amqp://guest:s3cr3t@host/", "amqp://***@host/"),
        ("https://user:s3cr3t@s3cr3t@example.com/", "https://***@example.com/"),
        ("https://example.com/#access_token=s3cr3t", "https://example.com/#access_token=***"),
        ("client_secret=s3cr3t&grant=all", "client_secret=***&grant=all"),
        ("https://example.com/?a?token=s3cr3t", "https://example.com/?a?token=***"),
        ("someone@example.com", "someone@example.com"),
        ("https://example.com/a?b=c", "https://example.com/a?b=c"),
    ],
)
def test_secrets_within_a_text_are_masked(text, masked):
    assert mask({"text": text}) == {"text": masked}
    assert mask([text]) == [masked]
    assert mask(masked) == masked


@pytest.mark.parametrize(
    "name", ["monkey", "keyboard", "author", "bypass", "count", "url", "keys", "turkey", "cache_key", "Accept"]
)
def test_values_whose_names_only_resemble_secret_ones_are_not_masked(name):
    assert mask({name: "seen"}) == {name: "seen"}


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text("abc ", max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", "b", "c"]), inner, max_size=3),
)


@given(JSON)
def test_values_without_secrets_are_not_changed(value):
    assert mask(value) == value


@pytest.fixture
def celery():
    app = Celery(broker="memory://", set_as_current=False)
    app.events_cls = "workers.celery_internals.redaction:MaskedEvents"

    @app.task(name="a.target", shared=False)
    def target(password=None, **_):
        return password

    return app


def request(celery, kwargs, args=(), groups=()):
    """Return a message in a worker that sends events of these groups, or all events if none are given."""
    body = json.dumps([args, kwargs, {}]).encode()
    headers = {"id": "1", "task": "a.target"}
    message = Message(body, content_type="application/json", content_encoding="utf-8", headers=headers)
    dispatcher = celery.events.Dispatcher(celery.connection_for_write(), groups=groups)
    return MaskedRequest(message, app=celery, eventer=dispatcher)


def test_events_of_workers_contain_no_secret(celery):
    failed = request(celery, {})
    with celery.connection_for_write() as connection:
        event_queue = Queue("watching", get_exchange(connection), routing_key="#")(connection.default_channel)
        event_queue.declare()
        error = {"exception": f"RuntimeError('{SECRET} is wrong')", "traceback": f"line 1\n{SECRET} is wrong"}
        failed.send_event("task-failed", **error)
        failed.send_event("task-succeeded", result=f"'{SECRET}'", runtime=1.5)
        failed.send_event("task-progress", note=f"GET https://u:{SECRET}@host/?token={SECRET}", api_key=SECRET, done=5)
        events = [event_queue.get(no_ack=True).payload for _ in range(3)]
    assert SECRET not in json.dumps(events)
    assert events[0]["exception"].startswith("RuntimeError")
    assert (events[1]["runtime"], events[2]["done"], events[2]["uuid"]) == (1.5, 5, "1")
    assert events[2]["note"] == "GET https://***@host/?token=***"


def test_arguments_are_formatted_only_if_the_worker_sends_events_of_runs(celery):
    arguments = {"password": SECRET, "n": 1}
    message = request(celery, arguments, groups=["worker"])
    assert (message.argsrepr, message.kwargsrepr) == ("", "")
    assert message.info()["kwargs"] == "{'password': '***', 'n': 1}"
    assert request(celery, arguments, groups=["worker", "task"]).kwargsrepr == "{'password': '***', 'n': 1}"
    assert request(celery, {}, [SECRET, 1]).argsrepr == "['***', 1]"


@pytest.mark.parametrize(
    "kwargs",
    [
        {"q": "?" * 250_000},
        {"q": ["?" * 1000] * 250},
        {"q": [[1, "a"]] * 25_000},
        {str(n): n for n in range(25_000)},
        {"?" * 250_000: 1},
    ],
    ids=["text", "texts", "lists", "names", "name"],
)
def test_formatting_large_arguments_takes_less_work_than_a_long_loop(celery, kwargs):
    def is_quicker():
        large = request(celery, kwargs)
        started_at = time.thread_time()
        assert len(large.kwargsrepr) < 2 * MAX_SHOWN
        formatted_at = time.thread_time()
        sum(number % 7 for number in range(2_000_000))  # a yardstick that is as slow as the machine
        return formatted_at - started_at < time.thread_time() - formatted_at

    assert any(is_quicker() for _ in range(3))  # a garbage collection may fall into one round


@pytest.mark.parametrize("before", range(0, 1100, 100))
def test_a_password_is_masked_even_if_a_long_text_is_cut_within_it(celery, before):
    text_ = request(celery, {"q": "x" * before + "https://user:" + SECRET * 200 + "@host/"}).kwargsrepr
    assert SECRET not in text_


def test_only_the_upper_levels_of_deeply_nested_arguments_are_shown(celery):
    nested = SECRET
    for _ in range(400):
        nested = [nested]
    assert request(celery, {"q": nested}).kwargsrepr == "{'q': [[[...]]]}"
