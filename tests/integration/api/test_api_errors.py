"""Errors: 4xx with the name of the invalid field, and 503 if a database is unavailable. No input causes a 500."""

import base64
import json
import uuid

import pytest
from support.api_calls import BASE, BODIES, CALLS, GOOD, HOURLY, NOBODY, QUERIES, TAKE_JSON, assert_error

EARLY = base64.urlsafe_b64encode(json.dumps(["0001-01-01T00:00:00+14:00", str(uuid.UUID(int=0))]).encode()).decode()
"""A cursor whose time is before the first supported year."""

READ_A_STORE = [
    call
    for call in CALLS
    if call not in {("POST", "/schedules/days"), ("POST", "/schedules/preview"), ("GET", "/secrets")}
]


def nested_list(levels):
    return json.loads("[" * levels + "]" * levels)


def error_path(errors):
    """Return the path to the only invalid field."""
    path = []
    while isinstance(errors, dict):
        [(name, errors)] = errors.items()
        path.append(name)
    assert all(isinstance(sentence, str) and sentence.endswith(".") for sentence in errors), errors
    return ".".join(path)


BAD_FIELDS = [
    ("target", {"target": "no.such"}),
    ("target", {"target": None}),
    ("target", {"target": ""}),
    ("target", {"target": 5}),
    ("target", {"target": "a\x00b"}),
    ("target", {"target": "\ud800"}),
    ("name", {"name": ""}),
    ("name", {"name": " \n "}),
    ("name", {"name": "x" * 201}),
    ("name", {"name": ["x"]}),
    ("name", {"name": "a\x00"}),
    ("description", {"description": "x" * 2001}),
    ("description", {"description": None}),
    ("labels", {"labels": []}),
    ("labels", {"labels": {str(number): "" for number in range(33)}}),
    ("labels.k.value", {"labels": {"k": 1}}),
    ("labels.k.value", {"labels": {"k": "x" * 256}}),
    ("labels.k.value", {"labels": {"k": "\x00"}}),
    ("labels.a:b.key", {"labels": {"a:b": ""}}),
    ("labels..key", {"labels": {"": ""}}),
    ("args", {"args": {}}),
    ("args", {"args": "abc"}),
    ("args", {"args": None}),
    ("args", {"args": ["a\x00b"]}),
    ("args", {"args": [{"deep": ["\udfff"]}]}),
    ("args", {"args": [10**400]}),
    ("args", {"args": nested_list(60)}),
    ("args", {"args": ["x" * 33_000]}),
    ("kwargs", {"kwargs": []}),
    ("kwargs", {"kwargs": {"\x00": 1}}),
    ("kwargs", {"args": ["x" * 17_000], "kwargs": {"a": "x" * 17_000}}),
    ("queue", {"queue": ""}),
    ("queue", {"queue": "a b"}),
    ("queue", {"queue": "default\n"}),
    ("queue", {"queue": "x" * 65}),
    ("queue", {"queue": "amq.direct"}),
    ("queue", {"queue": "punctual.dead"}),
    ("queue", {"queue": "unacked"}),
    ("kwargs", {"kwargs": {"x": {"__type__": "uuid", "__value__": "1"}}}),
    ("args", {"args": [[{"__value__": 1, "__type__": "any"}]]}),
    ("priority", {"priority": -1}),
    ("priority", {"priority": 10}),
    ("priority", {"priority": "5"}),
    ("priority", {"priority": True}),
    ("priority", {"priority": 5.5}),
    ("priority", {"priority": None}),
    ("schedule", {"schedule": "0 9 * * *"}),
    ("schedule", {"schedule": None}),
    ("schedule.type", {"schedule": {}}),
    ("schedule.type", {"schedule": {"type": "never"}}),
    ("schedule.type", {"schedule": {"type": []}}),
    ("schedule.at", {"schedule": {"type": "once"}}),
    ("schedule.at", {"schedule": {"type": "once", "at": "2026-12-24T18:00:00"}}),
    ("schedule.at", {"schedule": {"type": "once", "at": "2026-02-30T18:00:00Z"}}),
    ("schedule.at", {"schedule": {"type": "once", "at": 1_800_000_000}}),
    ("schedule", {"schedule": {"type": "once", "at": "\x00"}}),
    ("schedule.expression", {"schedule": {"type": "cron", "expression": "61 * * * *"}}),
    ("schedule.expression", {"schedule": {"type": "cron", "expression": "soon"}}),
    ("schedule.expression", {"schedule": {"type": "cron", "expression": 5}}),
    ("schedule.timezone", {"schedule": {"type": "cron", "expression": "0 9 * * *", "timezone": "Mars/Base"}}),
    ("schedule.timezone", {"schedule": {"type": "cron", "expression": "0 9 * * *", "timezone": "../../etc/passwd"}}),
    ("schedule.every", {"schedule": {"type": "interval", "every": 0}}),
    ("schedule.every", {"schedule": {"type": "interval", "every": "soon"}}),
    ("schedule.every", {"schedule": {"type": "interval", "every": True}}),
    ("schedule.every", {"schedule": {"type": "interval", "every": 1e300}}),
    ("schedule.anchor", {"schedule": {"type": "interval", "every": 5, "anchor": "2026-12-24"}}),
    ("schedule.rule", {"schedule": {"type": "rrule", "rule": "FREQ=SOMETIMES", "starts": "2026-01-01T00:00:00Z"}}),
    ("schedule.cron", {"schedule": HOURLY | {"cron": "* * * * *"}}),
    ("starts_at", {"starts_at": "2026-12-24T18:00:00"}),
    ("starts_at", {"starts_at": "2026-12-24"}),
    ("starts_at", {"starts_at": 1}),
    ("starts_at", {"starts_at": "9999-12-31T23:59:59-23:59"}),
    ("starts_at", {"starts_at": "0001-01-01T00:00:00+23:59"}),
    ("ends_at", {"ends_at": "tomorrow"}),
    ("ends_at", {"ends_at": "2090-13-01T00:00:00Z"}),
    ("ends_at", {"starts_at": "2090-01-02T00:00:00Z", "ends_at": "2090-01-01T00:00:00Z"}),
    ("expires", {"expires": 0}),
    ("expires", {"expires": "2090-01-01T00:00:00Z"}),
    ("max_runs", {"max_runs": 0}),
    ("max_runs", {"max_runs": 2**31}),
    ("max_runs", {"max_runs": 10**30}),
    ("max_runs", {"max_runs": "3"}),
    ("jitter", {"jitter": -1}),
    ("jitter", {"jitter": 3601}),
    ("jitter", {"jitter": "soon"}),
    ("jitter", {"jitter": True}),
    ("overlap", {"overlap": "maybe"}),
    ("overlap", {"overlap": 1}),
    ("catchup", {"catchup": "latest"}),
    ("catchup.policy", {"catchup": {"policy": "some"}}),
    ("catchup.window", {"catchup": {"window": -1}}),
    ("catchup.window", {"catchup": {"window": 1e300}}),
    ("catchup.more", {"catchup": {"more": 1}}),
    ("retry", {"retry": None}),
    ("retry.max_attempts", {"retry": {"max_attempts": 0}}),
    ("retry.max_attempts", {"retry": {"max_attempts": 101}}),
    ("retry.backoff", {"retry": {"backoff": "soon"}}),
    ("retry.backoff_max", {"retry": {"backoff_max": -1}}),
    ("retry.jitter", {"retry": {"jitter": 1}}),
    ("retry.jitter", {"retry": {"jitter": "true"}}),
    ("timeout", {"timeout": 0}),
    ("timeout", {"timeout": 86_401}),
    ("timeout", {"timeout": None}),
    ("colour", {"colour": "red"}),
    ("state", {"state": "paused"}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("field", "body"), BAD_FIELDS, ids=[f"{field}-{n}" for n, (field, _) in enumerate(BAD_FIELDS)])
def test_an_invalid_field_of_a_task_is_named_by_every_call(client, register, field, body):
    task = register()
    assert error_path(assert_error(client.post(f"{BASE}/tasks", json=GOOD | body), 422, "invalid")) == field
    bulk = client.post(f"{BASE}/tasks/bulk", json={"items": [GOOD, GOOD | body]})
    assert error_path(assert_error(bulk, 422, "invalid")) == f"items.1.{field}"
    assert error_path(assert_error(client.patch(f"{BASE}/tasks/{task['id']}", json=body), 422, "invalid")) == field
    assert client.get(f"{BASE}/tasks/{task['id']}").json.items() >= task.items()
    assert len(client.get(f"{BASE}/tasks").json["items"]) == 1


NEVER = [
    {"schedule": {"type": "cron", "expression": "0 0 30 2 *"}},
    {"schedule": HOURLY, "ends_at": "2000-01-01T00:00:00Z"},
    {"schedule": {"type": "rrule", "rule": "FREQ=DAILY;COUNT=2", "starts": "2000-01-01T00:00:00Z"}},
]


@pytest.mark.parametrize("body", NEVER)
def test_a_schedule_without_slots_is_rejected(client, task, body):
    for answer in (
        client.post(f"{BASE}/tasks", json=GOOD | body),
        client.patch(f"{BASE}/tasks/{task['id']}", json=body),
    ):
        assert error_path(assert_error(answer, 422, "invalid")).startswith("schedule")
    if "ends_at" not in body:
        answer = client.post(f"{BASE}/schedules/preview", json=body)
        assert error_path(assert_error(answer, 422, "invalid")).startswith("schedule")


def test_a_task_without_target_and_schedule_causes_two_errors(client):
    assert assert_error(client.post(f"{BASE}/tasks", json={}), 422, "invalid").keys() == {"target", "schedule"}


def test_unusual_field_names_do_not_break_the_form_of_errors(client):
    for name in ("_schema", "", "\x00", "\ud800", "a.b", "errors", "0"):
        errors = assert_error(client.post(f"{BASE}/tasks", json=GOOD | {name: 1}), 422, "invalid")
        assert errors == {name: ["Unknown field."]}


def test_a_patch_cannot_remove_the_name(client, task):
    assert (
        error_path(assert_error(client.patch(f"{BASE}/tasks/{task['id']}", json={"name": None}), 422, "invalid"))
        == "name"
    )


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("/tasks/bulk", {}, "items"),
        ("/tasks/bulk", {"items": []}, "items"),
        ("/tasks/bulk", {"items": {}}, "items"),
        ("/tasks/bulk", {"items": [[]]}, "items.0"),
        ("/tasks/bulk", {"items": [{}] * 1001}, "items"),
        ("/tasks/bulk", {"items": [GOOD], "more": 1}, "more"),
        ("/tasks/ID/pause", {"note": 5}, "note"),
        ("/tasks/ID/pause", {"note": "\x00"}, "note"),
        ("/tasks/ID/pause", {"note": "x" * 1001}, "note"),
        ("/tasks/ID/pause", {"reason": "x"}, "reason"),
        ("/tasks/ID/resume", {"from": "then"}, "from"),
        ("/tasks/ID/resume", {"from": None}, "from"),
        ("/tasks/ID/resume", {"since": "now"}, "since"),
        ("/tasks/ID/run", {"args": {}}, "args"),
        ("/tasks/ID/run", {"kwargs": {"a": "\x00"}}, "kwargs"),
        ("/tasks/ID/run", {"kwargs": {"a": "x" * 33_000}}, "kwargs"),
        ("/tasks/ID/run", {"target": "debug.echo"}, "target"),
        ("/schedules/preview", {}, "schedule"),
        ("/schedules/preview", {"schedule": HOURLY, "count": 0}, "count"),
        ("/schedules/preview", {"schedule": HOURLY, "count": 101}, "count"),
        ("/schedules/preview", {"schedule": HOURLY, "count": "5"}, "count"),
        ("/schedules/preview", {"schedule": HOURLY, "zone": "UTC"}, "zone"),
        ("/schedules/preview", {"schedule": {"type": "cron", "expression": "x"}}, "schedule.expression"),
    ],
)
def test_an_invalid_field_of_any_other_body_is_named(client, task, path, body, field):
    answer = client.post(BASE + path.replace("ID", task["id"]), json=body)
    assert error_path(assert_error(answer, 422, "invalid")) == field


