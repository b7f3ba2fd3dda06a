"""The pages of calendars, and the calendar and further expressions in the task form."""

import re
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect
from support.api_calls import BASE
from support.browsing import HOSTILE, form_values_of
from support.tabs import assert_accessible, signed_in_tab

SCHEDULE = {"type": "cron", "expression": "0 7 * * *", "timezone": "UTC", "calendar": "office", "on_closed": "skip"}


@pytest.fixture(params=[1280, 360])
def page(chromium, url, request):
    with signed_in_tab(
        chromium, url, timezone_id="Europe/Berlin", viewport={"width": request.param, "height": 800}
    ) as page:
        yield page


def test_a_task_runs_at_seven_on_bavarian_working_days(page, client):
    page.goto("/tasks/new")
    page.get_by_label("URL", exact=True).fill("https://example.com/report")
    page.get_by_text("Working days and holidays", exact=True).click()
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="New calendar").click()
    tab = opened.value
    tab.get_by_label("Name").fill("bavaria")
    expect(tab.locator("#places option[value='DE-BY']")).to_have_text("Germany, Bayern")
    tab.get_by_label("Public holidays").fill("Bayern")
    tab.get_by_role("button", name="Create calendar").click()
    tab.get_by_text("Did you mean DE-BY?").wait_for()
    assert_accessible(tab)
    tab.get_by_label("Public holidays").fill("DE-BY")
    tab.get_by_role("button", name="Create calendar").click()
    tab.get_by_text("Epiphany").wait_for()
    tab.get_by_role("link", name="New task").click()
    expect(tab.get_by_label("Calendar")).to_have_value("bavaria")
    tab.close()
    page.evaluate("dispatchEvent(new Event('focus'))")  # a headless tab never loses the focus
    page.get_by_label("Calendar").select_option("bavaria")
    page.get_by_label("Time zone").fill("Europe/Berlin")
    page.get_by_label("At", exact=True).fill("07:00")
    expect(page.locator("#preview")).to_contain_text("at 07:00, only on working days of bavaria", timeout=60_000)
    expect(page.locator("#preview")).to_contain_text("is left out")
    assert_accessible(page)
    page.get_by_role("button", name="Create task").click()
    page.get_by_role("link", name="calendar bavaria").click()
    expect(page.get_by_role("heading", name="Used by 1 task")).to_be_visible()
    assert_accessible(page)
    page.goto("/calendars")
    assert_accessible(page)
    [task] = client.get(f"{BASE}/tasks").json["items"]
    assert task["schedule"] == SCHEDULE | {"timezone": "Europe/Berlin", "calendar": "bavaria"}


def test_the_form_changes_a_calendar_and_never_replaces_another(client, browser, send, viewer):
    fields = {"name": "office", "own_weekend": "y", "weekend": ["FRI"], "closed": "2031-12-24\r\n2031-12-31"}
    assert send("/new-calendar", **fields).status_code == 303
    assert "Another calendar has this name" in send("/new-calendar", name="office").text
    typed = form_values_of(browser.get("/calendars/office/edit").text)
    refused = send("/calendars/office/edit", **typed | {"open": HOSTILE})
    assert (refused.status_code, "<script>alert" in refused.text) == (422, False)
    send("/calendars/office/edit", **typed | {"open": "2031-12-26"})
    stored = client.get(f"{BASE}/calendars/office").json
    assert (stored["weekend"], len(stored["closed"]), stored["open"]) == (["FRI"], 2, ["2031-12-26"])
    shown = viewer.get("/calendars/office?year=2031").text
    assert ("Own open day" in shown, "/edit" in shown) == (True, False)
    send("/calendars/office/delete")
    assert client.get(f"{BASE}/calendars").json["items"] == []


def test_the_task_form_keeps_and_removes_the_calendar_and_further_expressions(client, browser, send, register):
    client.put(f"{BASE}/calendars/office", json={})
    schedule = SCHEDULE | {"also": ["0 10 * * SAT", "0 11 * * SUN"], "on_closed": "next"}
    task = register(schedule=schedule)
    address = f"/tasks/{task['id']}"
    for changes, expected in [
        ({"expression": "0 8 * * *"}, schedule | {"expression": "0 8 * * *"}),
        ({"also": "", "calendar": ""}, {"type": "cron", "expression": "0 8 * * *", "timezone": "UTC"}),
    ]:
        send(f"{address}/edit", **form_values_of(browser.get(f"{address}/edit").text) | changes, save="yes")
        assert client.get(BASE + address).json["schedule"] == expected


def test_the_feed_of_a_task_has_only_working_days(client, browser, register):
    client.put(f"{BASE}/calendars/office", json={"weekend": ["MON", "TUE"]})
    task = register(schedule=SCHEDULE | {"also": ["0 9 * * *"]})
    feed = re.search(r"/calendar/[^\"]+\.ics", browser.get(f"/tasks/{task['id']}").text)[0]
    texts = re.findall(r"DTSTART:(\w+)Z", browser.get(feed).text)
    starts = [datetime.fromisoformat(text).replace(tzinfo=UTC) for text in texts]
    assert {(start.weekday(), start.hour) for start in starts} == {
        (day, hour) for day in range(2, 7) for hour in (7, 9)
    }


def test_the_form_loads_a_file_and_shows_the_affected_tasks_before_saving(page, client, register, monkeypatch):
    monkeypatch.setattr("app.tasks.calendars.calendar_effects.MAX_TIME", 60)  # for a slow machine
    client.put(f"{BASE}/calendars/office", json={"holidays": "GB"})
    register(name="report", schedule=SCHEDULE)
    day = client.get(f"{BASE}/tasks").json["items"][0]["next_run_at"][:10]
    page.goto("/calendars/office/edit")
    file = {"name": "days.csv", "mimeType": "text/csv", "buffer": f"Date,Reason\n{day},Moving\n".encode()}
    page.get_by_label("Add closed days from a file").set_input_files(file)
    page.get_by_role("button", name="Show affected tasks").click()
    expect(page.locator("#affected")).to_contain_text("is left out")
    assert_accessible(page)
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("It changes runs of report.")).to_be_visible()
    assert client.get(f"{BASE}/calendars/office").json["closed"] == [day]


def test_the_form_shows_the_days_of_a_file_before_it_saves_them(page, client):
    page.goto("/new-calendar")
    page.get_by_label("Name").fill("office")
    rows = b"Date,Reason\n2091-02-14,<b>Valentine</b>\n2091-12-24,Christmas Eve\n"
    file = {"name": "days.csv", "mimeType": "text/csv", "buffer": rows}
    page.get_by_label("Add closed days from a file").set_input_files(file)
    page.get_by_role("button", name="Create calendar").click()
    expect(page.locator("#coming-closed")).to_contain_text("<b>Valentine</b>")
    assert client.get(f"{BASE}/calendars").json["items"] == []
    assert_accessible(page)
    page.get_by_role("button", name="Create calendar").click()
    expect(page.get_by_text("Calendar office saved.")).to_be_visible()
    assert client.get(f"{BASE}/calendars/office").json["closed"] == ["2091-02-14", "2091-12-24"]
