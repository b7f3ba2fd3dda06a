"""The pages in Chromium with a believable day of data: accessibility, widths, and live updates."""

import re
from contextlib import ExitStack, contextmanager
from uuid import UUID

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect
from sqlalchemy import select
from support import sample_day
from support.browsing import KEY, add_beat, add_node, record
from support.stores import ROOT, poll
from support.tabs import signed_in_tab

from app import db
from app.enums import IncidentKind
from app.models import Run
from app.monitoring import incidents

SCREENSHOTS = ROOT / ".data" / "screenshots"
WIDTHS = (1440, 1024, 390)
PAGES = (
    "/",
    "/incidents",
    "/tasks",
    "/runs",
    "/forecast",
    "/cluster",
    "/limits",
    "/tasks/new",
    "/keys",
    "/audit",
    "/notifications",
)
SMALLEST = 24
"""Minimum width and height of a target in pixels, as WCAG 2.5.8 asks."""

SMALL_TARGETS = """(smallest) => [...document.querySelectorAll("a, button, summary")]
  .filter((each) => each.checkVisibility() && !each.closest("svg, .skip, p, td, dd"))
  .filter((each) => Math.min(each.getBoundingClientRect().width, each.getBoundingClientRect().height) < smallest)
  .map((each) => each.outerHTML)"""

PLACES = """() => [...document.querySelectorAll("td.task, td.calls, td.schedule")].map((cell) => {
  const {x, y} = cell.getBoundingClientRect();
  return [cell.parentElement.dataset.key, Math.round(x), Math.round(y)];
})"""


@pytest.fixture
def visit(chromium, url):
    """Return a function that opens a signed-in window."""
    with ExitStack() as tabs:

        def call(width=1440, scheme="light"):
            options = {"viewport": {"width": width, "height": 900}, "color_scheme": scheme}
            return tabs.enter_context(signed_in_tab(chromium, url, timezone_id="Europe/Berlin", **options))

        yield call


@contextmanager
def screenshot_on_failure(page, name):
    try:
        yield
    except AssertionError as exc:
        path = SCREENSHOTS / f"{name}.png"
        page.screenshot(path=path, full_page=True)
        exc.add_note(f"Screenshot: {path}")
        raise


@pytest.mark.timeout(900)  # checks up to 39 pages
@pytest.mark.parametrize(("scheme", "widths"), [("light", WIDTHS), ("dark", WIDTHS[:1])], ids=["light", "dark"])
def test_pages_are_accessible_and_fit_every_width(visit, scheme, widths):
    sample_day.fill()
    sample_day.add_outages()
    with db.transaction() as session:
        failed = select(Run).where(Run.state == "failed").order_by(Run.scheduled_for.desc())
        run = session.scalars(failed).first()
        addresses = [*PAGES, f"/runs/{run.id}", f"/tasks/{run.task_id}"]
    axe = Axe()
    for width in widths:
        page = visit(width, scheme)
        for address in addresses:
            page.goto(address)
            name = re.sub(r"s/[\w-]{36}", "", address).strip("/").replace("/", "-") or "overview"
            with screenshot_on_failure(page, f"{name}-{width}-{scheme}"):
                result = axe.run(page)
                assert result.violations_count == 0, result.generate_report()
                assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{address} is too wide"
                assert page.evaluate(SMALL_TARGETS, SMALLEST) == [], address
        page.close()  # it would go on refreshing itself


def test_a_live_update_keeps_the_focus_and_the_check_marks(visit, register):
    register(name="first")
    page = visit()
    page.goto("/tasks")
    page.get_by_label("Select first").check()
    page.get_by_role("link", name="first").focus()
    register(name="second")
    expect(page.get_by_role("link", name="second")).to_be_visible()
    expect(page.get_by_role("link", name="first")).to_be_focused()
    expect(page.get_by_label("Select first")).to_be_checked()


def refresh(page):
    """Refresh the page as its timer does, and return once the browser has drawn the result."""
    page.evaluate(
        """async () => {
          await refresh("live", location.href, {holdsRows: true});
          await new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)));
        }"""
    )