@pytest.mark.parametrize(
    ("path", "field"),
    [
        ("/tasks?limit=0", "limit"),
        ("/tasks?limit=201", "limit"),
        ("/tasks?limit=1.5", "limit"),
        ("/tasks?limit=1_0", "limit"),
        (f"/tasks?limit={'9' * 5000}", "limit"),
        ("/tasks?after=nonsense", "after"),
        ("/tasks?after=%FF%00", "after"),
        ("/tasks?after=W10", "after"),
        (f"/tasks?after={base64.urlsafe_b64encode(b'[' * 1490).decode()}", "after"),
        (f"/tasks?after={EARLY}", "after"),
        ("/tasks?after=WyJ4IiwieCJd", "after"),
        (f"/tasks?after={'Wyd' * 900}", "after"),
        ("/tasks?state=lost", "state"),
        ("/tasks?q=a%00b", "q"),
        ("/tasks?target=%00", "target"),
        ("/tasks?label=team", "label"),
        ("/tasks?label=:x", "label"),
        ("/tasks?label=a%00:b", "label"),
        ("/tasks?colour=red", "colour"),
        ("/runs?state=active", "state"),
        ("/runs?task_id=five", "task_id"),
        ("/runs?since=2026-01-01T00:00:00", "since"),
        ("/runs?until=yesterday", "until"),
        ("/runs?limit=x", "limit"),
        ("/runs?after=x", "after"),
        ("/tasks/ID/runs?after=x", "after"),
        ("/tasks/ID/runs?state=x", "state"),
        ("/tasks/ID/upcoming?count=0", "count"),
        ("/tasks/ID/upcoming?count=101", "count"),
        ("/tasks/ID/upcoming?limit=1", "limit"),
    ],
)
def test_an_invalid_query_parameter_is_named(client, task, path, field):
    assert error_path(assert_error(client.get(BASE + path.replace("ID", task["id"])), 422, "invalid")) == field


