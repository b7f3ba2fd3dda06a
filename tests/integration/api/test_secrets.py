"""Secrets in the arguments of tasks: who sees them, and what happens to masks that clients send back."""

import json
from uuid import UUID

import pytest

from app import db
from app.dispatch import outbox
from app.models import AuditEntry, Run, Task
from workers.apps import remote_api

TASKS = "/api/v1/tasks"
SECRET = "s3cr3t"
HEADERS = {"Authorization": f"Bearer {SECRET}", "X-Api-Key": SECRET, "Cookie": SECRET, "Accept": "text/plain"}
SHOWN = {"Authorization": "***", "X-Api-Key": "***", "Cookie": "***", "Accept": "text/plain"}
CALL = {"url": "https://example.com/", "headers": HEADERS}


@pytest.fixture
def calling(register):
    """A task that sends secrets in headers."""
    return register(name="calling", target="http.request", kwargs=CALL)


@pytest.fixture
def key(client, app):
    """Return a function that creates a client with a key of a role."""

    def make(role):
        key = client.post("/api/v1/keys", json={"name": role, "role": role}).json["key"]
        caller = app.test_client()
        caller.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key}"
        return caller

    return make


def change(client, task, **fields):
    return client.patch(f"{TASKS}/{task['id']}", json=fields, headers={"If-Match": "*"})


def stored(task):
    with db.transaction() as session:
        return session.get(Task, task["id"]).kwargs


@pytest.mark.parametrize("role", ["viewer", "operator", "editor", "admin"])
def test_only_editors_see_secrets_in_arguments(calling, key, role):
    address = f"{TASKS}/{calling['id']}"
    reader = key(role)
    answers = [reader.get(address), reader.get(TASKS)]
    if role != "viewer":
        answers += [reader.post(f"{address}/pause"), reader.post(f"{address}/resume")]
    for answer in answers:
        assert answer.status_code == 200
        assert (SECRET in answer.text) == (role in {"editor", "admin"})
        assert "text/plain" in answer.text
    assert stored(calling) == CALL


def test_a_run_that_an_operator_starts_sends_the_secrets(calling, key):
    run = key("operator").post(f"{TASKS}/{calling['id']}/run").json
    with db.transaction() as session:
        [message] = outbox.reserve_run(session, UUID(run["id"]))
    assert (str(message.id), message.kwargs) == (run["id"], CALL)


def test_the_audit_log_shows_that_a_secret_changed_but_not_the_secret(calling, client):
    changed = {**CALL, "headers": {**HEADERS, "X-Api-Key": f"another {SECRET}"}}
    assert change(client, calling, kwargs=changed).status_code == 200
    client.post(f"{TASKS}/{calling['id']}/run", json={"kwargs": changed})
    client.delete(f"{TASKS}/{calling['id']}", headers={"If-Match": "*"})
    answer = client.get("/api/v1/audit")
    assert [entry["action"] for entry in answer.json["items"]] == ["delete", "run", "change", "create"]
    assert SECRET not in answer.text
    assert answer.json["items"][2]["after"]["kwargs"]["headers"] == SHOWN
    with db.transaction() as session:
        assert SECRET not in str([(entry.before, entry.after) for entry in session.query(AuditEntry)])


@pytest.mark.parametrize(
    "value",
    [
        f"https://example.com/?token={SECRET}&page=2",
        f"https://example.com/report?sv=2&sig={SECRET}",
        ["dump", "--password", SECRET, "--verbose"],
        ["curl", "-H", f"X-Api-Key: {SECRET}"],
        ["sh", "-c", f"dump --all --api-token {SECRET} | gzip"],
    ],
)
def test_a_secret_inside_a_text_is_masked_in_differences_and_kept_if_that_mask_returns(client, register, value):
    task = register(name="nightly", kwargs={"call": value})
    item = {
        "name": "nightly",
        "target": task["target"],
        "schedule": task["schedule"],
        "kwargs": {"call": value, "n": 1},
    }
    imported = client.post(f"{TASKS}/import", json={"items": [item]})
    assert SECRET not in imported.text
    shown = json.dumps(value, separators=(",", ":")).replace(SECRET, "***")
    assert shown in imported.text

    assert change(client, task, kwargs={"call": json.loads(shown), "n": 2}).status_code == 200
    assert stored(task) == {"call": value, "n": 2}


def test_a_mask_that_is_sent_back_keeps_the_secret(calling, client):
    sent = {"url": "https://example.com/new", "headers": {**SHOWN, "Accept": "text/html"}}
    answer = change(client, calling, kwargs=sent)
    assert answer.status_code == 200
    assert stored(calling) == {"url": "https://example.com/new", "headers": {**HEADERS, "Accept": "text/html"}}
    stored_definition = {
        "target": "http.request",
        "kwargs": {**CALL, "headers": SHOWN},
        "schedule": calling["schedule"],
    }
    assert client.put(f"{TASKS}/by-name/calling", json=stored_definition).status_code == 200
    assert stored(calling) == CALL