@pytest.mark.parametrize("width", [1280, 1024, 360])
def test_the_rows_of_tasks_stay_in_place_until_the_reader_updates_the_list(visit, client, register, width):
    add_beat()
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    tasks = {name: UUID(register(name=name)["id"]) for name in ("b-deleted", "c-runs", "d-paused", "e-late", "f-fails")}
    page = visit(width)
    page.goto("/tasks")
    names, update = page.locator("td.task a"), page.locator("#fresh")
    places = page.evaluate(PLACES)
    refresh(page)
    expect(update).to_be_hidden()

    with db.transaction() as session:
        now = db.now(session)
        record(session, now, tasks["c-runs"], 20)
        for kind, name in ((IncidentKind.LATE, "e-late"), (IncidentKind.FAILED, "f-fails")):
            incidents.report(session, kind, [incidents.Problem(task_id=tasks[name], slot=now)])
    refresh(page)
    assert page.evaluate(PLACES) == places
    expect(page.locator("td.status")).to_have_text(["New", "Healthy", "New", "Late", "Failing"])
    expect(update).to_have_text("Update the list")

    client.delete(f"/api/v1/tasks/{tasks['b-deleted']}")
    client.post(f"/api/v1/tasks/{tasks['d-paused']}/pause", json={"note": "The bank is closed until further notice."})
    register(name="a-new")
    refresh(page)
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    page.screenshot(path=SCREENSHOTS / f"tasks-held-{width}.png")
    assert page.evaluate(PLACES) == places
    expect(page.locator("tr.gone")).to_contain_text("b-deleted")
    expect(page.locator("tr.gone td.next")).to_have_text("\N{EN DASH}")

    page.get_by_role("button", name="1 new task").click()
    expect(names).to_have_text(["f-fails", "e-late", "a-new", "c-runs", "d-paused"])
    expect(update).to_be_hidden()


def test_a_refresh_does_not_hold_back_the_result_of_a_slow_search(visit, register):
    register(name="first")
    register(name="second")
    page = visit()
    page.goto("/tasks")
    routes = []
    page.route(re.compile("search=second"), lambda route: route.continue_() if routes else routes.append(route))
    with page.expect_request(re.compile("search=second")):
        page.get_by_label("Search", exact=True).fill("second")
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # refreshes, as the timer does
    poll(lambda: page.evaluate("true") and routes)  # Playwright calls handlers only during its own calls
    routes[0].continue_()
    expect(page.locator("td.task a")).to_have_text(["second"])


def test_every_action_of_a_task_works_with_the_keyboard(visit, task):
    page = visit()
    page.goto(f"/tasks/{task['id']}")
    page.get_by_role("button", name="Pause", exact=True).press("Enter")
    expect(page.get_by_label("Reason")).to_be_focused()
    page.keyboard.type("The bank is closed.")
    page.keyboard.press("Enter")
    expect(page.locator("q", has_text="The bank is closed.")).to_be_visible()
    page.wait_for_load_state()  # the button appears before its menu
    page.get_by_role("button", name="More actions").press("Enter")
    page.get_by_role("button", name="Delete").press("Enter")
    page.get_by_role("button", name="Back").press("Enter")
    expect(page.locator("#ask")).to_be_hidden()
    page.get_by_role("button", name="More actions").press("Enter")
    page.get_by_role("button", name="Delete").press("Enter")
    page.get_by_role("button", name="Delete this task").press("Enter")
    expect(page.get_by_text("Task deleted.")).to_be_visible()


def test_a_page_that_is_still_loading_asks_before_it_deletes(visit, task):
    def stall_before_the_end(route):
        response = route.fetch()
        route.fulfill(response=response, body=response.text().replace("</main>", '<script src="/late.js"></script>'))

    page = visit()
    page.route("**/late.js", lambda _route: None)
    page.route(f"**/tasks/{task['id']}", stall_before_the_end, times=1)
    page.goto(f"/tasks/{task['id']}", wait_until="commit")
    page.locator("script[src='/late.js']").wait_for(state="attached")
    page.get_by_role("button", name="More actions").press("Enter")
    page.get_by_role("button", name="Delete").press("Enter")
    expect(page.locator("#ask")).to_be_visible()
    assert page.evaluate("document.readyState") == "loading"
    page.get_by_role("button", name="Delete this task").press("Enter")
    expect(page.get_by_text("Task deleted.")).to_be_visible()


@contextmanager
def still_loading(page, path, before):
    """Open a page, and hold back its rest from the first `before` until the block ends."""

    def stall(route):
        response = route.fetch()
        body = response.text().replace(before, f'<script src="/late.js"></script>{before}', 1)
        route.fulfill(response=response, body=body)

    held = []
    page.route("**/late.js", lambda route: held.append(route))  # noqa: PLW0108 - Playwright needs a function
    page.route(f"**{path}", stall, times=1)
    page.goto(path, wait_until="commit")
    page.locator("script[src='/late.js']").wait_for(state="attached")
    yield
    poll(lambda: page.evaluate("document.readyState") == "loading" and held)
    held[0].abort()
    page.wait_for_load_state()


