"""The pages of keys, limits, the overview, the forecast and the manual in Chromium."""

from uuid import UUID

from playwright.sync_api import expect
from sqlalchemy import delete, insert
from support.browsing import add_node
from support.stores import ROOT
from support.tabs import assert_accessible

from app import clock, db, forecast
from app.enums import IncidentKind
from app.models import Duration, Node
from app.monitoring import causes, incidents


def check_layout(page, name):
    for width in (1366, 390):
        page.set_viewport_size({"width": width, "height": 800})
        page.screenshot(path=ROOT / ".data" / "screenshots" / f"{name}-{width}.png", full_page=True)
        assert_accessible(page)


def test_a_key_is_created_once_and_shows_its_labels_on_a_phone(page, client):
    page.goto("/keys")
    page.get_by_label("Name", exact=True).fill("billing")
    page.get_by_label("Labels").fill("team:billing")
    page.get_by_role("button", name="Create key").click()
    expect(page.locator("#made")).to_be_visible()
    page.reload()
    expect(page.get_by_text("Key billing was already created")).to_be_visible()
    assert len(client.get("/api/v1/keys").json["items"]) == 1
    check_layout(page, "keys")
    expect(page.locator("td").get_by_text("team:billing")).to_be_visible()


def test_a_limit_is_created_changed_and_deleted(page, client, register):
    page.goto("/limits")
    page.get_by_label("Name").fill("crm")
    page.get_by_label("Starts per second").fill(".5")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("link", name="Change").click()
    page.get_by_label("Concurrent runs").fill("01")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("td.num")).to_have_text(["1", "0.5", "0", "0"])
    register(name="sync-contacts", limit="crm")
    page.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("sync-contacts")
    check_layout(page, "limit-deletion")
    page.get_by_role("button", name="Delete limit crm").click()
    expect(page.get_by_text("Limit crm deleted.")).to_be_visible()
    assert client.get("/api/v1/limits").json["items"] == []


def test_an_open_forecast_notices_that_the_worker_is_gone(page, register):
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    task = register(name="night", schedule={"type": "cron", "expression": "*/2 2 * * *"})
    known = {"target": task["target"], "seconds": 1, "runs": 8, "newest": clock.now(), "computed_at": clock.now()}
    with db.transaction() as session:
        session.execute(insert(Duration).values(task_id=task["id"], **known))
    forecast.store()
    page.clock.install()
    page.goto("/forecast?day=tomorrow")
    expect(page.get_by_text("All runs would start on time")).to_be_visible()
    with db.transaction() as session:
        session.execute(delete(Node))
    page.clock.fast_forward(10_000)
    expect(page.get_by_text("No worker consumes queue default")).to_be_visible()
    expect(page.get_by_text("on time")).to_have_count(0)
    check_layout(page, "forecast-without-worker")


def test_the_search_of_the_header_leads_to_a_section_of_the_manual(page):
    page.keyboard.press("/")
    page.keyboard.type("run stuck in running\n")
    expect(page.get_by_role("heading", name="In the docs")).to_be_visible()
    check_layout(page, "header-search")
    page.get_by_role("link", name="All results").click()
    check_layout(page, "manual-search")
    page.get_by_role("link", name="A run is stuck in running").click()
    expect(page.get_by_role("heading", name="A run is stuck in running")).to_be_in_viewport()


def test_the_overview_shows_a_long_cause_whole(page, task):
    cause = causes.no_worker("reports-of-the-billing-team-that-are-sent-to-all-customers-at-night")
    with db.transaction() as session:
        incidents.report(session, IncidentKind.LATE, [incidents.Problem(task_id=UUID(task["id"]), cause=cause)])
    page.goto("/")
    why = page.locator(".problems .why")
    expect(why).to_contain_text("customers-at-night")
    assert why.evaluate("text => text.scrollWidth <= text.clientWidth && text.scrollHeight <= text.clientHeight")
    check_layout(page, "long-cause")
