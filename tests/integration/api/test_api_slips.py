"""No writing route ignores a parameter, a blank value or a dry run. The tests walk the OpenAPI document."""

from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from unittest.mock import ANY
from urllib.parse import quote

import pytest
from support.api_calls import BASE, GOOD, HOURLY
from support.incident_rows import report_delay
from support.slips import BLANKS, populate, stored

from app.tasks.actions import bulk
from workers.apps import remote_api

NOW = datetime.now(UTC)

BODIES = {
    "POST /tasks": GOOD,
    "POST /tasks/bulk": {"items": [GOOD | {"name": "new"}]},
    "POST /tasks/import": {"items": [GOOD | {"name": "new"}]},
    "POST /tasks/bulk/pause": {"state": "active", "label": "env:prod"},
    "POST /tasks/bulk/resume": {"state": "paused", "label": "env:prod"},
    "POST /tasks/bulk/delete": {"state": "active", "label": "env:prod"},
    "PUT /tasks/by-name/{name}": GOOD,
    "PATCH /tasks/by-name/{name}": {"priority": 1},
    "PATCH /tasks/{task_id}": {"priority": 2},
    "POST /tasks/{task_id}/backfill": {"since": (NOW - timedelta(hours=2)).isoformat(), "until": NOW.isoformat()},
    "POST /runs/bulk/retry": {"state": "failed"},
    "POST /runs/bulk/cancel": {"state": "pending"},
    "POST /schedules/preview": {"schedule": HOURLY},
    "POST /schedules/days": {"text": "2027-12-24"},
    "POST /keys": {"name": "new", "role": "viewer"},
    "POST /sources/{name}/lease": {"process": "beat"},
    "POST /sources/{name}/report": {"process": "beat"},
    "POST /sources/{name}/sync": {"process": "beat", "version": None},
}
"""A valid body for each route that needs one."""

CONTENT = "is stored or passed to the target, and selects nothing"
PARTS = "may be an empty object, which means the defaults"
CHANGES = "lists changes, so that an empty value changes nothing"
TASK_FIELDS = {"description": CONTENT, "labels": CONTENT, "args": CONTENT, "kwargs": CONTENT}
TASK_FIELDS |= {"message_headers": CONTENT, "catchup": PARTS, "retry": PARTS, "notify": PARTS}
CHANGE_FIELDS = TASK_FIELDS | {"schedule": "may be an empty object, which changes no part of the schedule"}

MAY_BE_EMPTY = {
    "POST /tasks": TASK_FIELDS,
    "PUT /tasks/by-name/{name}": TASK_FIELDS,
    "PATCH /tasks/by-name/{name}": CHANGE_FIELDS,
    "PATCH /tasks/{task_id}": CHANGE_FIELDS,
    "POST /tasks/import": {"calendars": CONTENT},
    "PUT /calendars/{name}": dict.fromkeys(("weekend", "closed", "open"), CONTENT),
    "POST /tasks/bulk/pause": {"note": CONTENT},
    "POST /tasks/{task_id}/pause": {"note": CONTENT},
    "POST /tasks/{task_id}/run": {"args": CONTENT, "kwargs": CONTENT},
    "POST /runs/{run_id}/retry": {"args": CONTENT, "kwargs": CONTENT},
    "POST /keys": {"labels": "is empty by default, for a key without a restriction"},
    "POST /sources/{name}/sync": dict.fromkeys(("entries", "removed", "missing", "due", "written"), CHANGES),
    "POST /sources/{name}/report": {"sent": CHANGES},
    "POST /sources/{name}/release": {"written": CHANGES},
}
"""The fields that accept an empty value, each with the reason. All others must reject it."""

NAMED = {
    "POST /tasks/bulk": "new",
    "POST /tasks/import": "new",
    "POST /tasks/bulk/resume": "night backup",
    "POST /tasks/{task_id}/backfill": "slots",
}
"""The text that the dry run of a bulk action must contain, if it is not the name of the active task."""


class Route(NamedTuple):
    name: str
    method: str
    address: str
    query: list
    fields: list
    body: dict | None


@pytest.fixture
def objects(client, register):
    ids = populate(client, register)
    named = {"task_id": ids["active"], "run_id": ids["pending"], "key_id": ids["key"], "name": "daily report"}
    return named | {"incident_id": report_delay(ids["active"])}


@pytest.fixture
def routes(client, objects):
    """Every route that is not a GET, with a request that would succeed."""
    found = []
    document = client.get(f"{BASE}/openapi.json").json
    for path, operations in document["paths"].items():
        for method in sorted(operations.keys() - {"get", "parameters"}):
            name, operation = f"{method.upper()} {path.removeprefix(BASE)}", operations[method]
            query = [each["name"] for each in operation.get("parameters", ()) if each["in"] == "query"]
            fields, body = [], None
            if "requestBody" in operation:
                reference = operation["requestBody"]["content"]["application/json"]["schema"]["$ref"]
                schema = document["components"]["schemas"][reference.rpartition("/")[2]]
                fields = [key for key, field in schema["properties"].items() if not field.get("readOnly")]
                body = BODIES.get(name, {})
                assert body.keys() >= set(schema.get("required", ())), f"add {name} to BODIES"
            is_about_task = not any(kind in path for kind in ("/limits/", "/calendars/", "/sources/"))
            address = path.format(**objects | ({} if is_about_task else {"name": "mail"}))
            found.append(Route(name, method.upper(), address, query, fields, body))
    assert {route.name for route in found} >= BODIES.keys() | MAY_BE_EMPTY.keys()
    return found


def call(client, route, query="", headers=None, **fields):
    body = (route.body or {}) | fields if fields else route.body
    return client.open(route.address, method=route.method, query_string=query, json=body, headers=headers)