@pytest.mark.parametrize("before", ["<tbody", "</tbody"])
def test_select_all_ticks_every_row_of_a_page_that_is_still_loading(visit, register, before):
    register()
    register()
    page = visit()
    with still_loading(page, "/tasks", before):
        page.get_by_label("Select all on this page").press("Space")
    expect(page.locator("[name=task]:checked")).to_have_count(2)


def test_copy_works_on_a_page_that_is_still_loading(visit, run):
    page = visit()
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    with still_loading(page, f"/runs/{run['id']}", "</main>"):
        button = page.locator("[data-copy]:visible").first
        button.press("Enter")
        text = page.locator(f"#{button.get_attribute('data-copy')}").inner_text()
        poll(lambda: page.evaluate("navigator.clipboard.readText()") == text)
    expect(page.get_by_text("Copied.")).to_be_visible()


def test_a_browser_without_storage_asks_before_it_deletes(visit, task):
    page = visit()
    errors = []
    page.on("pageerror", lambda error: errors.append(error.message))
    page.add_init_script("Object.defineProperty(window, 'sessionStorage', {get() { throw new Error('denied'); }})")
    page.goto(f"/tasks/{task['id']}")
    page.get_by_role("button", name="More actions").press("Enter")
    page.get_by_role("button", name="Delete").press("Enter")
    assert errors == []
    page.get_by_role("button", name="Delete this task").press("Enter")
    expect(page.get_by_text("Task deleted.")).to_be_visible()


def test_a_refresh_under_way_does_not_change_the_action_that_is_being_confirmed(visit, client, register):
    task = register(name="first")
    path = f"/api/v1/tasks/{task['id']}"
    client.patch(path, json={"name": "second"})
    page = visit()
    page.goto(f"/tasks/{task['id']}")
    page.get_by_role("button", name="Restore").click()
    client.patch(path, json={"name": "third"})
    refresh(page)
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    expect(page.get_by_text("is as it was before that change.")).to_be_visible()
    assert client.get(path).json["name"] == "first"


def test_a_page_says_that_its_session_has_expired(visit, task):
    page = visit()
    page.goto("/tasks/new")
    page.locator(".kind:has([value=cron])").click()
    page.context.clear_cookies()
    page.get_by_label("Expression").fill("*/5 * * * *")
    expect(page.get_by_text("Session expired.")).to_be_visible()
    expect(page.get_by_label("Expression")).to_have_value("*/5 * * * *")


def test_a_form_is_filled_in_again_after_the_sign_in(visit, task):
    page = visit()
    page.goto("/tasks/new")
    page.get_by_text("Call a function").click()
    page.get_by_label("Target", exact=True).select_option("debug.echo")
    page.locator(".kind:has([value=cron])").click()
    page.get_by_label("Expression").fill("*/7 * * * *")
    page.context.clear_cookies()
    page.get_by_role("button", name="Create task").click()
    expect(page.get_by_text("nothing was saved")).to_be_visible()
    page.get_by_label("Your API key").fill(KEY)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text("nothing was saved")).to_be_visible()
    expect(page.get_by_label("Target", exact=True)).to_have_value("debug.echo")
    expect(page.get_by_label("Expression")).to_have_value("*/7 * * * *")
    page.get_by_role("button", name="Create task").click()
    expect(page).to_have_url(re.compile(r"/tasks/[\w-]{36}$"))
    expect(page.get_by_text("*/7 * * * *").or_(page.get_by_text("7 minutes")).first).to_be_visible()


def test_the_next_user_of_a_tab_does_not_get_the_draft(visit, make_key):
    page = visit()
    page.goto("/tasks/new")
    page.get_by_label("Method").select_option("POST")
    page.locator("#headers").fill("Authorization: a-typed-token")
    page.context.clear_cookies()
    page.get_by_role("button", name="Create task").click()
    page.get_by_label("Your API key").fill(make_key("editor")["key"])
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url(re.compile(r":\d+/tasks/new$"))
    expect(page.locator("#headers")).to_have_value("")
    assert "a-typed-token" not in page.evaluate("JSON.stringify(sessionStorage)")
    page.go_back()
    page.go_back()
    expect(page.locator("#headers")).to_have_value("")


def test_the_navigation_is_a_menu_on_a_phone(visit):
    page = visit(390)
    expect(page.get_by_role("link", name="Runs", exact=True)).to_be_hidden()
    page.get_by_role("button", name="Menu").click()
    page.get_by_role("link", name="Runs", exact=True).click()
    expect(page.get_by_role("heading", name="Runs")).to_be_visible()
