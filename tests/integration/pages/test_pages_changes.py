"""The changes of a task in the pages, and undoing a change or a deletion."""

import html
import re

import pytest
from playwright.sync_api import expect
from sqlalchemy import delete
from support.browsing import HOSTILE
from support.chains import TASKS, after
from support.tabs import assert_accessible, signed_in_tab

from app import db
from app.models import Target, TaskVersion
from web.ui.filters import NOTHING
from web.ui.tasks.change_wording import shorten

DAILY = {"type": "cron", "expression": "0 3 * * *"}
FIRST_URL = "https://crm.example.com/api/v1/sync"
SECOND_URL = "https://crm.example.com/api/v2/sync"


def lines_of(response):
    found = re.findall(r'<div class="difference">(.*?)</div>', response.text, re.DOTALL)
    return [html.unescape(re.sub("<[^>]+>", "", line)) for line in found]


@pytest.mark.parametrize(
    ("before", "after_", "shown"),
    [
        (FIRST_URL, SECOND_URL, ("…/v1/sync", "…/v2/sync")),
        ("GET", "POST", ("GET", "POST")),
        (FIRST_URL, f"{FIRST_URL}/all", ("…/sync", "…/sync/all")),
        ("a 1 " + "word " * 9, "a 2 " + "word " * 9, ("a 1 word word word…", "a 2 word word word…")),
        ("x" * 30, "x" * 31, ("x" * 30, "x" * 31)),
    ],
)
def test_long_texts_are_shortened_to_their_difference(before, after_, shown):
    assert shorten(before, after_) == shown


def test_an_operator_reads_each_changed_value_but_no_secret(browser, visitor, client, register):
    task = register(schedule=DAILY, kwargs={"url": FIRST_URL, "headers": {"Authorization": "first-secret"}})
    kwargs = {"url": SECOND_URL, "headers": {"Authorization": "second-secret"}, "name": HOSTILE}
    fields = {"kwargs": kwargs, "schedule": {**DAILY, "expression": "0 4 * * *"}, "retry": {"max_attempts": 3}}
    client.patch(f"{TASKS}/{task['id']}", json=fields | {"timeout": 600, "labels": {"team": "crm"}})
    page = visitor("operator").get(f"/tasks/{task['id']}/changes")
    assert lines_of(page) == [
        f"Label team: {NOTHING} → crm",
        "URL: …/v1/sync → …/v2/sync",
        "Header Authorization changed",
        f"Argument name: {NOTHING} → {HOSTILE}",
        "Schedule: Every day at 03:00 → Every day at 04:00",
        "Attempts: 1 → 3",
        "Timeout: 5 min → 10 min",
        "Created",
    ]
    assert "/restore" not in page.text
    assert "URL: …/v1/sync → …/v2/sync" in lines_of(browser.get("/audit"))
    assert "-secret" not in page.text + browser.get("/audit").text + browser.get(f"/tasks/{task['id']}/changes").text
    assert "<h2>Changes</h2>" not in visitor("viewer").get(f"/tasks/{task['id']}").text


def test_a_change_whose_version_is_gone_is_listed_without_its_arguments(browser, client, register):
    task = register(schedule=DAILY, kwargs={"text": "x" * 2_000})
    client.patch(f"{TASKS}/{task['id']}", json={"priority": 9, "kwargs": {"a": 1}})
    with db.transaction() as session:
        session.execute(delete(TaskVersion))
    page = browser.get(f"/tasks/{task['id']}")
    assert lines_of(page) == ["Priority: 5 → 9", "Arguments changed", "Created"]
    assert "/restore" not in page.text


def test_the_audit_page_shows_a_changed_secret_beside_other_changes(browser, client, register):
    task = register(schedule=DAILY, kwargs={"password": "first"})
    client.patch(f"{TASKS}/{task['id']}", json={"priority": 9, "kwargs": {"password": "second"}})
    assert {"Priority: 5 → 9", "Arguments changed"} <= set(lines_of(browser.get("/audit")))


