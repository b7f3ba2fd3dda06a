"""The pages in Chromium with a running stack, in the size of a desktop and of a phone.

Screenshots are stored in `.data/screenshots`.
"""

import re
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect
from support.stack import KEY, at
from support.stores import ROOT, poll
from support.tabs import new_context

SHOTS = ROOT / ".data" / "screenshots"
SIZES = {"desk": {"width": 1280, "height": 900}, "telephone": {"width": 360, "height": 740}}
ZONE = ZoneInfo("Europe/Paris")

STILL = 0.02
"""The largest layout shift that nobody notices. Browsers call a value below 0.1 good."""


@pytest.fixture(scope="module")
def stack(chromium, make_stack):
    stack = make_stack("redis")
    stack.start_all(beats=1)
    with new_context(chromium, timezone_id=ZONE.key) as context:
        Visit(context, f"http://127.0.0.1:{stack.port}").sign_in(KEY)
        stack.session = context.storage_state()  # saves each test two pages
    yield stack
    stack.stop_all()


class Visit:
    """A page, and the errors that occurred in it."""

    def __init__(self, context, base):
        self.base = base
        self.page = context.new_page()
        self.errors = []
        self.foreign = []
        self.page.on("console", self._hear)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("request", self._see)

    def sign_in(self, key):
        self.page.goto(f"{self.base}/sign-in?back=/tasks")
        self.page.get_by_label("Your API key").fill(key)
        self.page.get_by_role("button", name="Sign in").click()
        expect(self.page.get_by_role("heading", name="Tasks", exact=True)).to_be_visible()

    def _hear(self, message):
        if message.type == "error" and "status of 4" not in message.text:
            self.errors.append(message.text)

    def _see(self, request):
        if not request.url.startswith((self.base, "data:")):
            self.foreign.append(request.url)

    def open(self, address):
        self.page.goto(self.base + address)
        return self.page

    def shoot(self, name):
        """Save a screenshot, and check that nothing is wider than the page."""
        SHOTS.mkdir(parents=True, exist_ok=True)
        self.page.screenshot(path=SHOTS / f"{name}.png", full_page=True)
        overflow = self.page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
        assert overflow <= 0, f"{name} sticks out by {overflow} px"


@pytest.fixture(params=SIZES)
def visit(request, chromium, stack):
    """A signed-in page of each size. At the end, it must have loaded nothing from other hosts and caused no error."""
    with visiting(chromium, stack, viewport=SIZES[request.param]) as visit:
        yield visit


@contextmanager
def visiting(chromium, stack, **options):
    options.setdefault("storage_state", stack.session)
    context = new_context(chromium, timezone_id=ZONE.key, locale="en-GB", **options)
    visit = Visit(context, f"http://127.0.0.1:{stack.port}")
    yield visit
    context.close()
    assert visit.errors == []
    assert visit.foreign == []


@pytest.fixture
def size(visit):
    return "telephone" if visit.page.viewport_size["width"] < 640 else "desk"


def fill(page, **fields):
    for name, value in fields.items():
        if name == "target":
            page.get_by_text("Call a function").click()
            page.locator("[name=target]").select_option(value)
            continue
        if name == "expression":
            page.locator(".kind:has([value=cron])").click()
        page.locator(f"[name={name}]").fill(value)


def register(page, kind, name, **fields):
    """Fill in the form and send it. Return the address of the task."""
    fill(page, target="debug.echo")
    page.locator(f".kind:has([value={kind}])").click()
    fill(page, name=name, **fields)
    page.get_by_role("button", name="Create task").click()
    expect(page.get_by_text(f"{name} created.")).to_be_visible()
    return re.search(r"/tasks/[\w-]+$", page.url)[0]


@pytest.mark.parametrize(
    ("kind", "fields", "words"),
    [
        ("cron", {"expression": "0 9 * * MON-FRI"}, "Every weekday at 09:00"),
        ("interval", {"every": "90"}, "Every 90 minutes"),
        ("once", {"at": "2090-12-24T18:00:00"}, "Once"),
        (
            "rrule",
            {"rule": "FREQ=MONTHLY;BYDAY=-1FR", "starts": "2026-01-01T09:00:00"},
            "Every month on the last Friday",
        ),
    ],
)
def test_each_kind_of_schedule_can_be_created_with_a_preview_while_typing(visit, size, kind, fields, words):
    page = visit.open("/tasks/new")
    expect(page.locator("[name=timezone]")).to_have_value("Europe/Paris")
    page.locator(f".kind:has([value={kind}])").click()
    fill(page, **fields)
    expect(page.locator("#preview .words")).to_contain_text(words)
    visit.shoot(f"new-{kind}-{size}")
    register(page, kind, f"{kind}-on-{size}")
    expect(page.locator(".words").first).to_contain_text(words)