BROKEN_JSON = [
    b"{",
    b"[]",
    b'"text"',
    b"null",
    b"",
    b'{"target": NaN}',
    b'{"target": -Infinity}',
    b'{"priority": 1e400}',
    b'{"priority": ' + b"9" * 5000 + b"}",
    b'{"note": "a", "note": "b"}',
    b'{"args": {"a": 1, "a": 2}}',
    b'{"note": "\xff"}',
    b"[" * 30_000,
    b'{"a":' * 10_000,
]


@pytest.mark.parametrize("call", TAKE_JSON, ids=" ".join)
def test_a_body_that_is_not_a_json_object_is_malformed(client, call):
    method, path = call
    for body in BROKEN_JSON:
        if body or call in BODIES:
            answer = client.open(BASE + path, method=method, data=body, content_type="application/json")
            assert assert_error(answer, 400, "malformed") == {}


@pytest.mark.parametrize("call", [call for call in CALLS if NOBODY in call[1]], ids=" ".join)
def test_unknown_and_invalid_ids_are_not_found(client, call):
    method, path = call
    body = {"json": BODIES.get(call, {})} if method in {"POST", "PATCH", "PUT"} else {}
    for name in (NOBODY, "5", "x%00y", f"{NOBODY}0", "%F0", "bulk%2F"):
        answer = client.open(BASE + path.replace(NOBODY, name), method=method, **body)
        assert assert_error(answer, 404, "not_found") == {}


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
def test_a_name_with_nul_is_not_found(client, headers):
    for method, path in (("PUT", "/limits/a%00"), ("DELETE", "/limits/a%00"), ("DELETE", "/keys/a%00")):
        answer = client.open(BASE + path, method=method, json={"concurrency": 1}, headers=headers)
        assert_error(answer, 404, "not_found")


