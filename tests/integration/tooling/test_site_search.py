"""The site of the manual builds without a broken link, and its search finds the right page first."""

import re
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect
from support import loopback
from support.stores import ROOT
from support.tabs import new_context


@pytest.fixture(scope="module")
def site():
    """The address of the built site."""
    subprocess.run([ROOT / "script/docs", "build"], env=loopback.with_package_index(), check=True)
    handler = partial(SimpleHTTPRequestHandler, directory=ROOT / ".data/site")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("word", "path"),
    [
        ("read-only", "guides/operating/security"),
        ("deploy", "guides/operating/deploy"),
        ("secret", "guides/operating/security"),
        ("holiday", "guides/calendars"),
    ],
)
def test_the_search_of_the_manual_finds_the_right_page_first(site, chromium, word, path):
    with new_context(chromium) as context:
        page = context.new_page()
        page.goto(site, wait_until="networkidle")
        page.get_by_role("button", name="Search").first.click()
        page.get_by_role("combobox").fill(word)
        first_result = page.locator(f"a[href*='?h={word}']").first
        expect(first_result).to_have_attribute("href", re.compile(rf"/{path}/\?"))
