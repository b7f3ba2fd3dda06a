"""Limits for requests per key and address."""

import json
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import redis
from support.callers import Caller, signed_in

from app.access import api_keys
from app.redis import clients
from web import main
from web.access import rate_limits

pytestmark = pytest.mark.real_clock

TASKS = "/api/v1/tasks"


@pytest.fixture(autouse=True)
def long_timeout(monkeypatch):
    """Keep a busy machine from looking like an outage of Redis."""
    monkeypatch.setattr(clients, "SHORT_TIMEOUT", 20)
    clients.client.cache_clear()
    yield
    clients.client.cache_clear()


def test_a_key_with_too_many_requests_is_rejected_with_the_time_to_wait(app_with, redis_client):
    app = app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="5")
    client = signed_in(app)
    answers = [client.get(TASKS) for _ in range(6)]
    assert [answer.status_code for answer in answers] == [200] * 5 + [429]
    assert [answer.headers["RateLimit-Remaining"] for answer in answers] == ["4", "3", "2", "1", "0", "0"]
    assert answers[0].headers["RateLimit-Limit"] == "5"
    assert 0 < int(answers[-1].headers["Retry-After"]) <= 61
    assert (answers[-1].json["code"], answers[-1].json["status"]) == ("rate_limited", 429)
    response = (
        main.create_app().test_client().post("/api/v1/keys")
    )  # requests with another key or without one do not count
    assert response.status_code == 401
    assert app.test_client().get("/healthz").status_code == 200
    # requests to another web process count too
    assert signed_in(main.create_app()).get(TASKS).status_code == 429


def test_an_address_with_too_many_requests_is_rejected_for_all_keys(app_with, redis_client):
    client = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_ADDRESS="3"))
    assert [client.get(TASKS).status_code for _ in range(4)] == [200, 200, 200, 429]
    elsewhere = {"REMOTE_ADDR": "192.0.2.9"}
    assert client.get(TASKS, environ_overrides=elsewhere).status_code == 200


def test_after_many_invalid_keys_an_address_is_rejected_except_with_a_valid_key(app_with, redis_client):
    app = app_with(PUNCTUAL_RATE_LIMIT_FAILED_AUTH="3")
    anonymous, client = app.test_client(), signed_in(app)
    assert [anonymous.get(TASKS).status_code for _ in range(4)] == [401, 401, 401, 429]
    assert anonymous.post("/sign-in", data={}).status_code == 429
    assert client.get(TASKS).status_code == 200


def test_wrong_secrets_count_even_with_the_id_of_a_key_in_use(app_with, redis_client, make_key):
    key, app = make_key(), app_with(PUNCTUAL_RATE_LIMIT_FAILED_AUTH="2")
    assert Caller(app, key["key"]).get("/tasks").status_code == 200
    text = key["id"] + "0" * api_keys.SECRET_LENGTH
    wrong = Caller(app, f"{api_keys.PREFIX}{text}{api_keys._checksum(text)}")
    assert [wrong.get("/tasks").status_code for _ in range(3)] == [401, 401, 429]


def test_further_invalid_keys_of_a_rejected_address_cause_no_query(app_with, redis_client, client, statements):
    app = app_with(PUNCTUAL_RATE_LIMIT_FAILED_AUTH="3")
    new_key = client.post("/api/v1/keys", json={"name": "a", "role": "viewer"}).json["key"]
    wrong = [client.post("/api/v1/keys", json={"name": "a", "role": "viewer"}).json for _ in range(5)]
    for key in wrong:  # they have a valid form, so only PostgreSQL knows that they do not exist
        client.delete(f"/api/v1/keys/{key['id']}")
    caller = app.test_client()

    def status(key):
        return caller.get(TASKS, headers={"Authorization": f"Bearer {key}"}).status_code

    assert status(new_key) == 200
    assert [status(key["key"]) for key in wrong[:3]] == [401] * 3
    with statements() as executed:
        assert [status(key["key"]) for key in wrong[3:]] == [429] * 2
    assert not executed
    assert status(new_key) == 200, "a key that was valid before goes on"