@pytest.mark.parametrize("path", ["/nothing", "/api/v1", "/api/v1/", "/api/v1/tasks/", "//api/v1/tasks", "/%00"])
def test_an_unknown_address_is_not_found(client, path):
    assert_error(client.get(path), 404, "not_found")


@pytest.mark.parametrize("call", CALLS, ids=" ".join)
def test_an_unsupported_method_is_rejected_with_the_supported_ones(client, call):
    _, path = call
    answer = client.open(BASE + path, method="TRACE")
    assert_error(answer, 405, "method_not_allowed")
    assert set(answer.headers["Allow"].split(", ")) >= {"OPTIONS"}
    assert client.options(BASE + path).status_code == 200


@pytest.mark.parametrize("call", [*CALLS, ("GET", "/nothing"), ("DELETE", "/tasks")], ids=" ".join)
def test_every_address_below_the_base_requires_a_key(anonymous, call):
    method, path = call
    headers = [
        None,
        "",
        "Bearer",
        "Bearer ",
        "Bearer wrong",
        "Basic cHVuY3R1YWwtdGVzdC1rZXktZm9yLWV2ZXJ5LXRlc3QtaGVyZQ==",
        "punctual-test-key-for-every-test-here",
        "Bearer é",
    ]
    for header in headers:
        answer = anonymous.open(BASE + path, method=method, headers={"Authorization": header} if header else None)
        assert_error(answer, 401, "unauthorized")
        assert answer.headers["WWW-Authenticate"] == "Bearer"


@pytest.mark.parametrize("call", READ_A_STORE, ids=" ".join)
def test_without_the_database_every_call_returns_503_with_retry_after(client, no_database, call):
    method, path = call
    body = {"json": BODIES.get(call, {})} if method in {"POST", "PATCH", "PUT"} else {}
    answer = client.open(BASE + path, method=method, query_string=QUERIES.get(call), **body)
    assert_error(answer, 503, "unavailable")
    assert int(answer.headers["Retry-After"]) > 0


def test_every_route_is_in_the_tables_of_this_module(app):
    rules = {
        (
            method,
            rule.rule.replace("<uuid:task_id>", NOBODY)
            .replace("<uuid:run_id>", NOBODY)
            .replace("<uuid:incident_id>", NOBODY)
            .replace("<string:key_id>", "nobody")
            .replace("<name:name>", "x")
            .replace("<string:name>", "x")
            .removeprefix(BASE),
        )
        for rule in app.url_map.iter_rules()
        for method in rule.methods - {"HEAD", "OPTIONS"}
        if rule.rule.startswith(BASE) and not rule.rule.endswith("openapi.json")
    }
    assert rules == set(CALLS)
