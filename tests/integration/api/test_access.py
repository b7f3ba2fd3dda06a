"""Access to the API by role and by restrictions of keys. The tested calls come from the routes of the app."""

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import pytest
from sqlalchemy import delete, text
from support.callers import Caller
from support.incident_rows import report_delay
from support.stores import ROOT

from app import db
from app.dispatch import outbox, wakeup
from app.enums import Role
from app.models import Source
from app.tasks.pauses import pausing
from web.access import auth

TEAM = {"labels": {"team": "billing"}}
HOURLY = {"type": "interval", "every": 3600}
YESTERDAY = datetime.now(UTC) - timedelta(days=1)
LIMIT = {"concurrency": 1, "per_second": None}
BODIES = {
    "tasks.create": {"target": "debug.echo", "schedule": HOURLY} | TEAM,
    "tasks.create_many": {"items": [{"target": "debug.echo", "schedule": HOURLY} | TEAM]},
    "tasks.import_many": {"items": [{"name": "brought", "target": "debug.echo", "schedule": HOURLY} | TEAM]},
    "tasks.search": {"name_starts": ["a"]},
    "tasks.pause_many": {"q": "zzz"},
    "tasks.resume_many": {"q": "zzz"},
    "tasks.delete_many": {"q": "zzz"},
    "tasks.change": {"priority": 7},
    "tasks.change_named": {"priority": 7},
    "tasks.put_named": {"target": "debug.echo", "schedule": HOURLY} | TEAM,
    "tasks.backfill": {"since": YESTERDAY.isoformat(), "until": (YESTERDAY + timedelta(seconds=1)).isoformat()},
    "schedules.preview": {"schedule": HOURLY},
    "keys.create": {"name": "another", "role": "viewer"},
    "schedules.read_days": {"text": "2027-12-24"},
    "calendars.put": {"weekend": ["SUN"]},
    "limits.put": LIMIT,
    "sources.renew_lease": {"process": "beat"},
    "sources.sync": {"process": "beat", "version": None},
    "sources.report": {"process": "beat"},
    "sources.release": {},
    "runs.cancel_many": {"task_id": str(uuid4())},
    "runs.retry_many": {"task_id": str(uuid4())},
}


def calls(app):
    """Return every call of the API: endpoint, method, and rule."""
    return sorted(
        (rule.endpoint, method, rule.rule)
        for rule in app.url_map.iter_rules()
        for method in rule.methods - {"HEAD", "OPTIONS"}
        if not rule.endpoint.startswith("ui.") and auth.RULES.get(rule.endpoint) is not None
    )


def test_every_route_has_an_access_rule_and_every_rule_has_a_route(app):
    endpoints = {rule.endpoint for rule in app.url_map.iter_rules()}
    assert endpoints == auth.RULES.keys()


def test_a_route_without_an_access_rule_rejects_everybody(app, client, monkeypatch):
    monkeypatch.setattr(auth, "RULES", {name: role for name, role in auth.RULES.items() if name != "targets.index"})
    answer = client.get("/api/v1/targets")
    assert answer.status_code == 403
    assert "rejects every request" in answer.json["message"]


def address_of(rule, task, run, key):
    if "incident_id" in rule:
        return rule.replace("<uuid:incident_id>", report_delay(task["id"]))
    return (
        rule.replace("<uuid:task_id>", task["id"])
        .replace("<uuid:run_id>", run["id"])
        .replace("<string:key_id>", key["id"])
        .replace("<name:name>", task["name"])
        .replace("<string:name>", "crm")
        .replace("/ids", f"/ids?prefix={task['id']}")
    )


@pytest.fixture
def prepare(client, register, make_key):
    """Return a function that creates the objects which a route names, and returns its address."""

    def create(caller, endpoint, rule):
        task = run = key = {"id": "", "name": ""}
        if re.search("task_id|run_id|incident_id|name:|/ids", rule):
            task = register(**TEAM)
        if "run_id" in rule:
            run = client.post(f"/api/v1/tasks/{task['id']}/run").json
        if "key_id" in rule:
            key = make_key()
        if endpoint.startswith("limits."):
            client.put("/api/v1/limits/crm", json=LIMIT)
        if endpoint.startswith("calendars."):
            client.put("/api/v1/calendars/crm", json={"weekend": []})
        if endpoint.startswith("sources."):
            with db.transaction() as session:
                session.execute(delete(Source))
            caller.call("POST", "/api/v1/sources/crm/lease", json=BODIES["sources.renew_lease"])
        if endpoint == "tasks.unskip":
            client.post(f"/api/v1/tasks/{task['id']}/skip")
        if endpoint == "versions.restore":
            client.delete(f"/api/v1/tasks/{task['id']}")
        return address_of(rule, task, run, key)

    return create


@pytest.mark.parametrize("role", [None, *Role])
def test_each_call_is_allowed_exactly_for_the_roles_of_its_rule(app, prepare, make_caller, role):
    """`own` is a key restricted to the label of the task, `other` one restricted to another label."""
    bounds = {} if role == Role.ADMIN else TEAM  # administrators cannot be restricted
    caller = Caller(app, "") if role is None else make_caller(role, **bounds)
    others = None if role in {None, Role.ADMIN} else make_caller(role, labels={"team": "sales"})
    for endpoint, method, rule in calls(app):
        address = prepare(caller, endpoint, rule)
        body = BODIES.get(endpoint)
        answer = caller.call(method, address, json=body)
        if role is None:
            assert answer.status_code == 401, address
            assert answer.headers["WWW-Authenticate"] == "Bearer"
            continue
        allowed = role.includes(auth.RULES[endpoint])
        other_answer = others.call(method, address, json=body) if others else None
        if not allowed:
            assert answer.status_code == other_answer.status_code == 403, address
            assert f"requires the role {auth.RULES[endpoint]}" in answer.json["message"]
            continue
        if endpoint == "notifications.send_test":  # it needs an unrestricted key, and contacts
            assert answer.status_code == (403 if bounds else 409)
            continue
        if bounds and endpoint in {"calendars.put", "calendars.delete"}:  # all tasks share them
            assert answer.status_code == 403
            continue
        assert answer.status_code < 300 or endpoint == "runs.retry", (address, answer.json)
        if others and endpoint.startswith(("tasks.put_named", "sources.")):
            assert other_answer.status_code == 403, "it would lie outside of their bounds"
        elif others and re.search("task_id|run_id|incident_id|name:", rule):
            assert other_answer.status_code == 404, (address, other_answer.json)


