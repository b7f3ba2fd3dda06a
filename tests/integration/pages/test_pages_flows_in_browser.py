"""What a new user does first, in Chromium: no input is lost, nothing acts twice, and tasks are found again."""

import re
from datetime import timedelta
from uuid import UUID

import pytest
from playwright.sync_api import expect
from support.browsing import add_beat, add_node, record
from support.tabs import signed_in_tab

from app import db
from app.enums import IncidentKind
from app.models import Duration, Run, Target, Task
from app.monitoring import incidents
from beat.chores.obstacles import find_obstacles

URL = "https://shop.example/report"
BOTTOMS = "all => all.map((each) => each.getBoundingClientRect().bottom + scrollY)"
REQUEST = "(url, method='GET', headers=None, body=None, json=None, timeout=30, expect=None)"


@pytest.fixture
def page(chromium, url):
    with db.transaction() as session:
        for name, signature in (("http.request", REQUEST), ("shell.run", "(argv, env=None, cwd=None)")):
            known = {"queue": "default", "documentation": "", "last_seen_at": db.now(session)}
            session.merge(Target(name=name, signature=signature, **known))
    with signed_in_tab(chromium, url, timezone_id="Asia/Tokyo") as page:
        page.goto("/tasks/new")
        expect(page.get_by_label("Time zone")).to_have_value("Asia/Tokyo")
        yield page


def fill(page, **fields):
    for name, value in fields.items():
        page.locator(f"[name={name}]").fill(value)


def created(page, client):
    expect(page).to_have_url(re.compile(r"/tasks/[\w-]{36}$"))
    [task] = client.get("/api/v1/tasks").json["items"]
    return client.get(f"/api/v1/tasks/{task['id']}").json


def create(page, client):
    page.get_by_role("button", name="Create task").click()
    return created(page, client)


def fail(task, count=1):
    with db.transaction() as session:
        now, task_id = db.now(session), UUID(task["id"])
        record(session, now, task_id, count, "failed")
        problem = incidents.Problem(task_id=task_id, slot=now - timedelta(minutes=count), last_slot=now, count=count)
        incidents.report(session, IncidentKind.FAILED, [problem])


def daily(expression):
    return {"type": "cron", "expression": expression, "timezone": "Asia/Tokyo"}


def test_name_call_schedule_and_preview_fit_one_screen(page):
    page.set_viewport_size({"width": 1280, "height": 800})
    page.locator(".crumbs a").press("Tab")
    expect(page.locator("#name")).to_be_focused()
    for what in ("url", "command", "celery"):
        page.locator(f".kind:has([value={what}])").click()
        for kind in ("once", "interval", "weekly", "cron"):
            page.locator(f".kind:has([value={kind}])").click()
            assert max(page.locator("fieldset, .beside").evaluate_all(BOTTOMS)) <= 800, (what, kind)
    page.get_by_role("button", name="every 5 minutes").click()
    expect(page.get_by_label("Expression")).to_have_value("*/5 * * * *")


def test_a_daily_post_is_saved_at_the_first_attempt_with_the_keyboard_alone(page, client):
    typed = {"method": "POST", "url": URL, "headers": "X-Team: shop", "body": '{"report": "daily"}', "time": "06:30"}
    for name, text in (typed | {"save": "\n"}).items():
        for _ in range(40):
            page.keyboard.press("Tab")
            if page.evaluate("document.activeElement.name") == name:
                break
        page.keyboard.type(text)
    task = created(page, client)
    assert task["kwargs"] == {"url": URL, "method": "POST", "headers": {"X-Team": "shop"}, "json": {"report": "daily"}}
    assert task["schedule"] == daily("30 6 * * *")


def test_a_command_is_typed_as_in_a_terminal_and_typed_contacts_count(page, client):
    page.get_by_text("Run a command").click()
    page.locator("summary", has_text="Nobody is notified").click()
    fill(page, command="df -h", notify_webhook=URL)
    task = create(page, client)
    assert task["kwargs"] == {"argv": ["df", "-h"]}
    assert task["notify"]["webhook"] == URL


def test_a_pasted_curl_command_fills_the_fields(page, client):
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.evaluate("text => navigator.clipboard.writeText(text)", f"curl -sX PUT {URL} \\\n  --json '[1]'")
    page.locator("[name=url]").press("Control+V")
    expect(page.locator("[name=url]")).to_have_value(URL)
    headers = {"Accept": "application/json", "Content-Type": "application/json"}
    assert create(page, client)["kwargs"] == {"url": URL, "method": "PUT", "headers": headers, "json": [1]}


