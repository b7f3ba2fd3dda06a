"""The web UI in Chromium, the command line and notifications, under a path prefix of nginx."""

import json
import re

import httpx
import pytest
from click.testing import CliRunner
from playwright.sync_api import expect
from support import receivers
from support.openid_provider import IGNORE_DEPRECATIONS, Provider
from support.ports import free_port
from support.stack import KEY
from support.stores import ROOT, fetched, poll
from support.tabs import new_context

from drill import nginx
from punctual.cli.__main__ import main as command_line

pytestmark = [pytest.mark.slow, IGNORE_DEPRECATIONS]

GUIDE = (ROOT / "docs/guides/operating/small-server.md").read_text()
EXAMPLE = re.search(r"<!-- path prefix -->\n```nginx\n(.*?)```", GUIDE, re.DOTALL)[1]
PROXIES = {
    "passes": EXAMPLE,
    "strips": EXAMPLE.replace(":8000;", ":8000/;"),
    "sets no headers": "location /punctual/ { proxy_pass http://127.0.0.1:8000/; }",
}
PROVIDER_STYLES = "https://cdn.jsdelivr.net/"
"""The page of the provider links to a style sheet there, which the browser must not load."""

SHOTS = ROOT / ".data" / "screenshots"


@pytest.fixture(scope="module")
def stack(chromium, make_stack):
    fetched(nginx.root)
    stack = make_stack("redis")
    stack.proxy_port = free_port()
    stack.public_url = f"http://127.0.0.1:{stack.proxy_port}/punctual"
    with Provider(stack.public_url) as stack.provider:
        stack.start_all(beats=1, PUNCTUAL_TRUSTED_PROXIES="1", **stack.provider.settings)
        yield stack
        stack.stop_all()


@pytest.fixture(params=PROXIES)
def url(request, stack):
    with nginx.proxying(stack.proxy_port, PROXIES[request.param].replace(":8000", f":{stack.port}")):
        yield stack.public_url


@pytest.fixture
def page(chromium, stack, url):
    """A tab. At the end, no request may have left the prefix or failed, and no script either."""
    problems = []

    def check_request(request):
        if not request.url.startswith((f"{url}/", stack.provider.url, PROVIDER_STYLES, "data:")):
            problems.append(f"{request.url} left the prefix")

    def check_response(response):
        if response.status >= 400 and response.url.startswith(url):
            problems.append(f"{response.url} answered {response.status}")

    with new_context(chromium) as context:
        context.route(f"{PROVIDER_STYLES}**", lambda route: route.abort())
        page = context.new_page()
        page.on("request", check_request)
        page.on("response", check_response)
        page.on("pageerror", lambda error: problems.append(str(error)))
        yield page
    assert problems == []


def sign_in(page):
    page.get_by_label("Your API key").fill(KEY)
    page.get_by_label("Your API key").press("Enter")


def open_setting(page, name):
    page.get_by_role("button", name="Settings").click()
    page.locator("#settings").get_by_text(name, exact=True).click()


