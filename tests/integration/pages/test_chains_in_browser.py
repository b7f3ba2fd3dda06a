"""Followers, timed pauses and skips in Chromium, found by their labels."""

import re
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect
from support.chains import TASKS, after, claimed, fail, fire_followers, runs_of, start, succeed
from support.obstacles import target
from support.tabs import signed_in_tab

from workers.node import announcements
from workers.targets import upstream

ZONE = ZoneInfo("Asia/Tokyo")
SCREENSHOTS = Path(__file__).parents[3] / ".data" / "screenshots"


@pytest.fixture
def page(chromium, url):
    with signed_in_tab(chromium, url, timezone_id=ZONE.key, bypass_csp=True) as page:
        page.goto("/tasks/new")
        expect(page.get_by_label("Time zone")).to_have_value(ZONE.key)
        yield page


@pytest.fixture
def extract(register):
    """A daily task whose next slot is hours away."""
    hour = (datetime.now(ZONE).hour + 6) % 24
    return register(name="extract", schedule={"type": "cron", "expression": f"0 {hour} * * *", "timezone": ZONE.key})


def check_layout(page, name):
    page.wait_for_load_state()
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    for width in (375, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        page.screenshot(path=SCREENSHOTS / f"{name}-{width}.png", full_page=True)
        result = Axe().run(page)
        assert result.violations_count == 0, result.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_load_runs_after_extract_has_succeeded(page, client, extract):
    page.goto("/tasks/new?target=debug.echo")
    page.get_by_label("After another task").check()
    page.get_by_label("Upstream task").fill("extrakt")
    expect(page.locator("#preview")).to_contain_text("There is no task 'extrakt'")
    page.get_by_label("Upstream task").fill("extract")
    page.get_by_label("Name", exact=True).fill("load")
    expect(page.locator("#preview")).to_contain_text("After extract has succeeded")
    check_layout(page, "follower-form")
    page.get_by_role("button", name="Create task").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("load")
    assert client.get(f"{TASKS}/by-name/load").json["schedule"] == after("extract")
    assert client.get(f"{TASKS}/by-name/load").json["catchup"]["policy"] == "all"
    check_layout(page, "follower")
    page.get_by_role("link", name="extract", exact=True).click()
    expect(page.get_by_role("link", name="load", exact=True)).to_be_visible()
    reference = start(client, extract)
    succeed(reference)
    fire_followers()
    page.goto(f"/runs/{reference.run}")
    check_layout(page, "predecessor-run")
    page.get_by_role("link", name="load", exact=True).click()
    page.get_by_role("link", name="Run of extract").click()
    expect(page).to_have_url(re.compile(str(reference.run)))


def test_the_grid_explains_a_missing_run_survives_a_refresh_and_retries_the_failed_one(page, client, register, extract):
    load = register(name="load", schedule=after("extract"))
    days = {"since": (datetime.now(ZONE) - timedelta(days=14)).isoformat(), "until": datetime.now(ZONE).isoformat()}
    client.post(f"{TASKS}/{extract['id']}/backfill", json=days)
    *earlier, last = runs_of(extract)
    for run in earlier:
        succeed(claimed(run))
    fail(claimed(last))
    fire_followers()
    page.goto(f"/tasks/{load['id']}")
    missing = page.get_by_role("cell", name="No run extract failed")
    expect(missing).to_be_visible()
    for theme in ("dark", "light"):
        page.evaluate("theme => document.documentElement.dataset.bsTheme = theme", theme)
        check_layout(page, f"pipeline-{theme}")
    page.evaluate('refresh("live", location.href)')
    assert missing.is_visible()
    page.set_viewport_size({"width": 375, "height": 800})
    page.reload()
    missing.evaluate("cell => scrollBy(0, cell.getBoundingClientRect().top - 400)")
    expect(missing).to_be_in_viewport(ratio=0.9)
    page.get_by_role("button", name=re.compile("^Retry extract")).click()
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(page.get_by_text("Retry started.")).to_be_visible()
    expect(page).to_have_url(re.compile(load["id"]))
    assert runs_of(extract)[-1].state == "retrying"


def test_a_task_is_paused_until_monday_at_six(page, client, extract):
    today = datetime.now(ZONE).replace(hour=6, minute=0, second=0, microsecond=0)
    monday = today + timedelta(days=7 - today.weekday())
    page.goto(f"/tasks/{extract['id']}")
    page.get_by_role("button", name="Pause", exact=True).click()
    page.get_by_label("Until (").fill(f"{monday:%Y-%m-%dT%H:%M}")
    check_layout(page, "pause-until")
    page.get_by_role("button", name="Pause task").click()
    expect(page.locator(".lead")).to_contain_text("resumes")
    assert datetime.fromisoformat(client.get(f"{TASKS}/{extract['id']}").json["resumes_at"]) == monday


def test_back_closes_the_pause_dialog_and_leaves_the_task_active(page, client, extract):
    page.goto(f"/tasks/{extract['id']}")
    page.get_by_role("button", name="Pause", exact=True).click()
    page.get_by_role("button", name="Back", exact=True).click()
    expect(page.locator("#pause")).to_be_hidden()
    assert client.get(f"{TASKS}/{extract['id']}").json["state"] == "active"


def test_the_feed_of_next_runs_is_linked_as_subscribe(page, extract):
    page.goto(f"/tasks/{extract['id']}")
    expect(page.get_by_role("link", name="Subscribe")).to_have_attribute("href", re.compile(r"\.ics$"))


def test_selected_tasks_are_paused_until_a_time(page, client, extract):
    until = datetime.now(ZONE).replace(second=0, microsecond=0) + timedelta(days=2)
    page.goto("/tasks")
    page.get_by_label("Select extract").check()
    page.get_by_label("Pause until").fill(f"{until:%Y-%m-%dT%H:%M}")
    check_layout(page, "pause-selection")
    page.get_by_role("group", name="Actions for selected tasks").get_by_role("button", name="Pause").click()
    page.get_by_role("dialog").get_by_role("button", name="Pause").click()
    expect(page.get_by_role("row", name="extract")).to_contain_text("resumes")
    assert datetime.fromisoformat(client.get(f"{TASKS}/{extract['id']}").json["resumes_at"]) == until


def test_the_next_run_is_skipped_and_restored(page, client, extract):
    page.goto(f"/tasks/{extract['id']}")
    page.get_by_role("button", name="Skip next run").click()
    expect(page.get_by_text("skipped by")).to_be_visible()
    assert [each["slot"] for each in client.get(f"{TASKS}/{extract['id']}").json["skips"]] == [extract["next_run_at"]]
    check_layout(page, "skipped")
    page.get_by_role("button", name="Undo the skip").click()
    expect(page.get_by_text("extract will run at")).to_be_visible()
    assert client.get(f"{TASKS}/{extract['id']}").json["skips"] == []


def test_the_form_of_a_follower_inserts_the_whole_output(page):
    page.goto("/tasks/new")
    page.get_by_text("Headers, body, placeholders").click()
    button = page.get_by_role("button", name="Upstream stdout")
    expect(button).to_have_count(0)
    page.get_by_label("After another task").check()
    page.locator("#url").fill("https://example.com/?file=")
    button.click()
    expect(page.locator("#url")).to_have_value("https://example.com/?file={{caused_by.result.stdout}}")


def test_a_join_is_picked_from_the_tasks_and_links_to_them(page, client, register, extract):
    rates = register(name="rates")
    announcements.announce_targets([target("upstream.wait", upstream.wait, only_waits=True)])
    page.reload()
    page.get_by_text("Wait for other tasks").click()
    for name in ("extract", "rates", "rates"):
        page.get_by_label("Add a task").fill(name)
        page.get_by_label("Add a task").press("Enter")
    expect(page.get_by_label("Tasks to wait for")).to_have_value("extract\nrates")
    page.get_by_label("Wait at most").fill("2h")
    expect(page.locator("#line-failure")).to_contain_text("within 2 h")
    check_layout(page, "wait-form")
    page.get_by_role("button", name="Create task").click()
    for task in (extract, rates):
        expect(page.get_by_role("link", name=task["name"], exact=True).last).to_have_attribute(
            "href", f"/tasks/{task['id']}"
        )
    check_layout(page, "wait-task")
    address = f"{TASKS}/{page.url.rpartition('/')[2]}"
    saved = client.get(address).json
    assert (saved["target"], saved["kwargs"], saved["timeout"]) == (
        "upstream.wait",
        {"tasks": ["extract", "rates"]},
        7200,
    )
    assert saved["schedule"] == after("extract") | {"on": "succeeded"}
    page.get_by_role("link", name="Edit").click()
    expect(page.get_by_label("Tasks to wait for")).to_have_value("extract\nrates")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("link", name="Edit")).to_be_visible()
    assert client.get(address).json["version"] == saved["version"]


