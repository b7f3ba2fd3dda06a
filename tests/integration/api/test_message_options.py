"""The fields that shape the Celery message of a task: what is refused, and who sees secret headers."""

import json

import pytest

from app import db
from app.models import Task
from app.tasks.checks import message_options
from workers.apps import remote_api

TASKS = "/api/v1/tasks"
HEADERS = {"tenant": "acme", "api_token": "s3cr3t"}
MASKED = {"tenant": "acme", "api_token": "***"}
OPTIONS = {"message_headers": HEADERS, "message_priority": 9, "sent_by": "app"}


@pytest.fixture(autouse=True)
def _external(configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="till.*@till")


def errors_of(client, **fields):
    answer = client.post(TASKS, json={"target": "till.sell", "schedule": {"type": "now"}} | fields)
    assert answer.status_code == 422, answer.json
    return answer.json["errors"]


@pytest.mark.parametrize(
    "headers",
    [[], {"": 1}, {"task": "x"}, {"kwargs": {}}, {"punctual": 1}, {"CC": []}, {"n": 2**70}, {"n": "x" * 9000}, MASKED],
)
def test_headers_that_could_not_be_sent_as_given_are_refused(client, headers):
    assert list(errors_of(client, message_headers=headers)) == ["message_headers"]


def test_fields_without_an_effect_on_the_target_are_refused(client):
    assert "PUNCTUAL_EXTERNAL_TARGETS" in errors_of(client, target="debug.echo", sent_by="app")["sent_by"][0]
    call = {"target": "http.request", "kwargs": {"url": "https://example.com/"}}
    assert "as arguments" in errors_of(client, **call, message_headers=HEADERS)["message_headers"][0]


def test_only_editors_see_secret_headers(app, client, browser, register):
    task = register(target="till.sell", **OPTIONS)
    assert {name: task[name] for name in OPTIONS} == OPTIONS
    key = client.post("/api/v1/keys", json={"name": "viewer", "role": "viewer"}).json["key"]
    viewed = app.test_client().get(f"{TASKS}/{task['id']}", headers={"Authorization": f"Bearer {key}"})
    assert viewed.json["message_headers"] == MASKED
    for answer in (client.get("/api/v1/audit"), client.get(f"{TASKS}/export"), browser.get(f"/tasks/{task['id']}")):
        assert "acme" in answer.text
        assert "s3cr3t" not in answer.text


def test_an_export_is_imported_again_with_its_secret_headers(punctual, ask):
    options = "--message-headers", '{"tenant": "acme", "api_token": "s3cr3t"}', "--message-priority", "9"
    task = ask("tasks", "create", "--target", "till.sell", "--every", "1h", "--sent-by", "app", *options)
    exported = punctual("export").stdout
    punctual("import", "-", stdin=exported.replace("acme", "other"))
    with db.transaction() as session:
        stored = session.get(Task, task["id"])
    assert (stored.message_headers, stored.message_priority, stored.sent_by) == (
        HEADERS | {"tenant": "other"},
        9,
        "app",
    )


def test_apply_sets_keeps_and_resets_the_fields(ask, tmp_path):
    file = tmp_path / "tasks.yaml"
    task = {"name": "sell", "target": "till.sell", "schedule": {"type": "interval", "every": 3600}}
    file.write_text(json.dumps([task | OPTIONS]))
    assert ask("apply", str(file), "--owner", "till")["created"] == ["sell"]
    assert not ask("apply", str(file), "--owner", "till")["updated"]
    assert OPTIONS.items() <= ask("tasks", "show", "sell").items()
    file.write_text(json.dumps([task]))
    ask("apply", str(file), "--owner", "till")
    assert message_options.DEFAULTS.items() <= ask("tasks", "show", "sell").items()


def test_celery_calls_accept_the_fields(database):
    fields = {"target": "till.sell", "schedule": {"type": "interval", "every": 3600}}
    task = remote_api.create_task.apply(kwargs=fields | OPTIONS).get()
    changed = remote_api.change_task.apply(kwargs={"task": task["id"], "message_priority": 1}).get()
    assert {name: changed[name] for name in OPTIONS} == OPTIONS | {"message_priority": 1}
