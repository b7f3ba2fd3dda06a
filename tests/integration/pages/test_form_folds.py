"""The form of a task folds its rare fields, unless they have a value or an error."""

import re

import pytest
from support.browsing import FORM, form_values_of

from app import db
from app.models import Target

URL = "https://shop.example/report"


@pytest.fixture(autouse=True)
def _targets(client):
    with db.transaction() as session:
        for name in ("http.request", "shell.run"):
            known = {"queue": "default", "documentation": "", "last_seen_at": db.now(session)}
            session.merge(Target(name=name, signature="(**kwargs)", **known))


def open_folds(response):
    return re.findall(r"<details[^>]* open>\s*<summary>(?:<b>)?([^<]+)", response.text)


def test_the_empty_form_stays_folded_after_a_preview(browser, send):
    empty = browser.get("/tasks/new")
    assert open_folds(empty) == []
    assert open_folds(send("/tasks/new", **form_values_of(empty.text), look="yes")) == []


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, []),
        ({"target": "shell.run", "kwargs": {"argv": ["df"]}, "schedule": {"type": "now"}}, []),
        ({"kwargs": {"url": URL, "body": "a"}}, ["Headers, body, placeholders"]),
        (
            {"target": "shell.run", "kwargs": {"argv": ["df"], "cwd": "/"}},
            ["Variables, folder, exit codes, placeholders"],
        ),
        ({"schedule": {"type": "cron", "expression": "0 9 * * *", "also": ["5 8 * * *"]}}, ["More cron lines"]),
        ({"retry": {"jitter": False}, "priority": 7}, ["If it fails", "More"]),
        ({"timeout": 7, "notify": {"on": ["failed"]}}, ["If it fails", "Notify"]),
        ({"overlap": "allow"}, ["Overlap, missed runs"]),
    ],
)
def test_only_folds_with_a_value_are_open(browser, register, fields, expected):
    task = register(**{"target": "http.request", "kwargs": {"url": URL}} | fields)
    assert open_folds(browser.get(f"/tasks/{task['id']}/edit")) == expected


def test_a_fold_with_an_error_is_open(send):
    response = send("/tasks/new", **FORM | {"kind": "weekly", "time": "09:00", "days": "MON", "working_day": "3"})
    assert response.status_code == 422
    assert "Working days and holidays" in open_folds(response)


@pytest.mark.parametrize(
    ("typed", "key", "label"),
    [
        ({"max_attempts": "many"}, "failure", "Attempts"),
        ({"timeout": "soon"}, "failure", "Timeout"),
        ({"notify_webhook": "ftp://a"}, "notify", "Webhook"),
        ({"expires": "-1"}, "overlap", "Skip a run"),
        ({"starts_at": "then"}, "more", "Starts at"),
    ],
)
def test_a_wrong_field_marks_only_its_own_line(browser, send, typed, key, label):
    empty = browser.get("/tasks/new").text
    wrong = send("/tasks/new", **form_values_of(empty) | typed | {"url": URL}, look="yes").text
    before, after = (dict(re.findall(r'id="line-(\w+)">(.*?)</span>', text)) for text in (empty, wrong))
    assert after.pop(key).startswith(f'<span class="warning">{label}')
    assert after == {name: line for name, line in before.items() if name != key}


def test_one_save_marks_all_wrong_settings(browser, send):
    typed = {"url": URL, "timeout": "soon", "max_attempts": "three", "backoff": "-1"}
    page = send("/tasks/new", **form_values_of(browser.get("/tasks/new").text) | typed, save="yes").text
    assert set(re.findall(r'id="(\w+)-problem"', page)) == typed.keys() - {"url"}


def test_the_form_stays_if_a_wrong_field_hides_an_error_between_two_others(browser, send):
    typed = {"url": URL, "max_attempts": "0", "starts_at": "2091-01-01T00:00", "ends_at": "2090-01-01"}
    response = send("/tasks/new", **form_values_of(browser.get("/tasks/new").text) | typed)
    lines = dict(re.findall(r'id="line-(\w+)">(.*?)</span>', response.text))
    assert [key for key in ("failure", "more") if "warning" in lines.get(key, "")] == ["failure", "more"]


@pytest.mark.parametrize(
    ("script", "is_ticked", "warns"),
    [
        ("#!/bin/bash\ncd /missing\ntar czf backup.tgz .", True, True),
        ("#!/bin/bash\ncd /missing", False, False),
        ("#!/bin/bash -eu\ncd /missing", True, False),
        ("#!/bin/bash\nset -euo pipefail\ncd /missing", True, False),
        ("cd /missing", True, False),
    ],
)
def test_the_form_warns_if_a_first_line_overrides_the_tick_to_stop_at_an_error(browser, script, is_ticked, warns):
    typed = {"command": script, "in_shell": "y", "stop_on_error": ["y"] * is_ticked}
    values = form_values_of(browser.get("/tasks/new?target=shell.run").text) | typed
    assert ("will not stop" in browser.post("/tasks/new", data=values).text) == warns
    saved = browser.post("/tasks/new", data=values | {"save": "yes"}, follow_redirects=True)
    assert ("will not stop" in saved.text) == warns
    shown = form_values_of(browser.get(f"{saved.request.path}/edit").text)
    assert ("stop_on_error" in shown) == (not script.startswith("#!"))


def test_the_form_shows_keeps_and_removes_keep_daemons(browser, client, register):
    kwargs = {"argv": ["/bin/sh", "-c", "pgrep x || x --daemon"], "env": {"MAILTO": ""}, "keep_daemons": True}
    path = f"/tasks/{register(target='shell.run', kwargs=kwargs)['id']}"
    values = form_values_of(browser.get(f"{path}/edit").text) | {"save": "yes"}
    browser.post(f"{path}/edit", data=values | {"cwd": "/srv"})
    assert client.get(f"/api/v1{path}").json["kwargs"] == kwargs | {"cwd": "/srv"}
    values = form_values_of(browser.get(f"{path}/edit").text) | {"save": "yes"}
    del values["keep_daemons"]
    browser.post(f"{path}/edit", data=values)
    assert "keep_daemons" not in client.get(f"/api/v1{path}").json["kwargs"]


def test_the_form_shows_and_changes_the_exit_codes_of_a_command(browser, client, register):
    kwargs = {"argv": ["rsync"], "expect": [0, 24], "skip_on": [3]}
    path = f"/tasks/{register(target='shell.run', kwargs=kwargs)['id']}"
    assert "It must exit with code 0 or 24 within" in browser.get(path).text
    values = form_values_of(browser.get(f"{path}/edit").text) | {"save": "yes"}
    assert (values["success_codes"], values["skip_codes"]) == ("0, 24", "3")
    browser.post(f"{path}/edit", data=values | {"skip_codes": "1 2"})
    assert client.get(f"/api/v1{path}").json["kwargs"] == kwargs | {"skip_on": [1, 2]}