def assert_rejected(answer, name, case):
    assert (answer.status_code, list(answer.json.get("errors", ()))) == (422, [name]), case


def test_every_writing_route_rejects_unknown_parameters_and_fields(client, routes):
    before = stored()
    for route in routes:
        for name in {"dry_run", "dryrun", "target"}.difference(route.query):
            for query in (f"{name}=1", f"{name}=", name):
                assert_rejected(call(client, route, query), name, (route.name, query))
        for name in {"dry_run", "dryrun"}.difference(route.fields):
            assert_rejected(call(client, route, **{name: True}), name, route.name)
    assert stored() == before


def test_every_writing_route_rejects_blank_and_conflicting_parameters(client, routes):
    before = stored()
    for route in routes:
        for name in route.query:
            for query in (name, f"{name}=0&{name}=1", *(f"{name}={quote(blank)}" for blank in BLANKS)):
                assert_rejected(call(client, route, query), name, (route.name, query))
    assert stored() == before


@pytest.mark.slow
def test_every_writing_route_rejects_blank_fields(client, routes):
    before = stored()
    for route in routes:
        for name in set(route.fields).difference(MAY_BE_EMPTY.get(route.name, ())):
            for value in (*BLANKS, [], [""], {}):
                assert_rejected(call(client, route, **{name: value}), name, (route.name, name, value))
        if "label" in route.fields:
            for value in (":prod", " :prod", ["env:prod", "\N{NO-BREAK SPACE}:"], None):
                assert_rejected(call(client, route, label=value), "label", (route.name, value))
    assert stored() == before


def test_every_writing_route_rejects_a_blank_name_or_id_in_its_path(client, objects, routes):
    before = stored()
    for route in routes:
        template = route.name.partition(" ")[2]
        for blank in BLANKS if "{" in template else ():
            address = BASE + template.format(**dict.fromkeys(objects, quote(blank)))
            answer = call(client, route._replace(address=address))
            assert answer.status_code in {404, 405, 422}, (route.name, blank)
    assert stored() == before


def test_every_bulk_action_has_a_dry_run_that_names_objects_and_stores_nothing(client, routes):
    before = stored()
    actions = [route for route in routes if "/bulk" in route.name or "dry_run" in route.fields]
    assert {route.name for route in actions} > NAMED.keys()
    for route in actions:
        key = {"Idempotency-Key": "one"}
        answers = [call(client, route, "dry_run=1", key), call(client, route, "dry_run=0", key, dry_run=True)]
        answers.append(call(client, route, "dry_run=true", key, dry_run=False))
        for answer in answers:
            same = answers[0].json | ({"as_of": ANY} if "as_of" in answers[0].json else {})  # the time of each answer
            assert (answer.status_code, answer.json) == (200, same), route.name
            assert NAMED.get(route.name, "daily report") in answer.text, route.name
    assert stored() == before


def test_the_real_action_may_use_the_key_of_its_dry_run_and_changes_as_many(client, routes):
    counted = [route for route in routes if "dry_run" in route.fields and not route.name.endswith(("bulk", "import"))]
    for route in sorted(counted, key=lambda route: (route.name.endswith("delete"), route.name)):
        key = {"Idempotency-Key": "one"}
        dry, real = call(client, route, "", key, dry_run=True).json, call(client, route, "", key).json
        assert real.items() < dry.items(), route.name
        assert real.get("tasks") or real["runs"], route.name


def test_a_dry_run_counts_tasks_beyond_one_call_and_reports_errors(client, objects, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 1)
    result = client.post(f"{BASE}/tasks/bulk/delete?dry_run=1", json={"label": "env:prod"}).json
    assert (result["tasks"], result["more"], result["total"], len(result["items"])) == (1, True, 2, 1)
    taken = {"items": [GOOD | {"name": "daily report"}]}
    assert client.post(f"{BASE}/tasks/bulk?dry_run=1", json=taken).status_code == 409


def test_a_dry_run_names_only_tasks_that_the_key_sees(objects, register, make_caller):
    register(name="own", labels={"env": "test"})
    caller = make_caller("editor", labels={"env": "test"})
    result = caller.post("/tasks/bulk/delete?dry_run=1", {"state": "active"}).json
    assert (result["total"], [task["name"] for task in result["items"]]) == (1, ["own"])
    assert caller.post("/runs/bulk/retry?dry_run=1", {}).json["items"] == []


def test_reading_ignores_empty_filters_and_a_call_without_a_body_accepts_an_empty_one(client, objects):
    assert len(client.get(f"{BASE}/tasks?target=&q=&label=").json["items"]) == 2
    assert client.post(f"{BASE}/runs/{objects['run_id']}/cancel", json={}).status_code == 200


def test_pausing_a_paused_task_changes_its_note_only_if_one_is_given(client, task):
    address = f"{BASE}/tasks/{task['id']}/pause"
    bodies = [{"note": "disk is full"}, {}, {"note": "moved"}, {"note": None}]
    notes = [client.post(address, json=body).json["note"] for body in bodies]
    assert notes == ["disk is full", "disk is full", "moved", None]


@pytest.mark.parametrize("name", ["change_task", "pause_task", "resume_task", "delete_task", "run_task"])
def test_a_celery_call_rejects_a_blank_task(database, name):
    for blank in BLANKS:
        with pytest.raises(ValueError, match="task: Must not be empty or blank"):
            getattr(remote_api, name).apply(kwargs={"task": blank}).get()


def test_a_celery_call_without_a_note_keeps_the_note_of_a_paused_task(client, objects):
    assert remote_api.pause_task.apply(kwargs={"task": "night backup"}).get()["note"] == "disk is full"