def test_masks_in_positional_arguments_keep_the_secrets(register, client):
    task = register(target="http.request", args=["https://example.com/", "GET", HEADERS])
    assert change(client, task, args=["https://example.com/new", "GET", SHOWN]).status_code == 200
    assert client.get(f"{TASKS}/{task['id']}").json["args"] == ["https://example.com/new", "GET", HEADERS]


def test_a_mask_within_a_list_keeps_the_secret_only_if_the_list_is_unchanged(register, client):
    steps = [{"to": "a", "token": "1"}, {"to": "b", "token": "2"}]
    masked = [{**step, "token": "***"} for step in steps]
    task = register(kwargs={"steps": steps})
    assert change(client, task, kwargs={"steps": masked, "n": 1}).status_code == 200
    assert stored(task) == {"steps": steps, "n": 1}
    answer = change(client, task, kwargs={"steps": masked[::-1]})
    assert answer.status_code == 422
    assert "Replace it with the actual value" in answer.json["errors"]["kwargs"]["steps"][0]


def test_a_mask_without_a_stored_secret_is_rejected(calling, client):
    body = {"target": "http.request", "schedule": {"type": "now"}}
    refused = [
        client.post(TASKS, json=body | {"kwargs": {**CALL, "headers": SHOWN}}),
        client.post(TASKS, json=body | {"args": ["https://example.com/", "GET", SHOWN]}),
        client.post(f"{TASKS}/bulk", json={"items": [body | {"kwargs": {**CALL, "headers": SHOWN}}]}),
        change(client, calling, kwargs={**CALL, "headers": {"X-Token": "***"}}),
        client.post(f"{TASKS}/{calling['id']}/run", json={"kwargs": {**CALL, "headers": {"X-Token": "***"}}}),
    ]
    for answer in refused:
        assert answer.status_code == 422, answer.json
        assert "*** hides a secret. Replace it with the actual value." in answer.text
    assert client.post(TASKS, json=body | {"kwargs": {"url": "https://example.com/", "body": "***"}}).status_code == 201


def test_a_run_with_masked_arguments_uses_the_secrets_of_its_task(calling, client):
    run = client.post(f"{TASKS}/{calling['id']}/run", json={"kwargs": {"url": "https://a.example/", "headers": SHOWN}})
    with db.transaction() as session:
        [row] = session.query(Run)
        assert (str(row.id), row.kwargs) == (run.json["id"], {"url": "https://a.example/", "headers": HEADERS})


def test_an_export_contains_no_secrets_and_importing_it_changes_none(calling, client, punctual, tmp_path):
    file = tmp_path / "tasks.json"
    file.write_text(punctual("export").stdout)
    assert SECRET not in file.read_text()
    assert json.loads(file.read_text())["kwargs"]["headers"] == SHOWN
    assert "1 unchanged" in punctual("import", str(file)).stderr
    assert stored(calling) == CALL
    client.delete(f"{TASKS}/{calling['id']}", headers={"If-Match": "*"})
    refused = punctual("import", str(file), code=1).stderr
    assert "kwargs.headers: *** hides a secret. Replace it with the actual value." in refused


@pytest.mark.parametrize(
    "fields",
    [
        {"args": ["sync", "--token", SECRET]},
        {"args": ["mysql", f"-p{SECRET}", {"password": SECRET}]},
        {"kwargs": {"argv": ["curl", "-u", f"{SECRET}:", "https://example.com"]}},
        {"kwargs": {"code": f"connect(host='db', password='{SECRET}')"}},
        {"notify": {"webhook": f"https://[2606:4700::1]:8443/{SECRET}"}},
    ],
)
def test_only_its_own_task_fills_the_mask_of_an_export(client, punctual, register, tmp_path, fields):
    task, file = register(name="sync", **fields), tmp_path / "tasks.json"
    file.write_text(punctual("export").stdout)
    assert SECRET not in file.read_text()
    assert "1 unchanged" in punctual("import", str(file)).stderr
    client.delete(f"{TASKS}/{task['id']}", headers={"If-Match": "*"})
    assert "export --complete" in punctual("import", str(file), code=1).stderr


def test_celery_calls_keep_secrets_and_reject_masks(calling):
    def call(task, /, **arguments):
        task.push_request(id=str(arguments), called_directly=False, origin="an app")
        try:
            return task(**arguments)
        finally:
            task.pop_request()

    call(remote_api.change_task, task="calling", kwargs={**CALL, "headers": SHOWN})
    assert stored(calling) == CALL
    with pytest.raises(ValueError, match="hides a secret"):
        call(remote_api.create_task, target="http.request", kwargs={**CALL, "headers": SHOWN}, schedule={"type": "now"})