MARK = "chosen-by-the-caller"
ANY_FIELD = {
    "args": [MARK],
    "kwargs": {"argv": [MARK]},
    "note": MARK,
    "reason": MARK,
    "from": MARK,
    "name": MARK,
    "target": MARK,
    "queue": MARK,
    "labels": {"team": MARK},
    "error": {"message": MARK},
}


def messages_of_all_runs():
    """Return the messages of all waiting runs. Runs that have ended are included as if they were retried."""
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET fired_at = fired_at - interval '1 minute', published_at = NULL"))
        return outbox.reserve_pending(session) + outbox.reserve_retries(session) + outbox.reserve_held(session)


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.VIEWER, Role.OPERATOR])
def test_only_editors_can_put_their_own_values_into_a_message(app, client, register, make_caller, role):
    caller = make_caller(role)
    below_editor = [call for call in calls(app) if call[1] != "GET" and not auth.RULES[call[0]].includes(Role.EDITOR)]
    assert {"tasks.run", "tasks.pause", "tasks.backfill", "runs.retry"} <= {endpoint for endpoint, *_ in below_editor}
    for endpoint, method, rule in below_editor:
        for field, value in ANY_FIELD.items():
            task = register(notify={"webhook": "https://example.com/hook"})
            run = client.post(f"/api/v1/tasks/{task['id']}/run").json
            if endpoint == "runs.retry":
                fail_run(run)
            address = address_of(rule, task, run, {"id": "none"})
            body = BODIES.get(endpoint, {}) | {field: value}
            answer = caller.call(method, address, json=body, headers={"Idempotency-Key": f"{MARK}{uuid4()}"})
            assert answer.status_code < 500, (address, answer.json)
    messages = messages_of_all_runs()
    assert messages
    assert MARK not in repr(messages)


def fail_run(run):
    with db.transaction() as session:
        ended = "UPDATE runs SET state = 'failed', reason = 'error', finished_at = now() WHERE id = :id"
        session.execute(text(ended), {"id": run["id"]})


def test_an_operator_can_run_a_task_but_only_an_editor_can_pass_arguments(make_caller, task):
    address = f"/tasks/{task['id']}/run"
    operator, editor = make_caller(Role.OPERATOR), make_caller(Role.EDITOR)
    assert operator.post(address).status_code == operator.post(address, {"args": None}).status_code == 202
    for arguments in ({"args": []}, {"kwargs": {"argv": ["id"]}}):
        answer = operator.post(address, arguments)
        assert answer.status_code == 403
        assert "requires the role editor" in answer.json["message"]
        assert editor.post(address, arguments).status_code == 202


def test_the_security_page_contains_the_table_of_roles(app):
    roles = re.findall(
        r"^\| `(\w+)` \| [A-Z][\w,. ]+ \|$", (ROOT / "docs/guides/operating/security.md").read_text(), re.MULTILINE
    )
    assert roles == [*Role]


def test_the_openapi_document_names_the_required_role_of_each_call(app, anonymous):
    paths = anonymous.get("/api/v1/openapi.json").json["paths"]
    for endpoint, method, rule in calls(app):
        operation = paths[re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule)][method.lower()]
        assert f"Requires the role `{auth.RULES[endpoint]}`." in operation["description"]


def test_an_unknown_kind_of_object_returns_no_entries(client):
    assert client.get(f"/api/v1/audit?subject_id={uuid4()}").json == {"items": [], "next": None}


@pytest.mark.parametrize("path", sorted((ROOT / "web").rglob("*.py")), ids=lambda path: path.name)
def test_views_open_transactions_only_on_behalf_of_a_client(path):
    if path.name not in {"auth.py", "identity.py", "sessions.py"}:  # these modules identify the client
        opened = re.findall(r"db\.(?:transaction|statement|transact)\((.*)", path.read_text())
        assert all(option.startswith("actor=") for option in opened)


def count_wakeups(listener):
    """Return how many wake-ups have been received so far."""
    count = 0
    while (message := listener.get_message(timeout=0.2)) is not None:
        count += message["type"] == "message"
    return count


def test_beats_are_woken_after_the_commit_of_a_change_and_not_after_a_rollback(client, task, redis_client):
    listener = redis_client.pubsub()
    listener.subscribe(wakeup.CHANNEL)
    assert count_wakeups(listener) == 0
    client.patch(f"/api/v1/tasks/{task['id']}", json={"priority": 9})
    assert count_wakeups(listener) == 1
    client.post("/api/v1/tasks/import", json={"items": [BODIES["tasks.create"] | {"name": "x"}]})
    assert count_wakeups(listener) == 1
    client.patch(f"/api/v1/tasks/{task['id']}", json={"target": "no.such"})
    assert count_wakeups(listener) == 0
    with suppress(LookupError), db.transaction() as session:
        pausing.pause(session, db.now(session), UUID(task["id"]), None)
        raise LookupError
    assert count_wakeups(listener) == 0
    listener.close()
