"""In Chromium, a form stores what was typed, or says why not and keeps it."""

import pytest
from playwright.sync_api import expect
from support.tabs import signed_in_tab

WEEKDAYS = {"type": "cron", "expression": "30 7 * * 1-5"}


@pytest.fixture
def page(chromium, url, client):
    with signed_in_tab(chromium, url, locale="en-US") as page:
        yield page


def choose(page, kind):
    page.get_by_role("radio", name=kind, exact=True).check(force=True)


def save(page, client, task):
    page.get_by_role("button", name="Save").click()
    page.wait_for_url(f"**/tasks/{task['id']}")
    return client.get(f"/api/v1/tasks/{task['id']}").json


@pytest.mark.parametrize(
    ("field", "keys"), [("anchor", "01022090"), ("starts_at", "01022090"), ("ends_at", "0102"), ("ends_time", "10")]
)
def test_a_half_filled_date_creates_no_task(page, client, field, keys):
    page.goto("/tasks/new")
    page.get_by_label("URL", exact=True).fill("https://example.com/")
    choose(page, "Every…")
    fold = page.locator("summary", has=page.get_by_text("More", exact=True))
    fold.click()
    page.locator(f"#{field}").press_sequentially(keys)
    fold.click()
    page.get_by_role("button", name="Create task").click()
    expect(page.locator(f"#{field} + .problem")).to_contain_text("Complete the")
    expect(page.locator(f"#{field}")).to_be_focused()
    assert client.get("/api/v1/tasks").json["items"] == []
    page.locator(f"#{field}").fill("")
    page.get_by_role("button", name="Create task").click()
    expect(page.locator("#said")).to_contain_text("created")


def test_a_half_filled_date_of_another_kind_of_schedule_does_not_count(page):
    page.goto("/tasks/new")
    page.get_by_label("URL", exact=True).fill("https://example.com/")
    choose(page, "Every…")
    page.locator("#anchor").press_sequentially("01022090")
    choose(page, "Manual")
    page.get_by_role("button", name="Create task").click()
    expect(page.locator("#said")).to_contain_text("created")


def test_a_half_filled_date_is_an_error_in_a_dialog_and_in_a_filter(page, client, task):
    page.goto(f"/tasks/{task['id']}#pause")
    page.locator("#pause-until").press_sequentially("01022090")
    page.get_by_role("button", name="Pause task").click()
    expect(page.locator("#pause .problem")).to_have_text("Complete the date and time, or clear the field.")
    assert client.get(f"/api/v1/tasks/{task['id']}").json["state"] == "active"
    page.goto("/runs")
    page.locator("#filters [name=until]").press_sequentially("01022090")
    page.get_by_role("searchbox", name="Search").first.focus()
    expect(page.locator("#filters .problem")).to_be_visible()


def test_a_refused_dialog_opens_again_with_its_input(page, register):
    task = register(schedule=WEEKDAYS)
    page.goto(f"/tasks/{task['id']}#backfill")
    page.locator("#backfill [name=since]").fill("2020-02-01T00:00")
    page.locator("#backfill [name=until]").fill("2020-01-01T00:00")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#backfill").get_by_role("alert")).to_have_text("To: Must not be before “From”.")
    expect(page.locator("#backfill [name=since]")).to_have_value("2020-02-01T00:00")


def test_a_refused_selection_stays_selected(page, task):
    page.goto("/tasks")
    page.get_by_label(f"Select {task['name']}").check()
    page.get_by_label("Pause until").fill("2020-01-01T00:00")
    page.locator(".selection").get_by_role("button", name="Pause").click()
    page.locator("#ask .primary").click()
    expect(page.locator("#said")).to_contain_text("Until: ")
    expect(page.get_by_label(f"Select {task['name']}")).to_be_checked()
    expect(page.get_by_label("Pause until")).to_have_value("2020-01-01T00:00")


def test_another_kind_of_schedule_keeps_the_times(page, client, register):
    task = register(schedule=WEEKDAYS)
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_label("At", exact=True).fill("08:15")
    choose(page, "Cron")
    assert save(page, client, task)["schedule"]["expression"] == "15 8 * * 1-5"
    page.goto(f"/tasks/{task['id']}/edit")
    choose(page, "Cron")
    page.get_by_label("Expression").fill("5 6 * * 6-7")
    choose(page, "Monthly")
    choose(page, "Daily or weekly")
    assert save(page, client, task)["schedule"]["expression"] == "5 6 * * SAT,SUN"


def test_a_picker_asks_for_a_time_if_it_cannot_show_the_cron_lines(page, client, register):
    task = register(schedule=WEEKDAYS | {"also": ["0 10 * * SAT"]})
    page.goto(f"/tasks/{task['id']}/edit")
    choose(page, "Daily or weekly")
    expect(page.get_by_text("cannot show the earlier times")).to_be_visible()
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#time-problem")).to_contain_text("Must be a time of day")
    choose(page, "Cron")
    assert save(page, client, task)["schedule"] == task["schedule"]
