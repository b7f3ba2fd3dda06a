"""The page of the forecast, and the preview of a task's effect."""

from datetime import timedelta
from uuid import UUID

from sqlalchemy import insert
from support.browsing import Tags, add_node, form_values_of, token

from app import clock, db
from app.models import Duration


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
