"""Protection of the API and the pages: outdated changes, proxies, headers, secrets in logs, and request floods."""

import io
import json
import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import structlog
from sqlalchemy import text
from support.callers import signed_in

from app.enums import RunState

TASKS = "/api/v1/tasks"
BODY = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}


CONDITIONAL = [("PATCH", "", {"priority": 1}), ("DELETE", "", None), ("POST", "/pause", {}), ("POST", "/resume", {})]


@pytest.mark.parametrize(("method", "action", "body"), CONDITIONAL)
def test_a_change_of_an_outdated_task_is_rejected(client, task, method, action, body):
    address = f"{TASKS}/{task['id']}{action}"
    for stale in ('"2"', '"0"', 'W/"1"', '"x"', '""'):
        answer = client.open(address, method=method, json=body, headers={"If-Match": stale})
        assert answer.status_code == 412, stale
    assert client.get(f"{TASKS}/{task['id']}").json["version"] == 1
    assert client.open(address, method=method, json=body, headers={"If-Match": "1"}).status_code == 400
    assert client.open(address, method=method, json=body, headers={"If-Match": '"1"'}).status_code < 300


def test_a_change_of_an_outdated_run_is_rejected(client, run):
    address = f"/api/v1/runs/{run['id']}"
    tag = client.get(address).headers["ETag"]
    assert tag == '"pending.1"'
    assert client.post(f"{address}/cancel", headers={"If-Match": '"running.1"'}).status_code == 412
    answer = client.post(f"{address}/cancel", headers={"If-Match": tag})
    assert (answer.status_code, answer.headers["ETag"]) == (200, '"cancelled.1"')
    assert client.post(f"{address}/retry", headers={"If-Match": tag}).status_code == 412


@pytest.mark.parametrize(
    ("hops", "header", "address"),
    [
        ("0", "198.51.100.1", "127.0.0.1"),
        ("1", "198.51.100.1", "198.51.100.1"),
        ("1", "203.0.113.5, 198.51.100.1", "198.51.100.1"),
        ("2", "203.0.113.5, 198.51.100.1", "203.0.113.5"),
    ],
)
def test_only_the_configured_number_of_proxies_is_trusted(app_with, hops, header, address):
    client = signed_in(app_with(PUNCTUAL_TRUSTED_PROXIES=hops))
    client.post(TASKS, json=BODY, headers={"X-Forwarded-For": header})
    assert client.get("/api/v1/audit").json["items"][0]["address"] == address


def test_with_tls_the_headers_and_cookies_require_tls(app_with):
    app = app_with(PUNCTUAL_TRUSTED_PROXIES="1")
    over_http, over_tls = ({"X-Forwarded-Proto": proto} for proto in ("http", "https"))
    assert "Strict-Transport-Security" not in app.test_client().get("/sign-in", headers=over_http).headers
    answer = app.test_client().get("/sign-in", headers=over_tls)
    assert answer.headers["Strict-Transport-Security"].startswith("max-age=31536000")
    assert "Secure" in answer.headers["Set-Cookie"]
    for flag in ("HttpOnly", "SameSite=Lax"):
        assert flag in answer.headers["Set-Cookie"]


def test_every_response_of_the_api_has_security_headers(client):
    for address in (TASKS, "/api/v1/nothing", "/healthz", "/api/v1/openapi.json"):
        headers = client.get(address).headers
        assert headers["X-Content-Type-Options"] == "nosniff"
        assert headers["Content-Security-Policy"] == "default-src 'none'; frame-ancestors 'none'"
        assert headers["Cross-Origin-Resource-Policy"] == "same-origin"
        assert "Server" not in headers
    assert client.get(TASKS).headers["Cache-Control"] == "no-store"


def test_pages_of_other_origins_cannot_call_the_api(client):
    origin = {"Origin": "https://ops.example.com"}
    preflight_headers = origin | {
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Headers": "authorization",
    }
    for answer in (client.get(TASKS, headers=origin), client.options(TASKS, headers=preflight_headers)):
        assert not [name for name, _ in answer.headers if name.startswith("Access-Control")]


SECRET = "s3cr3t-that-nobody-may-read"


@contextmanager
def captured_log():
    """Return everything that is logged within this context, as it would be written."""
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    root = logging.getLogger()
    level = root.level
    root.addHandler(handler)
    root.setLevel(logging.DEBUG)
    try:
        yield stream
    finally:
        root.removeHandler(handler)
        root.setLevel(level)


