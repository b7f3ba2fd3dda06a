"""Retrying many runs and undoing a pause in Chromium, with the keyboard alone."""

from uuid import UUID

from playwright.sync_api import expect
from support.browsing import record
from support.tabs import assert_accessible

from app import db


def test_selected_runs_and_then_all_failed_runs_are_retried(page, task):
    with db.transaction() as session:
        record(session, db.now(session), UUID(task["id"]), 5, "failed")
    page.goto("/runs?state=failed")
    boxes = page.get_by_label("Select this run")
    boxes.nth(0).press("Space")
    boxes.nth(1).press("Space")
    assert_accessible(page)
    page.get_by_role("group", name="Actions for selected runs").get_by_role("button", name="Retry").press("Enter")
    page.get_by_role("button", name="Retry 2 runs").press("Enter")
    expect(page.get_by_text("Retrying 2 runs.")).to_be_visible()
    page.get_by_role("button", name="Retry all").press("Enter")
    dialog = page.get_by_role("dialog")
    assert_accessible(page)
    dialog.get_by_label("Rate").select_option("50")
    dialog.get_by_role("button", name="Retry").press("Enter")
    expect(page.get_by_role("cell", name="Retrying")).to_have_count(5)


def test_a_pause_is_undone(page, task):
    page.goto("/tasks")
    page.get_by_role("button", name="Actions for " + task["name"]).press("Enter")
    page.get_by_role("button", name="Pause", exact=True).press("Enter")
    page.get_by_role("button", name="Undo").press("Enter")
    expect(page.get_by_text("resumed.")).to_be_visible()
