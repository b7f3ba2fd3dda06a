"""Pages in Chromium whose runs change while they are open."""

import re
from datetime import timedelta

import pytest
from playwright.sync_api import expect
from support.browsing import fail_all
from support.tabs import assert_accessible

from app import db
from app.models import Run

MANUAL = {"type": "manual"}


@pytest.fixture
def start(client, register, still_clock):
    """Return a function that starts a run of a new task, and lets a worker appear to execute it."""

    def start_(name):
        still_clock.advance(1)
        task = register(name=name, schedule=MANUAL)
        run = client.post(f"/api/v1/tasks/{task['id']}/run").json
        with db.transaction() as session:
            now = db.now(session)
            values = {"state": "running", "started_at": now, "attempt_started_at": now}
            session.query(Run).filter(Run.id == run["id"]).update(values)
        return run

    return start_


def test_an_open_dialog_cancels_only_the_runs_that_it_has_counted(page, client, start):
    runs = [start("first")]
    page.goto("/runs?state=running")
    runs.append(start("second"))
    page.get_by_role("button", name="Cancel all 2").click()  # a refresh has brought the second run
    runs.append(start("third"))
    page.evaluate("refresh('live', location.href)")  # one that was under way when the dialog opened
    page.get_by_role("dialog").get_by_role("button", name="Cancel 2 runs").click()
    expect(page.get_by_text("Cancelling 2 runs.")).to_be_visible()
    assert [client.get(f"/api/v1/runs/{run['id']}").json["cancelling"] for run in runs] == [True, True, False]


def test_a_run_that_fails_while_it_is_watched_gets_its_title_and_dialog(page, start):
    run = start("export")
    page.goto(f"/tasks/{run['task_id']}")
    expect(page.locator("#running")).to_contain_text(re.compile(r"Running for \d\d:\d\d"))
    assert_accessible(page)
    page.locator("#running").click()
    expect(page).to_have_title("Running run of export · Punctual")
    fail_all(error={"type": "KeyError", "message": "'customer'", "traceback": None})
    expect(page).to_have_title("Failed run of export · Punctual")
    page.get_by_role("button", name="Change arguments").click()
    page.get_by_role("button", name="Start a new run").click()
    expect(page.get_by_text("Run started.")).to_be_visible()


def test_emptying_the_start_of_the_period_lists_older_runs(page, start):
    start("old export")
    fail_all()
    with db.transaction() as session:
        session.query(Run).update({"scheduled_for": Run.scheduled_for - timedelta(days=2)})
    page.goto("/runs?q=+old+")
    expect(page.get_by_text("No runs match these filters in this period.")).to_be_visible()
    page.get_by_label("Scheduled from").fill("")
    expect(page.get_by_role("link", name="old export")).to_be_visible()
    expect(page.get_by_role("link", name="All times")).to_have_attribute("aria-current", "true")