def test_the_state_of_a_run_is_updated_until_it_has_succeeded(visit, size, stack):
    page = visit.open("/tasks/new")
    address = register(page, "once", f"soon-on-{size}", at="2090-12-24T18:00:00")
    page.evaluate("window.mine = 'still the same page'")
    expect(page.locator("h1 .badge")).to_contain_text("New")
    stack.api.patch(address, json={"schedule": {"type": "once", "at": at(0)}}).raise_for_status()
    expect(page.locator("td .badge", has_text="Succeeded")).to_be_visible()
    expect(page.locator("h1 .badge")).to_contain_text("Finished")
    assert page.evaluate("window.mine") == "still the same page"
    visit.shoot(f"task-{size}")
    page.locator("td .badge", has_text="Succeeded").click()
    expect(page.locator(".timeline")).to_contain_text("Attempt 1")
    visit.shoot(f"run-{size}")


def test_the_cause_of_a_failure_is_shown_and_the_run_can_be_retried_after_a_correction(visit, size, stack):
    task = stack.create(name=f"broken-on-{size}", target="debug.fail", kwargs={"times": 1}, schedule={"type": "now"})
    stack.ended(task)
    page = visit.open("/")
    problem = page.locator(".problems > li", has_text=f"broken-on-{size}")
    expect(problem).to_contain_text("RuntimeError")
    problem.get_by_role("link", name="View last run").click()
    expect(page.locator(".message")).to_contain_text("RuntimeError")
    expect(page.locator(".log")).to_contain_text("RuntimeError")
    visit.shoot(f"failed-{size}")
    page.get_by_role("button", name="Retry").click()
    expect(page.locator("h1")).to_contain_text("Succeeded")
    expect(page.locator(".timeline")).to_contain_text("Attempt 2")


def test_a_task_can_be_edited_with_a_preview_paused_with_a_note_and_resumed(visit, size, stack):
    task = stack.create(name=f"edited-on-{size}", schedule={"type": "cron", "expression": "0 9 * * *"})
    page = visit.open(f"/tasks/{task['id']}/edit")
    fill(page, expression="0 10 * * *")
    expect(page.locator("#preview .added")).to_be_visible()
    expect(page.locator("#preview .removed")).to_be_visible()
    visit.shoot(f"edit-{size}")
    page.get_by_role("button", name="Save").click()
    expect(page.locator(".words").first).to_contain_text("Every day at 10:00")
    page.get_by_role("button", name="Pause", exact=True).click()
    page.get_by_label("Reason (shown to everyone)").fill("The bank is closed.")
    page.get_by_role("button", name="Pause task").click()
    expect(page.locator("#live")).to_contain_text("The bank is closed.")
    page.get_by_role("button", name="Resume", exact=True).click()
    page.get_by_role("button", name="Resume task").click()
    expect(page.locator("h1 .badge")).to_contain_text("New")


def test_errors_appear_at_their_fields(visit, size):
    page = visit.open("/tasks/new")
    fill(page, target="debug.echo", expression="61 * * * *")
    page.get_by_role("button", name="Create task").click()
    expect(page.locator("#expression-problem")).to_be_visible()
    expect(page.locator("[name=expression]")).to_have_attribute("aria-invalid", "true")
    visit.shoot(f"wrong-{size}")


def test_fields_for_the_arguments_appear_when_a_target_is_chosen(visit):
    page = visit.open("/tasks/new")
    fill(page, target="debug.sleep")
    page.locator("#arguments").get_by_label("seconds").fill("0.1")
    page.locator(".kind:has([value=now])").click()
    page.get_by_role("button", name="Create task").click()
    expect(page.locator("#arguments")).to_contain_text("debug.sleep(seconds=0.1)")


def test_a_search_finds_fifty_tasks_while_typing_and_they_can_be_paused_together(visit, size, stack):
    name = f"many-{size}"
    tasks = [{"name": f"{name}-{n}", "target": "debug.echo", "schedule": {"type": "interval", "every": 86400}}
             for n in range(50)]  # fmt: skip
    assert stack.api.post("/tasks/bulk", json={"items": tasks}).status_code == 201
    page = visit.open("/tasks")
    if size == "telephone":
        page.get_by_role("button", name="Filter").click()
    page.get_by_label("Search", exact=True).fill(name)
    page.keyboard.press("Enter")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(rows.first).to_contain_text(name)
    expect(page).to_have_url(re.compile(f"search={name}"))
    expect(page.locator("#live")).to_have_attribute("aria-busy", "false")
    page.get_by_label("Select all on this page").check()
    visit.shoot(f"selection-{size}")
    page.get_by_role("button", name="Pause", exact=True).click()
    page.get_by_role("button", name="Pause 50 tasks").click()
    expect(page.get_by_text("50 tasks paused.")).to_be_visible()
    expect(page.locator("tbody .badge").filter(has_text="Paused")).to_have_count(50)
    # long lists would slow down the later tests
    stack.api.post("/tasks/bulk/delete", json={"state": "paused"}).raise_for_status()


