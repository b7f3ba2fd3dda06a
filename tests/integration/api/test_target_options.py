"""A new task takes the time limit and the retries of its function, unless it states its own."""

import json

import pytest
from celery import Celery
from sqlalchemy import delete, update
from support.browsing import form_values_of

from app import db
from app.models import Task
from punctual.celery.worker.beside import sender
from workers.apps import app_reports
from workers.attempt.task_class import TargetTask
from workers.node import announcements

URL = "/api/v1/tasks"
NIGHTLY = f"{URL}/by-name/nightly"
TASK = {"name": "nightly", "target": "billing.export", "schedule": {"type": "interval", "every": 3600}}
SINGLE = {"timeout": 300, "retry": {"max_attempts": 1}}


def export():
    """Export the invoices."""


def offer(name="billing.export", **options):
    app = Celery(set_as_current=False, task_cls=TargetTask)
    app.task(export, name=name, shared=False, **options)
    announcements.announce_targets([app.tasks[name]])


def options_of(response):
    assert response.status_code < 300, response.text
    return response.json["timeout"], response.json["retry"]["celery_retries"]


@pytest.fixture
def apply(punctual, tmp_path):
    def apply_(text, *words):
        file = tmp_path / "tasks.yaml"
        file.write_text(text)
        return punctual("apply", str(file), "--owner", "billing", *words)

    return apply_


@pytest.mark.parametrize(
    ("options", "timeout"),
    [
        ({"time_limit": 7200}, 7200),
        ({}, 300),
        ({"time_limit": 10}, 300),
        ({"time_limit": 7200, "soft_time_limit": 600.5}, 601),
        ({"time_limit": 10**12}, 86400),
    ],
    ids=str,
)
def test_a_new_task_gets_the_time_limit_of_its_function_if_that_is_longer(client, options, timeout):
    offer(**options)
    response = client.post(URL, json=TASK)
    assert options_of(response) == (timeout, True)
    assert "warnings" not in response.json


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (SINGLE, (300, False)),
        ({"retry": {"max_attempts": 3}}, (7200, False)),
        ({"retry": {"max_attempts": 3, "celery_retries": True}}, (7200, False)),
        ({"retry": {"max_lost": 0}}, (7200, False)),
        ({"retry": {"backoff": 1, "max_lost": 1}, "timeout": 5}, (5, True)),
    ],
    ids=str,
)
def test_stated_values_win_in_a_new_task_and_in_a_change(client, fields, expected):
    offer(time_limit=7200)
    assert options_of(client.post(URL, json=TASK | fields | {"name": "other"})) == expected
    client.post(URL, json=TASK)
    assert options_of(client.patch(NIGHTLY, json=fields)) == expected


def test_every_way_of_creating_takes_the_options(client, punctual):
    offer(time_limit=7200)
    client.post(f"{URL}/bulk", json={"items": [TASK | {"name": "bulk"}]})
    client.put(NIGHTLY, json=TASK)
    client.post(f"{URL}/import", json={"items": [TASK | {"name": "imported"}]})
    punctual("tasks", "create", "--name", "typed", "--target", "billing.export", "--cron", "@daily")
    for name in ("bulk", "nightly", "imported", "typed"):
        assert options_of(client.get(f"{URL}/by-name/{name}")) == (7200, True), name


def test_a_bulk_request_may_mix_stated_and_omitted_values(client):
    offer(time_limit=7200)
    items = [TASK, TASK | SINGLE | {"name": "single"}]
    assert client.post(f"{URL}/bulk", json={"items": items}).status_code == 201
    assert options_of(client.get(NIGHTLY)) == (7200, True)
    assert options_of(client.get(f"{URL}/by-name/single")) == (300, False)


def test_a_built_in_target_has_no_celery_retries(client):
    assert options_of(client.post(URL, json=TASK | {"target": "debug.echo"})) == (300, False)


@pytest.mark.parametrize(("fields", "expected"), [({}, (7200, True)), (SINGLE, (300, False))], ids=str)
def test_other_changes_keep_the_options(client, fields, expected):
    offer(time_limit=7200)
    client.post(URL, json=TASK | fields)
    offer(time_limit=9000)
    assert options_of(client.patch(NIGHTLY, json={"priority": 6, "retry": {"backoff": 9}})) == expected
    assert options_of(client.put(NIGHTLY, json=client.get(NIGHTLY).json)) == expected
    assert options_of(client.put(NIGHTLY, json=TASK)) == expected


def test_the_file_of_a_stored_task_changes_nothing(client, apply):
    offer(time_limit=7200)
    apply(json.dumps([TASK]))
    with db.transaction() as session:  # as the migration leaves a task
        session.execute(update(Task).values(timeout="300 s", default_timeout=None, celery_retries=False))
    apply(json.dumps([TASK]), "--check")
    apply(json.dumps([TASK | {"priority": 6}]))
    assert options_of(client.get(NIGHTLY)) == (300, False)


