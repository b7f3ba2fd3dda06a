"""Daily work in Chromium: maintenance, late tasks, failed attempts, and lists of similar tasks."""

import re
from datetime import timedelta
from uuid import UUID

import pytest
from playwright.sync_api import expect
from sqlalchemy import update
from support.browsing import add_node, record
from support.stores import ROOT
from support.tabs import assert_accessible, signed_in_tab

from app import db
from app.enums import IncidentKind
from app.models import Attempt, Run
from app.monitoring import causes, incidents

SCREENSHOTS = ROOT / ".data" / "screenshots"
TASKS = "/api/v1/tasks"
HOST = "https://billing-api.internal.eu-central-1.example.com"
NO_PROBLEMS = {"undeclared_queues": [], "invalid_entries": []}


@pytest.fixture
def page(chromium, url):
    add_node("beat", role="active", buckets=[0], last_tick_age=0.1, problems=NO_PROBLEMS, message_options=True)
    add_node("worker", queues=["default"], processes=2, running=0, versions={}, message_options=True)
    with signed_in_tab(chromium, url, timezone_id="Europe/Berlin") as page:
        yield page


def check_layout(page, name):
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    for width, theme in ((390, "light"), (390, "dark"), (1366, "dark"), (1366, "light")):
        page.set_viewport_size({"width": width, "height": 800})
        page.evaluate("theme => document.documentElement.dataset.bsTheme = theme", theme)
        page.screenshot(path=SCREENSHOTS / f"{name}-{width}-{theme}.png", full_page=True, animations="disabled")
        assert_accessible(page)


def states(client):
    return {task["name"]: task["state"] for task in client.get(TASKS).json["items"]}


def test_a_maintenance_spares_other_pauses_and_takes_in_new_tasks(page, client, register, monkeypatch):
    monkeypatch.setattr("app.tasks.actions.bulk.MAX_BULK", 1)  # so that each click continues on a progress page
    monkeypatch.setattr("web.ui.tasks.maintenance.TIME_LIMIT", -1)
    tasks = {name: register(name=name) for name in ("backup", "report", "sync")}
    client.post(f"{TASKS}/{tasks['backup']['id']}/pause", json={"note": "The disk is full."})
    page.get_by_role("link", name="Maintenance").click()
    page.get_by_label("Reason").fill("Database upgrade")
    page.get_by_label("End (").fill("2190-01-01T06:00")
    page.get_by_label("Run them afterwards").check()
    check_layout(page, "maintenance")
    page.get_by_role("button", name="Pause all tasks").click()
    banner = page.locator(".banner")
    expect(banner).to_contain_text(re.compile("2 tasks paused .* 2190 06:00:00. Missed runs catch up"))
    expect(page.locator(".health.warn")).to_contain_text("3 tasks are paused")
    check_layout(page, "banner")

    register(name="new")
    expect(banner).to_contain_text("1 other task is active")
    banner.get_by_role("link", name="Change").click()
    expect(page.get_by_label("End (")).to_have_value("2190-01-01T06:00")
    page.get_by_label("Pause too").check()
    page.get_by_role("button", name="Save").click()
    expect(banner).to_contain_text("3 tasks paused")

    page.goto(f"/tasks/{tasks['sync']['id']}")
    page.get_by_role("button", name="Keep paused").click()
    page.get_by_role("button", name="Pause task").click()
    expect(banner).to_contain_text("2 tasks paused")
    banner.get_by_role("button", name="Resume").click()
    page.get_by_role("button", name="Resume 2 tasks").click()
    expect(page.get_by_text("2 tasks resumed.")).to_be_visible()
    expect(banner).to_have_count(0)
    assert states(client) == {"backup": "paused", "sync": "paused", "report": "active", "new": "active"}


def test_an_end_in_the_past_is_refused_and_the_form_keeps_its_input(page, client, task):
    page.goto("/maintenance")
    page.get_by_label("Reason").fill("Upgrade")
    page.get_by_label("End (").fill("2020-01-01T06:00")
    page.get_by_role("button", name="Pause all tasks").click()
    expect(page.get_by_text("This time has passed.")).to_be_visible()
    expect(page.get_by_label("Reason")).to_have_value("Upgrade")
    assert set(states(client).values()) == {"active"}