def test_a_backfill_shows_the_number_of_runs_before_it_starts_them(visit, size, stack):
    since = datetime.now(UTC) - timedelta(hours=3, minutes=1)
    task = stack.create(
        name=f"backfilled-on-{size}", schedule={"type": "interval", "every": 3600, "anchor": since.isoformat()}
    )
    page = visit.open(f"/tasks/{task['id']}")
    page.get_by_role("button", name="More actions").click()
    page.get_by_role("button", name="Backfill missed times").click()
    form = page.locator("#backfill")
    form.locator("[name=since]").fill(f"{(since - timedelta(minutes=1)).astimezone(ZONE):%Y-%m-%dT%H:%M:%S}")
    form.locator("[name=until]").fill(f"{datetime.now(ZONE):%Y-%m-%dT%H:%M:%S}")
    form.get_by_role("button", name="Preview").click()
    expect(page.get_by_text("4 scheduled times")).to_be_visible()
    page.get_by_role("button", name="Start 4 runs").click()
    expect(page.locator("td .badge", has_text="Succeeded")).to_have_count(4)
    assert {run["trigger"] for run in stack.runs(task)} == {"backfill"}


def test_a_viewer_sees_no_buttons_for_changes_and_cannot_send_them(chromium, stack):
    task = stack.create(name="for-all-to-see", schedule={"type": "interval", "every": 86400})
    with visiting(chromium, stack, viewport=SIZES["desk"]) as visit:
        form = visit.open(f"/tasks/{task['id']}").locator("#other")
        sent = form.evaluate(
            "form => ({action: form.action, body: new URLSearchParams(new FormData(form)).toString()})"
        )
    # not in the shared session, because signing in ends the earlier one
    with visiting(chromium, stack, viewport=SIZES["desk"], storage_state=None) as visit:
        visit.sign_in(stack.api.post("/keys", json={"name": "to look", "role": "viewer"}).json()["key"])
        for address in ("/", "/tasks", f"/tasks/{task['id']}", "/runs", "/forecast", "/cluster"):
            page = visit.open(address)
            button_names = {name.strip() for name in page.get_by_role("button").all_inner_texts()}
            assert button_names <= {"", "Menu", "Sign out", "Copy"}, address
            assert page.get_by_role("link", name=re.compile("New task|Edit|Duplicate")).count() == 0
        token = page.locator("[name=csrf_token]").first.get_attribute("value")
        sent["body"] = re.sub("csrf_token=[^&]*", f"csrf_token={token}", sent["body"])
        answer = page.evaluate(
            """({action, body}) => fetch(action, {method: "POST", body,
                 headers: {"Content-Type": "application/x-www-form-urlencoded"}}).then((answer) => answer.text())""",
            sent,
        )
        assert "You have the role viewer." in answer  # on the page to which the refusal redirects
        assert stack.runs(task) == []


def test_a_key_can_be_created_used_and_revoked_without_reading_the_documentation(chromium, stack, visit, size):
    page = visit.open("/")
    page.get_by_role("button", name="Settings").click()
    page.get_by_role("link", name="API keys").click()
    name = f"the dashboards of {size}"
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("button", name="Create key").click()
    key = page.locator("#made").inner_text()
    visit.shoot(f"keys-{size}")
    with visiting(chromium, stack, viewport=SIZES["desk"], storage_state=None) as other:
        other.sign_in(key)
        assert "API keys" not in other.open("/").content()
        page.locator("tr", has_text=name).get_by_role("button", name="Revoke").click()
        page.get_by_role("button", name=f"Revoke key {name}").click()
        expect(page.get_by_text(f"Key {name} revoked.")).to_be_visible()
        assert key not in page.content()
        # Not a navigation, because the open page reloads itself when its session ends, which would abort it.
        poll(lambda: "Your API key" in other.page.request.get(f"{other.base}/tasks").text(), within=20)
        expect(other.page.get_by_label("Your API key")).to_be_visible()
    page.get_by_role("button", name="Settings").click()
    page.get_by_role("link", name="Audit log").click()
    expect(page.locator("tr", has_text=name).first).to_contain_text("revoke")
    visit.shoot(f"audit-{size}")


RECORD_SHIFTS = """() => {
  const describe = ({node, previousRect: from, currentRect: to}) =>
    `${node?.nodeName}.${node?.className} from ${from.x},${from.y} to ${to.x},${to.y}`;
  window.shifts = [];
  new PerformanceObserver((list) => {
    for (const each of list.getEntries()) window.shifts.push([each.value, each.sources.map(describe)]);
  }).observe({type: "layout-shift"});
}"""
"""Records each layout shift with the elements that moved, so that a failure names them."""