def test_a_refused_curl_command_can_be_corrected_and_its_body_keeps_its_line_breaks(page, client):
    command = f"curl -k {URL} \\\n  --data-binary '\na \n'"
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.evaluate("text => navigator.clipboard.writeText(text)", command)
    page.locator("[name=url]").press("Control+V")
    expect(page.locator("#errors")).to_contain_text("the option -k")
    expect(page.locator("[name=url]")).to_have_value(command)
    page.locator("[name=url]").fill(command.replace("-k", "--retry 2"))
    page.get_by_role("button", name="Read the command").click()
    expect(page.locator("[name=url]")).to_have_value(URL)
    task = create(page, client)
    assert (task["kwargs"]["body"], task["retry"]["max_attempts"]) == ("\na \n", 3)


def test_broken_json_is_refused_with_its_place(page):
    page.get_by_text("Headers, body, placeholders").click()
    fill(page, url=URL, body='{"report": "daily",}')
    page.get_by_role("button", name="Create task").click()
    expect(page.locator("#errors")).to_contain_text("line 1 column")
    expect(page.locator("#errors")).to_be_focused()
    expect(page.locator("[name=body]")).to_have_value('{"report": "daily",}')


def test_a_form_that_arrives_twice_acts_once(page, client):
    def twice(route):
        if route.request.method == "POST" and route.request.is_navigation_request():
            route.fetch(max_redirects=0)
        route.continue_()

    page.route("**/tasks/**", twice)
    fill(page, url=URL)
    create(page, client)
    page.wait_for_load_state()  # the end of loading renews the field `once`
    with page.expect_navigation():
        page.get_by_role("button", name="Run now").first.dblclick()
    assert len(client.get("/api/v1/runs").json["items"]) == 1


def test_the_overview_shows_the_newest_failure_first_and_retries_its_latest_run(page, client, register):
    for number in range(9):
        fail(register(name=f"old-{number}"), 5)
    task = register(name="salaries")
    fail(task, 3)
    page.goto("/")
    first = page.locator(".problems > li").first
    expect(first).to_contain_text("salaries")
    first.get_by_role("button", name="Retry").click()
    page.get_by_role("button", name="Latest run").click()
    expect(page.get_by_text("Retrying 1 run.")).to_be_visible()
    runs = client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"]
    assert [run["state"] for run in runs] == ["retrying", "failed", "failed"]


def test_a_pasted_id_opens_its_run_where_another_request_id_is_no_new_error(page, task):
    fail(task, 2)
    with db.transaction() as session:
        runs = session.query(Run).order_by(Run.scheduled_for).all()
        for run, request in zip(runs, ("req_6fecd8c9", "req_ab1cdef2"), strict=True):
            run.error = {"type": "RuntimeError", "message": f"busy, see {request}", "traceback": None}
    page.goto("/tasks")
    page.get_by_label("Search", exact=True).fill(str(runs[1].id))
    expect(page).to_have_url(f"/runs/{runs[1].id}")
    expect(page.locator("main")).to_contain_text("Same error")


def test_a_period_keeps_the_typed_filter(page, register):
    fail(register(name="rotate logs"), 2)
    fail(register(name="payouts"), 3)
    page.goto("/runs?state=failed")
    fill(page, q="rotate logs")
    expect(page.get_by_role("button", name="Retry all 2")).to_be_visible()
    page.get_by_role("link", name="1 h", exact=True).click()
    expect(page).to_have_url(re.compile("since=.+"))
    expect(page.get_by_role("button", name="Retry all 2")).to_be_visible()


def test_opening_and_saving_a_task_of_the_api_changes_nothing(page, client, register):
    for fields in (
        {"target": "http.request", "args": [URL], "schedule": daily("0 9 * * 1-5")},
        {"target": "http.request", "kwargs": {"url": URL, "method": "POST", "body": "\na\r\nb ", "timeout": 7}},
        {"target": "http.request", "kwargs": {"url": URL, "json": "text", "expect": [200], "headers": {}}},
        {"target": "shell.run", "args": [["sh", "-c", "df -h | wc"]], "schedule": daily("5 4 3 * *")},
        {"target": "shell.run", "kwargs": {"argv": ["echo", "", "a'b"], "env": {"A": " b\nc"}}, "timeout": 12},
        {"kwargs": {"a": None}, "labels": {"a": "b"}, "queue": "other", "retry": {"max_lost": 0}},
    ):
        task = register(**fields)
        page.goto(f"/tasks/{task['id']}/edit")
        page.get_by_role("button", name="Save").click()
        expect(page).to_have_url(f"/tasks/{task['id']}")
        saved = client.get(f"/api/v1/tasks/{task['id']}").json
        assert {key for key in task.keys() & saved.keys() if saved[key] != task[key]} <= {"version", "updated_at"}


