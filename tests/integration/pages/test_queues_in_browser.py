"""Choosing and filtering by queues in Chromium."""

import re

import pytest
from playwright.sync_api import expect
from support.browsing import add_node
from support.tabs import assert_accessible, signed_in_tab

from app import db
from app.models import Target

FITS = "document.documentElement.scrollWidth <= innerWidth"


@pytest.mark.parametrize("width", [1280, 390])
def test_a_command_gets_a_typed_queue_by_which_the_list_filters(chromium, url, register, width):
    add_node("worker", "celery@central", queues=["default"], processes=2)
    add_node("worker", "celery@web2", queues=["web2"], processes=2)
    register(name="central task")
    register(name="remote task", queue="web2" * 16)
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", signature="(argv, env=None, cwd=None)", **known))
    with signed_in_tab(chromium, url, viewport={"width": width, "height": 900}) as page:
        page.goto("/tasks/new?target=shell.run")
        expect(page.get_by_label("Queue name")).to_be_hidden()
        page.locator("#queue").select_option(label="Another queue…")
        page.locator("#command").fill("df -h")
        expect(page.locator("#call")).to_contain_text("df -h")
        expect(page.locator("#line-more")).to_contain_text("Priority 5")
        page.get_by_label("Queue name").fill("web3")
        assert page.evaluate(FITS)
        assert_accessible(page)
        page.get_by_role("button", name="Create task").click()
        expect(page).to_have_url(re.compile(r"/tasks/[\w-]{36}$"))

        page.goto("/tasks")
        expect(page.locator("td.queue")).to_have_count(3)
        assert page.evaluate(FITS)
        assert_accessible(page)
        if width == 390:
            page.locator(".filter-button").click()
        page.locator("select[name=queue]").select_option("web3")
        expect(page.locator("td.queue")).to_have_text(["web3"])