def test_refreshing_a_page_causes_no_visible_shift(chromium, stack, task_of):
    for number in range(4):
        task_of(name=f"busy-{number}", schedule={"type": "interval", "every": 1 + number})
    for name, size in SIZES.items():
        fails = task_of(name=f"busy-fails-{name}", target="debug.fail", schedule={"type": "interval", "every": 86400})
        with visiting(chromium, stack, viewport=size) as visit:
            for address in ("/tasks", "/cluster"):
                page = visit.open(address)
                page.evaluate(RECORD_SHIFTS)
                if address == "/tasks":  # the server now lists this task before the others
                    assert stack.api.post(f"/tasks/{fails['id']}/run").status_code == 202
                    expect(page.locator("tr", has_text=fails["name"])).to_contain_text("Failing")
                else:
                    with page.expect_response(lambda answer: answer.request.headers.get("x-part") == "live"):
                        pass
                page.wait_for_timeout(1_500)
                shifts = page.evaluate("window.shifts")
                assert sum(value for value, _ in shifts) < STILL, f"{address} on the {name}: {shifts}"


def test_times_are_short_before_a_page_has_loaded_completely(chromium, stack, task_of):
    """Otherwise the browser draws the long times of the server first, and then the columns jump."""
    task = task_of(name="loads-slowly", schedule={"type": "interval", "every": 86400})

    def add_script_at_the_end(route):
        answer = route.fetch()
        route.fulfill(response=answer, body=answer.text().replace("</body>", '<script src="/held.js"></script></body>'))

    with visiting(chromium, stack, viewport=SIZES["desk"]) as visit:
        page = visit.page
        page.route("**/tasks?*", add_script_at_the_end)
        page.route("**/held.js", lambda _route: None)  # never answered
        page.goto(f"{visit.base}/tasks?search={task['name']}", wait_until="commit")

        expect(page.locator("td.next time")).to_have_text(re.compile(r"^in \d+ \w+$"))
        assert page.evaluate("document.readyState") == "loading"


def test_the_preview_of_the_effect_causes_no_visible_shift(chromium, stack):
    for size in SIZES.values():
        with visiting(chromium, stack, viewport=size) as visit:
            page = visit.open("/tasks/new")
            fill(page, target="debug.echo", timezone="UTC", expression="0 9 * * *")
            expect(page.locator("#load")).to_contain_text("In the next day: 1 run")
            page.evaluate(
                """() => { window.shifts = []; new PerformanceObserver((list) => window.shifts.push(
                     ...list.getEntries().filter((each) => !each.hadRecentInput).map((each) => each.value)))
                     .observe({type: "layout-shift"}); }"""
            )
            with page.expect_response(lambda answer: answer.request.headers.get("x-part") == "load"):
                page.locator("[name=expression]").fill("*/30 * * * *")
            expect(page.locator("#load")).to_contain_text("48 runs")
            page.wait_for_timeout(500)
            assert sum(page.evaluate("window.shifts")) < STILL


def test_without_javascript_tasks_can_be_created_found_and_paused(chromium, stack):
    with visiting(chromium, stack, viewport=SIZES["desk"], java_script_enabled=False, storage_state=None) as visit:
        visit.sign_in(KEY)
        page = visit.open("/tasks/new")
        register(page, "cron", "without-a-script", expression="0 9 * * *")
        page.goto(f"{visit.base}/tasks")
        page.get_by_label("Search", exact=True).fill("without-a-script")
        page.get_by_role("button", name="Search").click()
        expect(page.locator("tbody tr")).to_have_count(1)
        page.get_by_role("button", name="Actions for without-a-script").click()
        page.locator("tbody").get_by_role("button", name="Pause").click()
        expect(page.locator("tbody .badge")).to_contain_text("Paused")


def test_a_hidden_tab_sends_no_requests_and_a_visible_one_few(chromium, stack):
    with visiting(chromium, stack, viewport=SIZES["desk"]) as visit:
        opened = time.monotonic()
        page = visit.open("/")
        requests = []
        page.on("request", lambda request: ".svg" in request.url or requests.append(request.url))
        with page.expect_request(f"{visit.base}/"):
            pass
        page.wait_for_timeout(3_000)
        assert set(requests) == {f"{visit.base}/"}
        assert len(requests) <= (time.monotonic() - opened) / 5, "at most one request in 5 s"
        page.evaluate("Object.defineProperty(document, 'hidden', {value: true})")
        expect(page.locator("#live")).to_have_attribute("aria-busy", "false")  # a refresh may have just begun
        requests.clear()
        page.wait_for_timeout(6_000)
        assert requests == []