def test_late_tasks_are_dismissed_together(page, register):
    late = [UUID(register(name=name)["id"]) for name in ("invoices", "payroll")]
    with db.transaction() as session:
        problems = [
            incidents.Problem(task_id=each, cause=causes.Cause("queue_behind", "Queue default is behind"))
            for each in late
        ]
        incidents.report(session, IncidentKind.LATE, problems)
    page.goto("/")
    page.get_by_role("button", name="Dismiss").click()
    expect(page.get_by_role("heading", name="All 2 tasks are healthy")).to_be_visible()
    page.goto("/incidents?state=resolved")
    expect(page.locator("td[data-label=resolved]")).to_contain_text(["dismissed"] * 2)
    check_layout(page, "resolved")


def test_a_successful_run_shows_its_failed_attempt_and_its_request(page, register):
    call = {"url": f"{HOST}/v2/sync", "method": "POST", "headers": {"Authorization": "Bearer hunter2"}, "json": [1]}
    task = register(name="sync", target="http.request", kwargs=call)
    with db.transaction() as session:
        now = db.now(session)
        record(session, now, UUID(task["id"]), 1)
        run = session.execute(update(Run).values(attempt=2, published_at=now).returning(Run)).scalar_one()
        error = {"type": "UnexpectedStatus", "message": f"POST {HOST}/v1/sync answered 410: gone", "traceback": None}
        ended = {"started_at": now - timedelta(seconds=9), "finished_at": now - timedelta(seconds=8), "error": error}
        session.add(Attempt(run_id=run.id, scheduled_for=run.scheduled_for, attempt=1, outcome="error", **ended))
    page.goto(f"/runs/{run.id}")
    expect(page.locator("#attempts li")).to_have_text([re.compile("Attempt 1.*answered 410")])
    expect(page.locator("#arguments")).to_contain_text(f"POST {HOST}/v2/sync\nAuthorization: ***")
    check_layout(page, "retried-run")


def test_similar_requests_are_found_and_told_apart_by_their_paths(page, register):
    for name in ("carts", "orders", "invoices"):
        register(name=f"billing: {name}", target="http.request", kwargs={"url": f"{HOST}/api/v2/{name}/sync"})
    page.goto("/tasks")
    check_layout(page, "similar-tasks")
    page.get_by_label("Search", exact=True).fill("v2/orders")
    path = page.locator(".address > :last-child")
    expect(path).to_have_text(["/api/v2/orders/sync"])
    assert path.evaluate("span => span.scrollWidth <= span.clientWidth")


def test_the_agenda_names_all_tasks_on_request(page, register):
    for number in range(12):
        register(name=f"export {number}", schedule={"type": "cron", "expression": "30 12 * * *"})
    page.goto("/forecast?day=tomorrow")
    names = page.locator("#agenda").get_by_role("link", name="export")
    expect(names).to_have_count(10)
    page.get_by_role("link", name="and 2 more").click()
    expect(names).to_have_count(12)


def test_an_old_page_does_not_call_a_task_overdue(page, register):
    register(schedule={"type": "interval", "every": 3600})
    page.clock.install()
    page.goto("/tasks")
    page.get_by_label("Select all on this page").check()
    page.get_by_role("button", name="Pause", exact=True).click()
    expect(page.locator("#ask")).to_be_visible()
    expect(page.locator("#live")).not_to_have_attribute("aria-busy", "true")
    page.clock.fast_forward("02:00:00")
    expect(page.locator("td.next")).to_have_text("due")


def test_the_page_system_names_the_part_that_is_unwell(page, client, register):
    client.post(f"{TASKS}/{register(queue='reports')['id']}/run")
    page.goto("/cluster")
    expect(page.locator("#health")).to_contain_text("Needs attention: Queues")
    expect(page.locator(".parts > .bad").first).to_contain_text("Stuck")
