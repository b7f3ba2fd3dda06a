"""Requests as people type them: each is read, refused with its cause, or saved with a warning."""

import json
from dataclasses import replace
from urllib.parse import parse_qs

import pytest
from support.api_calls import GOOD
from support.browsing import FORM

from app import db
from app.arguments import placeholders, validation
from app.models import Target

URL = "/api/v1/tasks"
SITE = "https://example.com/"
DAILY = {"type": "cron", "expression": "0 9 * * *"}
AS_FORM = {"content-type": "application/x-www-form-urlencoded"}


def request(**kwargs):
    return GOOD | {"name": "call", "target": "http.request", "kwargs": {"url": SITE} | kwargs}


def test_durations_zones_and_offsets_are_read(register):
    task = register(schedule={"type": "interval", "every": "1h30m"}, timeout="5min")
    assert (task["schedule"]["every"], task["timeout"]) == (5400, 300)
    assert "warnings" not in task
    assert register(schedule=DAILY | {"timezone": "europe/paris "})["schedule"]["timezone"] == "Europe/Paris"
    for time in ("10:00+0100", "10:00:00+01", "10:00 +01:00", "09:00 UTC"):
        assert register(starts_at=f"2090-01-01 {time}")["starts_at"] == "2090-01-01T09:00:00.000Z"


def test_a_limit_of_fifty_a_day_is_accepted(client):
    assert client.put("/api/v1/limits/daily", json={"per_second": 50 / 86_400}).json["per_second"] == 50 / 86_400


@pytest.mark.parametrize(
    ("kwargs", "refused"),
    [
        ({"method": "POST "}, ["method"]),
        ({"headers": {"A": "b\n"}}, ["headers"]),
        ({"headers": {"A:": "b"}}, ["headers"]),
        ({"headers": {"Content-Length": "9"}, "body": "ab"}, ["headers"]),
        ({"headers": {"Content-Length": "2"}, "body": "ab", "method": "post"}, []),
    ],
)
def test_a_request_that_cannot_be_sent_is_refused(kwargs, refused):
    assert [*validation.find_errors("http.request", ["url"], [SITE], kwargs).get("kwargs", ())] == refused


@pytest.mark.parametrize(
    ("task", "advice"),
    [
        (request(json=["{{ scheduled_for }} {{other}} {{literal:task}}"]), "write {{scheduled_for}}"),
        (request(headers={"X": "{{secrets.X}}"}), "write {{secret.X}}"),
        (request(url=SITE + "{{scheduled_for:YYYY-MM-DD}}"), "%Y-%m-%d"),
        (request(json="{{sheduled_for:%Y}}"), "write {{scheduled_for:%Y}}"),
        (request(body="a=1"), "no Content-Type"),
        (request(body="a={{scheduled_for}}&b={{url:task}}", headers=AS_FORM), "{{url:scheduled_for}}"),
        (request() | {"schedule": DAILY | {"timezone": "est"}}, "America/New_York"),
        (request() | {"schedule": DAILY | {"timezone": "Etc/GMT+2"}}, "is UTC-2"),
    ],
)
def test_each_way_of_saving_warns_of_a_probable_mistake(client, register, task, advice):
    [warning] = register(**task)["warnings"]
    assert advice in warning
    assert client.put(f"{URL}/by-name/call", json=task).json["warnings"] == [warning]
    assert client.patch(f"{URL}/by-name/call", json={"priority": 1}).json["warnings"] == [warning]
    assert client.post(f"{URL}/import", json={"items": [task]}).json["warnings"] == {"call": [warning]}
    assert client.post(f"{URL}/bulk", json={"items": [task | {"name": "b"}]}).json["items"][0]["warnings"] == [warning]


def test_the_page_shows_warnings_after_saving(send, browser):
    answer = send("/tasks/new", **FORM | {"kind": "cron", "expression": "0 9 * * *", "timezone": "est"})
    assert 'lasting">EST has no daylight saving time' in browser.get(answer.headers["Location"]).text


def test_encoded_placeholders_keep_their_values():
    run = replace(placeholders.SAMPLE_RUN, task_name='a&b="é"')
    form, text = placeholders.fill(
        "shell.run", {"argv": ["n={{url:task}}&t={{url:scheduled_for}}", '"{{json:task}}"']}, run
    )["argv"]
    assert parse_qs(form) == {"n": [run.task_name], "t": ["2000-01-01T00:00:00+00:00"]}
    assert json.loads(text) == run.task_name


@pytest.mark.parametrize("shell", ["sh -c", "/bin/bash -euo pipefail -c", "env A=1 bash -lc --", "bash -c -o errexit"])
def test_a_name_never_becomes_shell_code(client, register, shell):
    with db.transaction() as session:
        session.add(
            Target(name="shell.run", queue="default", signature="", documentation="", last_seen_at=db.now(session))
        )
    name, argv = "x; echo SECOND", [*shell.split(), "echo {{task}}"]
    task = GOOD | {"target": "shell.run", "args": [argv]}
    assert "$PUNCTUAL_TASK" in client.post(URL, json=task | {"name": name}).json["errors"]["name"][0]
    assert "$PUNCTUAL_TASK" in register(**task, name="plain")["warnings"][0]
    assert client.patch(f"{URL}/by-name/plain", json={"name": name}).status_code == 422
    with pytest.raises(ValueError, match="PUNCTUAL_TASK"):
        placeholders.fill("shell.run", {"argv": argv}, replace(placeholders.SAMPLE_RUN, task_name=name))
    assert "warnings" not in register(target="shell.run", name=name, args=[[*shell.split(), 'echo "$0"', "{{task}}"]])


MANY = dict.fromkeys(map(str, range(20_000)), 1)


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"labels": MANY}, "32 labels"),
        ({"args": [*MANY]}, "32768 bytes"),
        ({"schedule": DAILY | MANY}, "4096 bytes"),
        ({"notify": {"email": [*MANY]}}, "10"),
        (MANY, "Unknown field"),
        ({"notify": {"email": ["=?utf-8?q?a?=@example.com"]}}, "Must be an address"),
        ({"schedule": DAILY | {"expression": "0 9 * * MON, WED"}}, "Remove the space"),
    ],
)
def test_a_refusal_is_short_and_names_the_cause(client, register, fields, cause):
    answer = client.post(f"{URL}/bulk", json={"items": [GOOD | fields]})
    assert answer.status_code == 422
    assert len(answer.data) < 2000
    assert cause in answer.text


@pytest.mark.parametrize(
    "items", [[GOOD | {"args": [[]] * 100_001}], [{}] * 100_001], ids=["one huge task", "too many tasks"]
)
def test_a_huge_list_is_refused_before_the_body_is_parsed(client, items):
    unfinished = json.dumps({"items": items})[:-1]
    answer = client.post(f"{URL}/bulk", data=unfinished, content_type="application/json")
    assert answer.status_code == 422
    assert "32768 bytes" in answer.text


@pytest.mark.slow
def test_the_values_of_different_tasks_and_the_brackets_in_texts_do_not_add_up(client):
    items = [GOOD | {"args": ['\\"[', "{,\\", *[0] * 10_000]}] * 21
    assert client.post(f"{URL}/bulk", json={"items": items}).status_code == 201


def test_a_body_is_read_or_its_fault_is_named(client, register):
    def post(text):
        return client.post(URL, data=text.encode(), content_type="application/json")

    assert post("\ufeff" + json.dumps(GOOD)).status_code == 201
    assert "line 2 column 1" in post("{\n“a”: 1}").json["message"]
    assert "65,536 bytes" in post(" " * 70_000).json["message"]
