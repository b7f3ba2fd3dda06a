"""Tabs of Chromium for tests of pages."""

from contextlib import contextmanager

import pytest
from axe_playwright_python.sync_playwright import Axe

from support.browsing import KEY

NO_TIME_LIMITS = """
AbortSignal.timeout = () => new AbortController().signal;
document.addEventListener("DOMContentLoaded", () => {
  document.querySelectorAll(".said").forEach((message) => message.classList.add("lasting"));
});
"""
"""A page aborts a preview or a search after 10 s, and removes a message after 6 s. A slow machine needs longer."""


def new_context(chromium, **options):
    """Create a browser context for a machine of any speed."""
    context = chromium.new_context(**options)
    context.set_default_timeout(60_000)
    context.add_init_script(NO_TIME_LIMITS)
    return context


@contextmanager
def signed_in_tab(chromium, url, **options):
    """Yield a tab that shows the overview to the administrator. `options` are those of a browser context."""
    with new_context(chromium, base_url=url, **options) as context:
        page = context.new_page()
        page.goto("/sign-in")
        page.get_by_label("Your API key").fill(KEY)
        page.get_by_role("button", name="Sign in").click()
        # another navigation could abort the sign-in
        page.get_by_role("heading", name="Overview").wait_for(state="attached")
        yield page


@pytest.fixture(name="page")
def page_fixture(chromium, url):
    with signed_in_tab(chromium, url) as page:
        yield page


def assert_accessible(page):
    page.wait_for_load_state()
    results = Axe().run(page)
    assert results.violations_count == 0, results.generate_report()
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
