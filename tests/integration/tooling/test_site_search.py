"""The site of the manual builds without a broken link, and its search finds the right page first."""

import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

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


@pytest.fixture
def search(site, chromium):
    """A function that types into the site's search, and returns the pages of its hits in their order."""
    with new_context(chromium) as context:
        page = context.new_page()
        page.goto(site, wait_until="networkidle")
        page.get_by_role("button", name="Search").first.click()

        def search(words):
            page.get_by_role("combobox").fill(words)
            hits = page.locator("a[href*='?h=']")
            expect(hits.first).to_be_visible()
            return [urlsplit(address).path.strip("/") for address in hits.evaluate_all("all => all.map(a => a.href)")]

        yield search


@pytest.mark.parametrize(
    ("word", "path"),
    [
        ("read-only", "guides/operating/security"),
        ("deploy", "guides/operating/deploy"),
        ("secret", "guides/operating/security"),
        ("holiday", "guides/calendars"),
    ],
)
def test_the_search_of_the_manual_finds_the_right_page_first(search, word, path):
    assert search(word)[0] == path


@pytest.mark.parametrize(
    ("question", "path"),
    [
        ("Run a function every day?", "guides/targets"),
        ("Run a job once, later, from code?", "guides/python"),
        ("Retry with exponential backoff?", "guides/tasks"),
        ("Prevent overlapping runs?", "guides/tasks"),
        ("What happens to runs missed during downtime?", "guides/tasks"),
        ("What if a worker dies?", "explanation/crashes"),
        ("Run two schedulers for high availability?", "guides/operating/high-availability"),
        ("How many jobs run at once?", "guides/backlogs"),
        ("Give a job priority?", "guides/backlogs"),
        ("Cancel a running job?", "guides/pause-and-cancel"),
        ("Use it with my Django app?", "guides/django"),
        ("Upgrade without downtime?", "upgrading"),
        ("How do I cancel a running job?", "guides/pause-and-cancel"),
        ("How do I get an email when a job fails?", "guides/notifications"),
    ],
)
def test_a_common_question_finds_its_page_among_the_first_three_hits(search, question, path):
    assert path in search(question)[:3]