@pytest.mark.parametrize("later", [{"time_limit": 9000}, {}], ids=str)
def test_a_new_time_limit_does_not_make_a_file_run_its_task_again(client, later):
    offer(time_limit=7200)
    once = TASK | {"schedule": {"type": "now"}}
    client.put(NIGHTLY, json=once)
    offer(**later)
    response = client.put(NIGHTLY, json=once)
    assert (response.json["version"], options_of(response)) == (1, (7200, True))


def test_a_definition_that_drops_its_values_gets_the_time_limit_but_no_repeat(client):
    offer(time_limit=7200)
    client.put(NIGHTLY, json=TASK | {"timeout": 60, "retry": {"max_attempts": 2}})
    response = client.put(NIGHTLY, json=TASK)
    assert (response.json["retry"]["max_attempts"], options_of(response)) == (1, (7200, False))


def test_a_definition_with_another_function_gets_its_time_limit(client):
    offer()
    offer("billing.archive", time_limit=7200)
    client.put(NIGHTLY, json=TASK)
    assert options_of(client.put(NIGHTLY, json=TASK | {"target": "billing.archive"})) == (7200, True)


def test_restoring_a_version_restores_the_options(client):
    offer(time_limit=7200)
    task = client.post(URL, json=TASK).json
    client.patch(NIGHTLY, json=SINGLE)
    assert options_of(client.post(f"{URL}/{task['id']}/restore", json={"version": 1})) == (7200, True)
    assert options_of(client.post(f"{URL}/{task['id']}/restore", json={"version": 2})) == (300, False)


@pytest.mark.parametrize("form", [("--yaml",), (), ("--complete",)], ids=str)
@pytest.mark.parametrize(("fields", "expected"), [({}, (7200, True)), (SINGLE, (300, False))], ids=str)
def test_an_export_creates_the_same_task(client, punctual, apply, form, fields, expected):
    offer(time_limit=7200)
    client.post(URL, json=TASK | fields)
    text = punctual("export", *form).stdout
    with db.transaction() as session:
        session.execute(delete(Task))
    if form == ("--yaml",):
        apply(text)
    else:
        punctual("import", "-", stdin=text)
    assert options_of(client.get(NIGHTLY)) == expected


@pytest.mark.parametrize(
    ("typed", "expected", "sentence"),
    [
        ({}, (7200, True), "Retries only if the function asks for it. It must finish within 2 h."),
        ({"timeout": "300", "max_attempts": "1"}, (300, False), "No retry. It must finish within 5 min."),
    ],
    ids=["empty", "typed"],
)
def test_the_form_leaves_empty_fields_to_the_function(client, browser, send, typed, expected, sentence):
    offer(time_limit=7200)
    form = form_values_of(browser.get("/tasks/new").text)
    form |= {"name": "nightly", "what": "celery", "target": "billing.export", **typed}
    assert sentence in send("/tasks/new", **form).text
    address = send("/tasks/new", **form | {"save": "yes"}).headers["Location"]
    assert options_of(client.get(NIGHTLY)) == expected

    def edit(**changes):
        shown = form_values_of(browser.get(f"{address}/edit").text)
        assert send(f"{address}/edit", **shown | changes | {"save": "yes"}).status_code == 303
        return options_of(client.get(NIGHTLY))

    assert edit(backoff="9") == expected
    assert edit(timeout="60", max_attempts="1") == (60, False)
    assert edit(timeout="", max_attempts="") == (7200, True)


@pytest.mark.parametrize(("limit", "timeout"), [(900, 900), ("long", 300), (None, 300)])
def test_a_task_of_a_connected_app_gets_its_time_limit_and_the_app_retries_by_itself(client, configure, limit, timeout):
    configure(PUNCTUAL_EXTERNAL_TARGETS="billing.*@billing")
    app = Celery(set_as_current=False)
    app.conf.task_time_limit = limit
    app.task(export, name="billing.export", shared=False, autoretry_for=(OSError,))
    with db.transaction() as session:
        app_reports._store_targets(session, list(sender._targets(app)), [])
    assert options_of(client.post(URL, json=TASK)) == (timeout, False)


@pytest.mark.parametrize(("fields", "warnings"), [({}, 1), (SINGLE, 0)], ids=str)
def test_saving_names_a_time_limit_that_the_function_has_gained_since(client, fields, warnings):
    offer()
    client.put(NIGHTLY, json=TASK | fields)
    offer(time_limit=7200)
    assert str(client.put(NIGHTLY, json=TASK | fields).json.get("warnings")).count("timeout to 7200") == warnings
