"""Tasks without a schedule, runs by hand, and the texts around them, in Chromium."""

import json
import re
from pathlib import Path
from uuid import UUID

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect
from sqlalchemy import select, update
from support.browsing import HOSTILE, add_beat, add_node, form_values_of
from support.chains import TASKS, after, fail, start
from support.tabs import signed_in_tab

from app import db
from app.dispatch import followers
from app.enums import IncidentKind
from app.models import Run
from app.monitoring import causes, incidents, releases

MANUAL = {"type": "manual"}
RUNBOOK = "https://wiki.example/ops/" + "rebuilding-the-index-" * 5 + "?a=1&b=2"
SCREENSHOTS = Path(__file__).parents[3] / ".data" / "screenshots"


@pytest.fixture
def page(chromium, url):
    with signed_in_tab(chromium, url, bypass_csp=True) as page:
        page.goto("/tasks/new?target=debug.echo")
        yield page


def check_layout(page, name):
    """Leave the page at the width of a phone."""
    page.wait_for_load_state()
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    for width in (1280, 390):
        page.set_viewport_size({"width": width, "height": 800})
        page.screenshot(path=SCREENSHOTS / f"{name}-{width}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    result = Axe().run(page)
    assert result.violations_count == 0, result.generate_report()


def is_whole(element):
    return element.evaluate("element => element.scrollWidth <= element.clientWidth")


def test_a_task_without_a_schedule_is_created_and_asks_for_its_arguments(page, client):
    add_beat()
    add_node("worker", queues=["default"], processes=1, **releases.DETAILS)
    page.get_by_label("Manual").check()
    page.get_by_label("Name", exact=True).fill("rebuild")
    expect(page.locator("#preview")).to_contain_text("Manual")
    expect(page.locator("#load")).to_contain_text("No runs in the next day")
    check_layout(page, "manual-form")
    page.get_by_role("button", name="Create task").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("rebuild Healthy")
    assert client.get(f"{TASKS}/by-name/rebuild").json["schedule"] == MANUAL
    page.wait_for_load_state()  # the button appears before its dialog
    page.get_by_role("button", name="Run now").click()
    expect(page.get_by_label("More arguments")).to_be_visible()
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto("/tasks")
    page.get_by_role("button", name="Actions for rebuild").click()
    page.get_by_role("link", name="Run now").click()
    page.get_by_label("More arguments").fill('{"shop": "berlin"}')
    check_layout(page, "manual-arguments")
    page.locator("#other").get_by_role("button", name="Run now").click()
    expect(page.locator("#arguments")).to_contain_text('shop="berlin"')
    expect(page.locator(".facts")).to_contain_text(re.compile(r"Triggered by\s*administrator\s*manual run"))


def test_an_operator_runs_it_with_the_arguments_of_the_task(visitor, register):
    task = register(schedule=MANUAL)
    text = visitor("operator").get(f"/tasks/{task['id']}").text
    assert f'formaction="/tasks/{task["id"]}/run"' in text
    assert 'name="kwargs"' not in text


def test_the_dialog_hides_a_secret_and_the_run_gets_it(browser, send, register):
    task = register(schedule=MANUAL, kwargs={"token": "a-long-secret"})
    shown = form_values_of(browser.get(f"/tasks/{task['id']}").text)["kwargs"]
    assert json.loads(shown) == {"token": "***"}
    assert (
        send(f"/tasks/{task['id']}/run", what="celery", target="debug.echo", args="[1]", kwargs=shown).status_code
        == 303
    )
    assert db.run_in_transaction(lambda session: session.scalar(select(Run.kwargs))) == {"token": "a-long-secret"}


def test_the_page_of_a_first_failure_links_to_the_runbook(page, client, register):
    task = register(name="ledger", schedule=MANUAL, description=f"{HOSTILE}\nRunbook:{RUNBOOK}.")
    reference = start(client, task)
    fail(reference)
    page.goto(f"/runs/{reference.run}")
    expect(page.locator(".description")).to_contain_text(HOSTILE)
    expect(page.locator(".description a")).to_have_attribute("href", RUNBOOK)
    expect(page.locator(".error .message")).to_be_visible()
    expect(page.locator(".hints")).to_have_count(0)
    check_layout(page, "run-with-runbook")
    page.goto(f"/tasks/{task['id']}")
    check_layout(page, "manual-task")


def test_a_follower_warns_before_a_run_by_hand_and_explains_an_outcome_that_it_left_out(page, register):
    first = register(name="extract-the-invoices-of-yesterday", schedule={"type": "cron", "expression": "0 3 1 1 *"})
    load = register(name="load", schedule=after(first["name"]))
    problems = [
        incidents.Problem(task_id=UUID(load["id"]), note=followers.OVERLAP_NOTE),
        incidents.Problem(task_id=UUID(first["id"]), cause=causes.NO_BEAT),
    ]
    db.run_in_transaction(lambda session: incidents.report(session, IncidentKind.MISSED, problems))
    page.goto("/")
    expect(page.locator(".problems")).to_contain_text("No beat was running")
    check_layout(page, "overview-with-missed")
    assert is_whole(page.locator(".two td.cut"))
    page.goto("/tasks")
    for width in (1280, 390):
        page.set_viewport_size({"width": width, "height": 800})
        assert is_whole(page.locator("td.schedule", has_text=first["name"]))
    page.goto(f"/tasks/{load['id']}")
    check_layout(page, "follower-left-out")
    details = page.locator(".incidents td.why")
    expect(details).to_have_text(followers.OVERLAP_NOTE.replace("`", ""))
    assert is_whole(details)
    page.get_by_role("button", name="Run now").click()
    expect(page.locator("#ask")).to_contain_text(f"It gets no result from its upstream task {first['name']}")
    page.get_by_role("button", name="Run this task alone").click()
    expect(page.locator("#alone")).to_be_visible()


def test_a_failed_run_offers_its_repairs_on_a_phone(page, client, register):
    task = register(schedule=MANUAL)
    run = client.post(f"{TASKS}/{task['id']}/run").json
    with db.transaction() as session:
        session.execute(update(Run).values(state="failed", finished_at=db.now(session)))
    page.goto(f"/runs/{run['id']}")
    check_layout(page, "failed-run")
    expect(page.get_by_role("button", name="Change arguments")).to_be_visible()
    page.get_by_role("link", name="Edit task").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"Edit {task['name']}")
