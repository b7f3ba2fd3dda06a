"""Malformed requests, methods, sizes and health checks."""

import io

import pytest
from support.api_calls import BASE, GOOD, TAKE_JSON, assert_error

from web.schemas.calendars import MAX_LIST

LARGE_BODIES = dict.fromkeys(["/tasks/bulk", "/tasks/import", "/tasks/search", "/sources/x/sync"], 8 * 1024 * 1024)
LARGE_BODIES["/schedules/days"] = 2 * MAX_LIST
LARGE_BODIES["/calendars/x"] = MAX_LIST


@pytest.mark.parametrize("call", TAKE_JSON, ids=" ".join)
@pytest.mark.parametrize("content_type", [None, "text/plain", "application/x-www-form-urlencoded", "nonsense"])
def test_a_body_without_the_content_type_json_is_malformed(client, call, content_type):
    method, path = call
    answer = client.open(BASE + path, method=method, data=b"{}", content_type=content_type)
    assert "application/json" in answer.json["message"]
    assert_error(answer, 400, "malformed")


@pytest.mark.parametrize("call", TAKE_JSON, ids=" ".join)
def test_a_body_that_is_too_large_is_rejected(client, call):
    method, path = call
    size = LARGE_BODIES.get(path, 64 * 1024)
    answer = client.open(BASE + path, method=method, data=b" " * (size + 1), content_type="application/json")
    assert_error(answer, 413, "too_large")


@pytest.mark.parametrize("call", TAKE_JSON, ids=" ".join)
def test_a_chunked_body_that_is_too_large_is_rejected(client, call):
    method, path = call
    size = LARGE_BODIES.get(path, 64 * 1024)
    chunked = {"input_stream": io.BytesIO(b"{}" + b" " * size), "environ_overrides": {"wsgi.input_terminated": True}}
    answer = client.open(BASE + path, method=method, content_type="application/json", **chunked)
    assert_error(answer, 413, "too_large")


def test_bulk_requests_may_be_larger_than_other_requests(client):
    items = [GOOD | {"description": "x" * 2000}] * 40
    assert client.post(f"{BASE}/tasks/bulk", json={"items": items}).status_code == 201


def test_head_returns_the_response_of_get_without_a_body(client, task):
    answer = client.head(f"{BASE}/tasks/{task['id']}")
    assert (answer.status_code, answer.data, answer.headers["ETag"]) == (200, b"", '"1"')


def test_the_authorization_scheme_is_case_insensitive(anonymous):
    assert (
        anonymous.get(
            f"{BASE}/tasks", headers={"Authorization": "bearer  punctual-test-key-for-every-test-here"}
        ).status_code
        == 200
    )


def test_changes_succeed_without_redis(client, no_redis):
    answer = client.post(f"{BASE}/tasks", json=GOOD)
    assert answer.status_code == 201
    assert client.post(f"{BASE}/tasks/{answer.json['id']}/run").status_code == 202


def test_health_and_readiness_need_no_key(anonymous):
    assert anonymous.get("/healthz").json == {"status": "ok"}
    ready = anonymous.get("/readyz")
    assert ready.json == {"status": "ready", "stores": {"database": "ready", "redis": "ready", "broker": "ready"}}


@pytest.mark.parametrize("store", ["database", "redis", "broker"])
def test_readiness_fails_and_names_the_unavailable_service(anonymous, request, store):
    request.getfixturevalue(f"no_{store}")
    answer = anonymous.get("/readyz")
    assert [*assert_error(answer, 503, "unavailable")] == [store]
    assert int(answer.headers["Retry-After"]) > 0
    assert store in answer.json["message"]
    assert anonymous.get("/healthz").status_code == 200


def test_an_internal_error_is_logged_and_returned_as_a_plain_500(app, client, caplog):
    def fail():
        raise ZeroDivisionError("a secret")

    endpoint = "targets.index"
    view, app.view_functions[endpoint] = app.view_functions[endpoint], fail
    try:
        answer = client.get(f"{BASE}/targets")
    finally:
        app.view_functions[endpoint] = view
    assert_error(answer, 500, "internal")
    assert "secret" not in answer.text
    assert "ZeroDivisionError" in caplog.text
