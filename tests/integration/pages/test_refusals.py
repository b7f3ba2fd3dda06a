"""A refused form or button returns to its page, with a message in that page's words."""

import html

import pytest
from support.browsing import FORM, token

from web.ui import refusals

HOURLY = {"type": "cron", "expression": "@hourly"}


@pytest.fixture
def press(browser):
    """Send a form from a page, and return the address and the text of the page that the browser then shows."""

    def press(address, origin, **fields):
        data = {"csrf_token": token(browser.get("/tasks").text)} | fields
        answer = browser.post(address, data=data, headers={"Referer": f"http://localhost{origin}"})
        assert answer.status_code == 303, answer.text
        shown = browser.get(answer.location)
        assert shown.status_code == 200
        return answer.location, html.unescape(shown.text.partition('id="said"')[2])

    return press


def test_a_refused_button_returns_to_its_page_with_the_reason(press, register):
    first = register(name="first")
    register(name="second", schedule={"type": "after", "task": "first"})
    address, said = press(f"/tasks/{first['id']}/delete", "/tasks?search=first")
    assert address == "/tasks?search=first"
    assert "lasting unsaved" in said
    assert "second" in said


def test_a_refused_confirmation_returns_to_the_page_before_it(press, register):
    task = f"/tasks/{register(schedule=HOURLY)['id']}"
    address, said = press(f"{task}/backfill", f"{task}/backfill", since="soon", until="later", zone="UTC")
    assert address == task
    assert "Must be a date and a time" in said


def test_a_form_of_another_site_is_not_led_to_a_page(browser):
    answer = browser.post("/tasks/new", data=FORM, headers={"Referer": "http://other.example/tasks"})
    assert answer.status_code == 400


@pytest.mark.parametrize(
    ("problems", "line"),
    [
        ({"until": ["Must not be before since."]}, "To: Must not be before “From”."),
        ({"until": ["Runs until the end."]}, "To: Runs until the end."),
        ({"until": ["There is no 'since' and no {{since}}."]}, "To: There is no 'since' and no {{since}}."),
        ({"retry": {"max_lost": {0: ["Too many."]}}}, "Max lost: Too many."),
        ({"_schema": ["`punctual limits list` or GET /limits lists them."]}, "`punctual limits list` lists them."),
    ],
)
def test_a_message_has_the_labels_of_the_page_and_no_route(problems, line):
    assert refusals.lines(problems, {"since": "From", "until": "To"}) == [line]


def test_the_task_form_names_no_route(send):
    answer = send("/tasks/new", **FORM | {"kind": "cron", "expression": "@daily", "calendar": "gone", "limit": "gone"})
    assert answer.status_code == 422
    assert "gone" in answer.text
    assert "GET /" not in answer.text


def test_a_button_on_a_confirmation_returns_to_the_page_before_it(send, task):
    address = f"/tasks/{task['id']}"
    assert send(f"{address}/pause", back=f"{address}/backfill").location == address