def pick(page, *names):
    for name in names:
        page.get_by_label("Add a task").fill(name)
        page.get_by_label("Add a task").press("Enter")


@pytest.fixture
def wait_form(page, register, extract):
    register(name="upload", schedule={"type": "manual"})
    announcements.announce_targets([target("upstream.wait", upstream.wait, only_waits=True)])
    page.reload()
    page.get_by_text("Wait for other tasks").click()
    page.locator("#name").fill("ready")
    return page


def create_wait(page, client):
    """Save the form, and return the overlap policy of its task."""
    page.get_by_role("button", name="Create task").click()
    expect(page.get_by_role("link", name="Edit")).to_be_visible()
    return client.get(f"{TASKS}/by-name/ready").json["overlap"]


def test_the_form_shows_the_overlap_that_it_chooses_for_a_wait(wait_form, client):
    line, field = wait_form.locator("#line-overlap"), wait_form.locator("select#overlap")
    pick(wait_form, "extract")
    expect(line).to_contain_text("Start anyway")
    expect(field).to_have_value("allow")
    pick(wait_form, "upload")
    expect(line).to_contain_text("Wait")
    expect(field).to_have_value("skip")
    wait_form.get_by_label("Tasks to wait for").fill("extract")  # saved before the next preview
    assert create_wait(wait_form, client) == "allow"


def test_the_form_takes_its_overlap_back_if_the_user_chooses_the_schedule(wait_form, client):
    pick(wait_form, "extract")
    expect(wait_form.locator("select#overlap")).to_have_value("allow")
    wait_form.get_by_label("Upstream task", exact=True).fill("upload")
    assert create_wait(wait_form, client) == "skip"


@pytest.mark.parametrize("is_first", [False, True])
def test_the_form_keeps_the_overlap_that_the_user_chooses_for_a_wait(wait_form, client, is_first):
    if not is_first:
        pick(wait_form, "extract")
    wait_form.locator("#line-overlap").click()
    wait_form.locator("select#overlap").select_option("queue")
    pick(wait_form, "extract")
    assert create_wait(wait_form, client) == "queue"