def test_a_restricted_key_reads_no_values_from_the_time_in_another_team(visitor, client, register):
    task = register(schedule=DAILY, labels={"team": "billing"}, description="Pay the lawyers")
    client.patch(f"{TASKS}/{task['id']}", json={"labels": {"team": "crm"}, "description": "Sync"})
    page = visitor("operator", labels={"team": "crm"}).get(f"/tasks/{task['id']}/changes")
    assert sorted(lines_of(page)) == ["Created", "Description changed", "Labels changed"]


def test_a_refused_restore_names_the_reason(browser, send, client, register):
    task = register(name="sync", schedule=DAILY)
    client.delete(f"{TASKS}/{task['id']}")
    register(name="sync", schedule=DAILY)
    send(f"/tasks/{task['id']}/restore")
    assert "Nothing was restored. Another task now has the name" in browser.get("/tasks/deleted").text
    assert send(f"/tasks/{task['id']}/restore?version=last").status_code == 400


@pytest.fixture(params=[(1280, "light"), (360, "dark")])
def page(chromium, url, request):
    width, colors = request.param
    with signed_in_tab(chromium, url, viewport={"width": width, "height": 800}, color_scheme=colors) as page:
        yield page


def test_an_editor_undoes_a_change_and_deletions(page, client, register):
    task = register(name="sync", schedule=DAILY, kwargs={"url": FIRST_URL})
    follower = register(name="report", schedule=after("sync"))
    client.patch(f"{TASKS}/{task['id']}", json={"kwargs": {"url": SECOND_URL}})
    page.goto(f"/tasks/{task['id']}/changes")
    expect(page.get_by_role("row").nth(1)).to_contain_text("URL: …/v1/sync → …/v2/sync")
    assert_accessible(page)
    page.get_by_role("button", name="Restore").click()
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    page.get_by_text("sync is as it was before that change.").wait_for()
    assert client.get(f"{TASKS}/{task['id']}").json["kwargs"] == {"url": FIRST_URL}

    page.goto(f"/tasks/{follower['id']}")
    page.get_by_role("button", name="More actions").click()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Undo").click()
    page.get_by_text("report restored.").wait_for()

    page.goto("/tasks")
    page.get_by_label("Select all on this page").check()
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_text("2 tasks deleted.").wait_for()
    page.get_by_role("link", name="Deleted").click()
    page.get_by_role("heading", name="Deleted tasks").wait_for()
    page.get_by_label("Select report").check()
    page.get_by_label("Select sync").check()
    assert_accessible(page)
    page.get_by_role("button", name="Restore").click()
    page.get_by_text("2 tasks restored.").wait_for()
    assert [each["state"] for each in client.get(TASKS).json["items"]] == ["active", "active"]


def test_the_audit_page_shows_the_command_and_schedule_of_a_new_task_in_words(browser, client, register):
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", signature="(argv)", **known))
    task = register(target="shell.run", kwargs={"argv": ["dump", "--password", "first-secret"]}, schedule=DAILY)
    client.post(f"{TASKS}/{task['id']}/run", json={"kwargs": {"argv": ["load", "--token", "second-secret"]}})
    register(target="shell.run", kwargs={"argv": ["echo", "long" * 300]})
    page = browser.get("/audit")
    assert set(lines_of(page)) >= {
        "Command: dump --password '***'",
        "Schedule: Every day at 03:00",
        "Command: load --token '***'",
        "Target: shell.run",
    }
    assert "first-secret" not in page.text
    assert "second-secret" not in page.text


def test_a_version_whose_time_has_passed_is_not_offered(browser, client, register):
    task = register(schedule={"type": "now"})
    client.patch(f"{TASKS}/{task['id']}", json={"priority": 9})
    assert "/restore?version=1" in browser.get(f"/tasks/{task['id']}").text
    client.patch(f"{TASKS}/{task['id']}", json={"schedule": DAILY})
    assert "/restore" not in browser.get(f"/tasks/{task['id']}").text