def test_a_person_signs_in_creates_and_runs_a_task_and_reads_the_docs(page, url, request):
    page.goto(f"{url}/tasks/new")
    sign_in(page)
    page.get_by_text("Call a function").click()
    page.locator("[name=target]").select_option("debug.echo")
    page.locator(".kind:has([value=cron])").click()
    page.locator("[name=expression]").fill("0 9 1 1 *")
    expect(page.locator("#preview .words")).to_contain_text("January")
    page.get_by_role("button", name="Create task").click()
    page.wait_for_url(re.compile(r"/tasks/[0-9a-f-]{36}$"))
    task_page = page.url
    page.get_by_role("button", name="Run now").click()
    expect(page.locator("h1 .badge")).to_contain_text("Succeeded")
    page.goto(task_page)
    SHOTS.mkdir(parents=True, exist_ok=True)
    page.screenshot(path=SHOTS / f"prefix-{request.node.callspec.id}.png")

    for name in ("Tasks", "Runs", "Incidents", "Forecast", "System", "Overview"):
        page.locator("#menu").get_by_role("link", name=name).click()
        expect(page).to_have_title(re.compile(name))
    open_setting(page, "Docs")
    page.locator("main a[href$='/install.md']").first.click()
    page.wait_for_url(f"{url}/manual/guides/install.md")
    open_setting(page, "API documentation")
    page.get_by_text("/healthz", exact=True).click()
    page.get_by_role("button", name="Try it out").click()
    with page.expect_response(f"{url}/healthz"):
        page.get_by_role("button", name="Execute", exact=True).click()

    page.goto(f"{url}/")
    open_setting(page, "Sign out")
    page.wait_for_url(f"{url}/sign-in")
    page.goto(f"{url}/runs")
    expect(page).to_have_title(re.compile("Sign in"))


@pytest.mark.parametrize("url", ["passes", "strips"], indirect=True)
def test_single_sign_on_returns_to_the_requested_page_and_sets_no_cookie_for_other_apps(page, url):
    page.goto(f"{url}/runs?state=failed")
    page.locator("a[href*='/sign-in/oidc']").click()
    page.get_by_placeholder("sub").wait_for()
    assert {cookie["path"] for cookie in page.context.cookies() if cookie["domain"] == "127.0.0.1"} == {"/punctual"}
    page.get_by_placeholder("sub").fill("developer")
    page.get_by_role("button", name="Authorize").click()
    page.wait_for_url(f"{url}/runs?state=failed")
    page.get_by_role("button", name="Switch theme").click()
    cookies = {(each["name"], each["path"]) for each in page.context.cookies() if each["domain"] == "127.0.0.1"}
    assert cookies == {(name, "/punctual") for name in ("punctual.punctual", "theme", "zone")}


@pytest.mark.parametrize("url", ["passes"], indirect=True)
def test_an_open_page_shows_a_maintenance_that_starts(page, url):
    page.goto(f"{url}/")
    sign_in(page)
    expect(page).to_have_title(re.compile("Overview"))
    with httpx.Client(base_url=f"{url}/api/v1", headers={"Authorization": f"Bearer {KEY}"}, timeout=60) as client:
        body = {"target": "debug.echo", "schedule": {"type": "cron", "expression": "0 9 1 1 *"}}
        client.post("/tasks", json=body).raise_for_status()
    other = page.context.new_page()
    other.goto(f"{url}/maintenance")
    other.get_by_label("Reason").fill("Database upgrade")
    other.get_by_role("button", name="Pause all tasks").click()
    expect(other.locator(".banner")).to_contain_text("Database upgrade")
    other.close()
    expect(page.locator(".banner")).to_contain_text("Database upgrade")


def test_a_browser_also_works_without_the_proxy(chromium, stack):
    with new_context(chromium, base_url=f"http://127.0.0.1:{stack.port}") as context:
        page = context.new_page()
        page.goto("/")
        sign_in(page)
        expect(page).to_have_title(re.compile("Overview"))
        page.goto("/runs")
        expect(page).to_have_title(re.compile("Runs"))


def test_the_command_line_works_and_a_notification_links_to_a_page(url):
    with receivers.sink() as sink, httpx.Client(timeout=60) as client:
        words = ["tasks", "create", "--target", "debug.fail", "--at", "1s", "--set", f"notify.webhook={sink.url}"]
        result = CliRunner().invoke(command_line, words, env={"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY})
        assert result.exit_code == 0, result.output
        [(_, _, body), *_] = poll(lambda: sink.posts, within=60)
        link = json.loads(body)["data"]["incidents"][0]["run_url"]
        assert link.startswith(f"{url}/runs/")
        assert client.get(link).headers["Location"].startswith("/punctual/sign-in?back=/punctual/runs/")