@pytest.mark.parametrize(
    ("first", "second", "third"),
    [
        ("2001:db8:1:2::1", "2001:db8:1:2:ffff::9", "2001:db8:1:3::1"),
        ("::ffff:192.0.2.1", "192.0.2.1", "::ffff:192.0.2.2"),
    ],
)
def test_addresses_of_one_ipv6_network_count_together(app_with, redis_client, first, second, third):
    client = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_ADDRESS="1"))
    statuses = [
        client.get(TASKS, environ_overrides={"REMOTE_ADDR": each}).status_code for each in (first, second, third)
    ]
    assert statuses == [200, 429, 200]


def test_a_response_reports_only_the_limit_of_its_key(app_with, redis_client):
    app = app_with(
        PUNCTUAL_RATE_LIMIT_PER_KEY="5", PUNCTUAL_RATE_LIMIT_PER_ADDRESS="9", PUNCTUAL_RATE_LIMIT_FAILED_AUTH="7"
    )
    answer = signed_in(app).get(TASKS)
    assert answer.headers.getlist("RateLimit-Limit") == ["5"]
    assert answer.headers.getlist("RateLimit-Remaining") == ["4"]


def test_without_redis_requests_are_accepted_and_this_is_logged_once(app_with, monkeypatch, caplog, no_redis):
    client = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50"))
    with caplog.at_level(logging.WARNING):
        assert {client.get(TASKS).status_code for _ in range(10)} == {200}
    assert len([record for record in caplog.records if record.name == rate_limits.__name__]) == 1


@pytest.mark.parametrize("where", ["acquire_sliding_window_entry", "get_sliding_window"])
def test_simultaneous_requests_that_notice_an_outage_of_redis_all_succeed(
    app_with, redis_client, monkeypatch, caplog, where
):
    app = app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50")
    together = threading.Barrier(4, timeout=10)

    def break_off(*_args, **_options):
        together.wait()
        raise redis.ConnectionError

    monkeypatch.setattr(rate_limits.Storage, where, break_off)
    with ThreadPoolExecutor(4) as pool, caplog.at_level(logging.WARNING):
        answers = list(pool.map(lambda _: signed_in(app).get(TASKS), range(4)))
    assert {answer.status_code for answer in answers} == {200}
    assert caplog.messages == ["Redis unavailable, this process counts requests by itself: ConnectionError"]


def test_without_redis_a_process_still_applies_the_limit(app_with, no_redis):
    client = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="2"))
    assert 429 in [client.get(TASKS).status_code for _ in range(6)]


def test_after_an_outage_requests_are_counted_in_redis_again(app_with, redis_client):
    client = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50"))
    with mock.patch.object(redis.Redis, "evalsha", side_effect=redis.ConnectionError):
        assert client.get(TASKS).status_code == 200
    assert redis_client.keys() == []
    client.get(TASKS)
    # processes of earlier releases count under the same name
    assert redis_client.get("LIMITS:{LIMITER/punctual/admin/key/50/1/minute}") == "1"


def test_invalid_keys_also_count_at_unknown_addresses(app_with, redis_client):
    anonymous = app_with(PUNCTUAL_RATE_LIMIT_FAILED_AUTH="2").test_client()
    assert [anonymous.get("/api/v1/nothing").status_code for _ in range(3)] == [401, 401, 429]


def test_counters_in_redis_have_their_own_prefix(app_with, redis_client):
    signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50")).get(TASKS)
    assert isinstance(redis_client, redis.Redis)
    names = list(redis_client.scan_iter("*"))
    assert names
    assert all(name.startswith("LIMITS:") for name in names), json.dumps(names)


def test_during_an_outage_retry_after_does_not_refer_to_the_rate_limit(app_with, redis_client, no_database):
    answer = signed_in(app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50")).get(TASKS)
    assert (answer.status_code, answer.headers["Retry-After"]) == (503, "2")
    assert "RateLimit-Remaining" in answer.headers


def test_a_successful_response_has_no_retry_after(app_with, redis_client):
    app = app_with(PUNCTUAL_RATE_LIMIT_PER_KEY="50")
    assert "Retry-After" not in signed_in(app).get(TASKS).headers
    assert "Retry-After" not in app.test_client().get(TASKS).headers