def test_no_secret_is_logged_or_shown_in_an_error(client, app, anonymous, task, monkeypatch):
    key = client.post("/api/v1/keys", json={"name": "x", "role": "editor"}).json
    headers = {"Authorization": f"Bearer {SECRET}"}
    with_secret = BODY | {"kwargs": {"password": SECRET}}
    with captured_log() as log:
        answers = [
            anonymous.get(TASKS, headers=headers),
            anonymous.get(f"{TASKS}?key={SECRET}", headers=headers),
            client.post(TASKS, json=with_secret | {"priority": 99}),
            client.post(TASKS, json=with_secret | {"target": "http.request"}),
            client.post(TASKS, json=BODY | {"name": "\ud800" + SECRET}),
            client.post(f"{TASKS}/{task['id']}/run", json={"kwargs": {"token": SECRET}}),
            client.post(TASKS, json=BODY, headers={"Idempotency-Key": f"{SECRET} "}),
            client.post(TASKS, data=SECRET, content_type="application/json"),
            app.test_client().get(TASKS, headers={"Authorization": f"Bearer {key['key']}"}),
        ]
        monkeypatch.setattr("app.queries.tasks", lambda *_, **__: 1 / 0)
        answers.append(app.test_client().get(TASKS, headers={"Authorization": f"Bearer {key['key']}"}))
    assert answers[-1].status_code == 500
    metrics = anonymous.get("/metrics")
    assert 'endpoint="tasks.create"' in metrics.text
    written = log.getvalue()
    assert "ZeroDivisionError" in written
    for secret in (SECRET, key["key"], key["key"][17:49]):
        assert secret not in written
        assert secret not in metrics.text
        for answer in answers:
            if answer.status_code >= 400:
                assert secret not in answer.text


def test_a_request_can_wait_for_the_end_of_a_run(client, run):
    timer = threading.Timer(0.5, lambda: client.post(f"/api/v1/runs/{run['id']}/cancel"))
    timer.start()
    answer = client.get(f"/api/v1/runs/{run['id']}?wait=20")
    timer.join()
    assert answer.json["state"] == RunState.CANCELLED
    assert client.get(f"/api/v1/runs/{run['id']}?wait=0").status_code == 200


def test_a_run_that_does_not_end_in_time_is_returned_in_its_current_state(client, run):
    assert client.get(f"/api/v1/runs/{run['id']}?wait=1").json["state"] == RunState.PENDING
    for wrong in ("61", "-1", "x"):
        assert client.get(f"/api/v1/runs/{run['id']}?wait={wrong}").status_code == 422


def test_the_number_of_waiting_requests_is_limited(app, client, run):
    from web.api import runs as view  # noqa: PLC0415

    for _ in range(view.MAX_WAITING):
        assert view._waiting.acquire(blocking=False)
    try:
        assert client.get(f"/api/v1/runs/{run['id']}?wait=60").json["state"] == RunState.PENDING
    finally:
        for _ in range(view.MAX_WAITING):
            view._waiting.release()


@pytest.mark.parametrize(
    ("request_id", "is_kept"), [("abc-1.x_Y", True), ("", False), ("a b", False), ("x" * 65, False)]
)
def test_the_id_of_a_request_is_in_its_response_and_in_the_log(client, monkeypatch, request_id, is_kept):
    seen = {}

    def targets(_session):
        seen.update(structlog.contextvars.get_contextvars())
        return []

    monkeypatch.setattr("app.queries.targets", targets)
    answer = client.get("/api/v1/targets", headers={"X-Request-Id": request_id})
    assert seen == {"request": answer.headers["X-Request-Id"]}
    assert (answer.headers["X-Request-Id"] == request_id) is is_kept
    assert structlog.contextvars.get_contextvars() == {}
    assert client.get("/api/v1/nothing").headers["X-Request-Id"] != answer.headers["X-Request-Id"]


def test_a_change_from_1_to_true_is_a_change(client, task):
    address = f"{TASKS}/{task['id']}"
    for value in (1, True, 1.0, 0, False):
        client.patch(address, json={"kwargs": {"x": value}, "args": [value]})
        stored = client.get(address).json
        assert json.dumps([stored["kwargs"]["x"], stored["args"][0]]) == json.dumps([value, value])
    log = client.get(f"/api/v1/audit?subject_id={task['id']}&action=change").json["items"]
    assert [json.dumps(entry["after"]["kwargs"]["x"]) for entry in log] == ["false", "0", "1.0", "true", "1"]


def test_a_request_that_exceeds_its_time_limit_names_the_limit(client, monkeypatch):
    def sleep(session, **_):
        session.execute(text("SET LOCAL statement_timeout = 50"))
        session.execute(text("SELECT pg_sleep(1)"))

    monkeypatch.setattr("app.queries.targets", sleep)
    answer = client.get("/api/v1/targets")
    assert answer.status_code == 503
    assert "took longer than 5 s" in answer.json["message"]


@pytest.mark.real_clock
def test_hundreds_of_health_checks_cause_one_check_per_second(app, monkeypatch):
    from web.api.system import health  # noqa: PLC0415

    pings = []
    monkeypatch.setattr(health, "is_available", lambda ping: pings.append(ping) or True)
    health.unavailable.clear()
    started_at = time.monotonic()
    assert app.test_client().get("/readyz").status_code == 200  # others do not wait long for the first result
    with ThreadPoolExecutor(8) as pool:
        statuses = set(pool.map(lambda _: app.test_client().get("/readyz").status_code, range(100)))
    assert statuses == {200}
    assert len(pings) <= (time.monotonic() - started_at + 1) * len(health.SERVICES)
