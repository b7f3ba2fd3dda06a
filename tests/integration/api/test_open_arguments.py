"""A manual task may leave required arguments to its runs."""

import pytest
from support.browsing import FORM, token

from app import db
from app.models import Target
from workers.apps import remote_api

MANUAL = {"type": "manual"}
HOURLY = {"type": "interval", "every": 3600}
MISSING = {"kwargs": {"shop": ["debug.echo requires this argument."]}}
SHOP = {"kwargs": {"shop": "berlin"}}


def require(target, name):
    with db.transaction() as session:
        parameter = {"name": name, "kind": "positional_or_keyword", "default": None, "annotation": None}
        session.get(Target, target).parameters = [parameter]


@pytest.fixture
def path(register):
    require("debug.echo", "shop")
    return f"/api/v1/tasks/{register(name='index', schedule=MANUAL)['id']}"


@pytest.fixture
def post(browser):
    csrf = {"csrf_token": token(browser.get("/tasks/new").text)}
    return lambda address, fields: browser.post(address, data=fields | csrf, follow_redirects=True)


def test_a_run_needs_the_open_arguments(client, path):
    for body in ({}, {"kwargs": {}}):
        answer = client.post(f"{path}/run", json=body)
        assert (answer.status_code, answer.json["errors"]) == (422, MISSING)
    remote_api.run_task.push_request(id="call", called_directly=False)
    try:
        with pytest.raises(ValueError, match="requires this argument"):
            remote_api.run_task(task="index")
    finally:
        remote_api.run_task.pop_request()
    assert client.get(f"{path}/runs").json["items"] == []
    assert client.post(f"{path}/run", json=SHOP).status_code == 202


def test_another_schedule_needs_the_open_arguments(client, path):
    assert client.patch(path, json={"kwargs": {}}).status_code == 200
    assert client.patch(path, json={"kwargs": {"shoop": 1}}).status_code == 422
    for more in ({}, {"args": []}):
        assert client.patch(path, json={"schedule": HOURLY} | more).json["errors"] == MISSING
    assert client.patch(path, json={"schedule": HOURLY} | SHOP).status_code == 200
    assert client.patch(path, json={"kwargs": {}}).json["errors"] == MISSING


def test_a_request_always_needs_its_url(client):
    require("http.request", "url")
    answer = client.post("/api/v1/tasks", json={"target": "http.request", "schedule": MANUAL})
    assert list(answer.json["errors"]["kwargs"]) == ["url"]


def test_save_and_run_saves_the_task_and_explains_why_it_does_not_run(path, post):
    page = post("/tasks/new", FORM | {"name": "other", "kind": "manual", "save": "run"})
    assert page.status_code == 200
    assert "other created." in page.text
    assert "not sufficient for a run" in page.text