def test_the_schedule_has_one_sentence_per_cause_and_an_agenda(page, register):
    add_node("worker", queues=["default"], processes=16, running=0, versions={})
    hourly = [register(name=f"hourly-{number}", schedule=daily("0 * * * *")) for number in range(50)]
    with db.transaction() as session:
        known = {"target": "debug.echo", "runs": 8, "newest": db.now(session), "computed_at": db.now(session)}
        session.add_all(Duration(task_id=UUID(task["id"]), seconds=12, **known) for task in hourly)
    register(name="backup", schedule=daily("10 3 * * *"))
    register(name="export", schedule=daily("10 4 * * *"))
    page.goto("/forecast?day=tomorrow")
    expect(page.locator("#live .notice")).to_have_text([re.compile("50 tasks due together")])
    fill(page, since="02:00", until="04:00")
    rows = page.locator("#agenda tr")
    expect(rows).to_have_text([re.compile("Hourly or more"), re.compile("03:10.*backup")])
    expect(rows.last).to_be_in_viewport()


def test_healthy_means_that_a_task_works(page, client, register):
    add_beat()
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    tasks = [register(name="a"), register(name="b"), register(name="c"), register(name="d", queue="misspelt")]
    with db.transaction() as session:
        record(session, db.now(session), UUID(tasks[0]["id"]), 8)
        record(session, db.now(session), UUID(tasks[1]["id"]), 8, "skipped")
    find_obstacles()
    page.goto("/tasks?order=name")
    expect(page.locator("tbody td:nth-child(2)")).to_contain_text(["Healthy", "Skipping", "New", "Cannot run"])
    assert {client.get(f"/api/v1/tasks/{task['id']}").json["health"]["status"] for task in tasks} == {"healthy"}


def test_the_failure_of_a_finished_task_is_dismissed(page, client, task):
    fail(task)
    with db.transaction() as session:
        session.query(Task).update({"state": "completed", "next_run_at": None})
    page.goto("/")
    page.get_by_role("button", name="Dismiss").click()
    expect(page.get_by_text("Incident dismissed.")).to_be_visible()
    assert client.get("/api/v1/incidents?open=1").json["items"] == []


def test_new_runs_wait_while_the_pointer_rests_on_the_list(page, register):
    fail(register(), 2)
    page.goto("/runs")
    page.locator("tbody tr").first.hover()
    fail(register(), 3)
    button = page.get_by_role("button", name="3 new runs")
    expect(button).to_be_visible()
    expect(page.locator("tbody tr:visible")).to_have_count(2)
    button.click()
    expect(page.locator("tbody tr:visible")).to_have_count(5)


def test_all_matching_tasks_are_selected_beyond_the_page(page, client, register, monkeypatch):
    monkeypatch.setattr("web.ui.tasks.task_list.LIMIT", 2)
    for name in ("shop a", "shop b", "shop c", "bank"):
        register(name=name)
    page.goto("/tasks?search=shop")
    page.get_by_label("Select all on this page").check()
    page.get_by_label("Select all 3 matching").check()
    page.get_by_role("button", name="Pause", exact=True).click()
    page.get_by_role("button", name="Pause 3 tasks").click()
    expect(page.get_by_text("3 tasks paused.")).to_be_visible()
    assert [task["name"] for task in client.get("/api/v1/tasks?state=active").json["items"]] == ["bank"]


def test_broken_arguments_of_a_run_are_refused_in_their_dialog(page, task):
    page.goto(f"/tasks/{task['id']}")
    page.get_by_role("button", name="More actions").click()
    page.get_by_role("button", name="Run with other arguments").click()
    page.locator("#other [name=kwargs]").fill("{a")
    page.locator("#other button.primary").click()
    expect(page.locator("#other .problem")).to_contain_text("JSON")
    expect(page.locator("#other [name=kwargs]")).to_have_value("{a")
