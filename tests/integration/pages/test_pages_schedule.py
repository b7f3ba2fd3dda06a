"""The page of the forecast, and the preview of a task's effect."""

import re
from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import delete, insert
from support.browsing import Tags, add_node, form_values_of, token

from app import clock, db, forecast
from app.models import Duration, Node


def set_duration(task, seconds):
    """Store an estimate for the duration of a task's runs."""
    now = clock.now()
    duration = {"target": task["target"], "seconds": seconds, "runs": 8, "newest": now, "computed_at": now}
    with db.transaction() as session:
        session.execute(insert(Duration).values(task_id=UUID(task["id"]), **duration))


def test_the_forecast_shows_delays_with_causes_and_fixes(browser, register):
    assert "No runs in the next day" in browser.get("/forecast").text
    for number in range(30):
        task = register(name=f"noon-{number}", schedule={"type": "cron", "expression": "0 12 * * *"})
        set_duration(task, 2.0)
    register(queue="reports")
    alone = browser.get("/forecast").text
    assert "No worker consumes queue default. Its 30 runs would wait." in alone
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    page = browser.get("/forecast").text
    assert "up to 28 s late" in page
    assert "Every day at 12:00" in page
    assert "6 processes" in page
    assert "No worker consumes queue default" not in page
    bars = [attrs for tag, attrs in Tags(page).found if tag == "rect" and attrs["class"] == "late"]
    assert bars
    of_one = browser.get("/forecast?queue=reports").text
    assert "Every day at 12:00" not in of_one
    assert "No worker consumes queue reports" in of_one


def test_the_form_shows_the_effect_of_a_task_on_the_next_day(browser, send, register):
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    for number in range(11):
        task = register(name=f"noon-{number}", schedule={"type": "cron", "expression": "0 12 * * *"})
        set_duration(task, 1.8)
    form = form_values_of(browser.get("/tasks/new").text) | {"target": "debug.echo", "kind": "cron", "timezone": "UTC"}
    form["what"] = "celery"
    browser_asks = {"X-Part": "load"}

    def load(**changed):
        csrf = {"csrf_token": token(browser.get("/tasks/new").text)}
        return browser.post("/tasks/new", data=form | changed | csrf, headers=browser_asks).text

    assert "No run starts late" in load(expression="0 18 * * *")
    set_duration(register(name="slow", schedule={"type": "once", "at": "2099-01-01T00:00:00Z"}), 100.0)
    late = load(expression="0 12 * * *")
    assert "Runs would start late" in late
    assert "1 more minute" in late
    assert load(expression="no cron").strip() == ""
    assert "No runs in the next day" in load(expression=f"0 0 {(clock.now() + timedelta(days=9)).day} * *")
    assert "<html" not in late
    page = send("/tasks/new", **form | {"expression": "0 18 * * *", "look": "yes"}).text
    assert "In the next day" in page
    assert "In the next day" not in browser.get("/tasks/new").text


def cron(expression, **more):
    return {"type": "cron", "expression": expression, **more}


def agenda_of(page):
    """Return each row of the agenda as text, without its weekday."""
    rows = re.findall(r"<tr id=.*?</tr>", page, re.DOTALL)
    return [" ".join(re.sub(r'<span class="muted">\w{3}</span>|<[^>]+>', " ", row).split()) for row in rows]


@pytest.fixture
def worker(database):
    add_node("worker", queues=["default"], processes=2, running=0, versions={})


def test_the_agenda_lists_only_the_tasks_that_are_due_in_the_period(browser, client, register):
    tomorrow = (clock.now() + timedelta(days=1)).date().isoformat()
    assert client.put("/api/v1/calendars/shop", json={"weekend": [], "closed": [tomorrow]}).status_code == 201
    register(name="office", schedule=cron("*/5 9-15 * * *"))
    register(name="night", schedule=cron("*/2 2 * * *"))
    register(name="closed", schedule=cron("* * * * *", calendar="shop"))
    register(name="hourly", schedule=cron("45 * * * *"))

    def agenda(since, until):
        return agenda_of(browser.get(f"/forecast?day=tomorrow&since={since}&until={until}").text)

    assert agenda("02:00", "04:00") == ["Hourly or more hourly", "02:00 and later night"]
    assert agenda("06:00", "10:00") == ["Hourly or more hourly", "09:00 and later office"]
    assert agenda("05:00", "05:29") == []


def test_a_stored_agenda_says_that_a_period_omits_frequent_tasks(browser, register, monkeypatch):
    monkeypatch.setattr(forecast, "MAX_LIVE_AGENDA", 0)
    register(name="backup", schedule=cron("10 5 * * *"))
    register(name="hourly", schedule=cron("45 * * * *"))
    forecast.store()
    assert agenda_of(browser.get("/forecast").text) == ["Hourly or more hourly", "05:10 backup"]
    page = browser.get("/forecast?day=tomorrow&since=05:00&until=05:29").text
    assert agenda_of(page) == ["05:10 backup"]
    assert "Tasks that run very often are left out" in page


@pytest.mark.usefixtures("worker")
def test_a_label_selects_the_runs_of_the_forecast_but_other_tasks_still_delay_them(browser, register):
    for _ in range(10):
        set_duration(register(schedule=cron("0 12 * * *")), 20.0)
    set_duration(register(schedule=cron("0 12 * * *"), labels={"team": "noon"}), 1.0)
    set_duration(register(schedule=cron("0 6,7 * * *"), labels={"team": "early"}), 1.0)
    register(schedule=cron("0 6 * * *"), queue="reports")
    forecast.store()
    assert "14 runs due" in browser.get("/forecast").text
    noon, early = (browser.get(f"/forecast?label=team:{team}").text for team in ("noon", "early"))
    assert ("1 run due" in noon, "Every day at 12:00" in noon, "on time" in noon) == (True, True, False)
    assert ("2 runs due" in early, "Every day at 12:00" in early, "on time" in early) == (True, False, True)
    assert ('class="late"' in noon, 'class="late"' in early, "No worker" in early) == (True, False, False)


@pytest.mark.usefixtures("worker")
def test_a_stored_forecast_shows_its_age_and_is_not_green_once_the_worker_is_gone(browser, register, still_clock):
    set_duration(register(schedule=cron("0 12 * * *")), 1.0)
    forecast.store()
    computed = clock.now()
    still_clock.advance(120)
    page = browser.get("/forecast").text
    assert "All runs would start on time" in page
    assert f'Computed <time datetime="{computed:%Y-%m-%dT%H:%M}' in page
    assert 'id="live" data-every="10"' in page
    with db.transaction() as session:
        session.execute(delete(Node))
    page = browser.get("/forecast", headers={"X-Part": "live"}).text
    assert "No worker consumes queue default" in page
    assert "on time" not in page


@pytest.mark.usefixtures("worker")
def test_a_queue_that_is_newer_than_the_stored_forecast_needs_a_worker_too(browser, register):
    set_duration(register(schedule=cron("0 12 * * *")), 1.0)
    forecast.store()
    set_duration(register(schedule=cron("* * * * *"), queue="reports"), 1.0)
    page = browser.get("/forecast").text
    assert "No worker consumes queue reports" in page
    assert "on time" not in page


def test_the_forecast_shows_a_filter_for_a_queue_without_runs(browser):
    page = browser.get("/forecast?queue=removed").text
    assert "<option selected>removed</option>" in page
    assert '<a href="/forecast">Clear filters</a>' in page
