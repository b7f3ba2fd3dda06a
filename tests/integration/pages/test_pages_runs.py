"""The list of runs, and the page of a run."""

import html
import re
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from support.browsing import Tags, fail_all, record

from app import clock, db
from app.messages import WEBHOOK
from app.models import Run
from web.ui import runs


def test_a_failed_run_is_retried_and_a_waiting_run_is_cancelled(client, browser, send, task, run):
    assert send(f"/runs/{run['id']}/cancel").headers["Location"] == f"/runs/{run['id']}"
    assert client.get(f"/api/v1/runs/{run['id']}").json["state"] == "cancelled"
    assert f"/runs/{run['id']}/retry" in browser.get(f"/runs/{run['id']}").text
    error = {"type": "ValueError", "message": "no such account", "traceback": "Traceback: in pay()"}
    fail_all(error=error)
    page = browser.get(f"/runs/{run['id']}").text
    assert "no such account" in page
    assert "in pay()" in page
    send(f"/runs/{run['id']}/retry")
    assert client.get(f"/api/v1/runs/{run['id']}").json["state"] == "retrying"


def test_a_run_names_the_processes_that_were_killed_after_its_program(browser, task, run):
    fail_all(state="succeeded", reason=None, target="shell.run", result={"code": 0, "killed": ["<gzip>"]})
    assert "Processes were killed: &lt;gzip&gt;." in browser.get(f"/runs/{run['id']}").text
    fail_all(state="succeeded", reason=None, result={"code": 0})
    assert "were killed" not in browser.get(f"/runs/{run['id']}").text


def test_a_late_run_names_the_step_that_delayed_it(client, browser, task, run):
    with db.transaction() as session:
        slot = db.now(session) - timedelta(minutes=5)
        session.query(Run).update(
            {
                "fired_at": slot + timedelta(seconds=1),
                "published_at": slot + timedelta(seconds=2),
                "started_at": slot + timedelta(seconds=62),
                "scheduled_for": slot,
                "attempt_started_at": slot + timedelta(seconds=62),
            }
        )
    page = browser.get(f"/runs/{run['id']}").text
    assert "1 min in the queue" in page
    assert re.search(r'class="late">Queue</span>', page)


def test_a_failed_run_says_how_long_its_error_has_existed(browser, task):
    with db.transaction() as session:
        now = db.now(session)
        record(session, now, UUID(task["id"]), 5)
        oldest, *runs = session.query(Run).order_by(Run.scheduled_for)
        for number, run in enumerate(runs):
            run.state, run.error = "failed", {"type": "E", "message": f"503 for 12345-{number}", "traceback": None}
        runs[0].error = {"type": "E", "message": "404", "traceback": None}
        ids = [run.id for run in (oldest, *runs)]
    page = browser.get(f"/runs/{ids[3]}").text
    assert "Same error in the last 2 runs" in page
    assert f'href="/runs/{ids[0]}">' in page, "the last success"
    assert re.search(rf'href="/runs/{ids[2]}" aria-label="Previous run"', page)
    assert re.search(rf'href="/runs/{ids[4]}" aria-label="Next run"', page)
    assert "New error" in browser.get(f"/runs/{ids[1]}").text


def test_runs_of_a_target_are_listed_for_the_last_day(browser, register):
    page = browser.get("/runs?target=debug.echo").text
    since = datetime.fromisoformat(re.search(r'name="since" value="([^"]+)"', page)[1]).replace(tzinfo=UTC)
    assert timedelta(hours=23) < clock.now() - since < timedelta(hours=25)
    assert 'name="since" value=""' in browser.get("/runs?target=debug.echo&until=2030-01-01T00:00:00Z").text


def test_tabs_count_failed_running_and_waiting_runs(monkeypatch, client, browser, register):
    monkeypatch.setattr(runs, "MAX_COUNTED", 2)
    for state, count in (("failed", 3), ("running", 2), ("succeeded", 1)):
        with db.transaction() as session:
            record(session, db.now(session), UUID(register(name=state)["id"]), count, state)
            session.query(Run).filter(Run.state == "running").update({"finished_at": None})
    client.post(f"/api/v1/tasks/{register()['id']}/run")
    tabs = r"(\w+) <span class=\"\w+\">([\d+]+)</span></a>"
    assert re.findall(tabs, browser.get("/runs").text) == [("Failed", "2+"), ("Running", "2"), ("Waiting", "1")]
    assert re.findall(tabs, browser.get("/runs?q=running").text)[:2] == [("Failed", "0"), ("Running", "2")]
    assert browser.get("/runs?state=waiting").text.count("<tr data-key") == 1


def test_runs_are_found_by_a_part_of_the_name_of_their_task(client, browser, register):
    for name in ("crm-sync-leads", "backup"):
        client.post(f"/api/v1/tasks/{register(name=name)['id']}/run")
    page = browser.get("/runs?q=SYNC").text
    assert ">crm-sync-leads</a>" in page
    assert ">backup</a>" not in page


def test_the_error_of_a_failed_request_begins_with_its_status(browser, run):
    message = "POST https://crm.example/leads answered 503: busy"
    fail_all(error={"type": "UnexpectedStatus", "message": message, "traceback": None})
    assert "503 from POST https://crm.example/leads: busy" in browser.get("/runs").text
    fail_all(error={"type": "ValueError", "message": "no such account", "traceback": None})
    assert "ValueError: no such account" in browser.get("/runs").text


def test_lists_report_invalid_filters(browser, register):
    register(name="find-me", labels={"team": "billing"})
    register(name="other")
    for query in ("q=find", "label=team:billing", "q=FIND&order=name", "order=next&q=find", "state=active&q=find"):
        page = browser.get(f"/tasks?{query}").text
        assert "find-me" in page, query
        assert ">other<" not in page, query
    assert "Must be key:value." in browser.get("/tasks?label=team").text
    assert "Must be a time" in browser.get("/runs?since=yesterday").text


def test_selected_runs_and_all_that_match_the_filters_are_retried(client, browser, send, register):
    task, other = register(name="a"), register(name="b")
    for each in (task, other):
        with db.transaction() as session:
            record(session, db.now(session), UUID(each["id"]), 3, "failed")
    page = browser.get("/runs?state=failed").text
    assert "Retry all 6" in page
    [first, *_] = [attrs["value"] for _, attrs in Tags(page).found if attrs.get("name") == "run"]
    assert send("/runs/retry", run=first).status_code == 303
    assert "Retrying 1 run." in browser.get("/runs").text
    send("/runs/retry")  # nothing is selected
    assert len(client.get("/api/v1/runs?state=retrying").json["items"]) == 1
    address = next(
        attrs["formaction"]
        for _, attrs in Tags(browser.get(f"/runs?state=failed&task_id={other['id']}").text).found
        if "/runs/retry?" in attrs.get("formaction", "")
    )
    send(address, per_second="50")
    runs = client.get("/api/v1/runs?state=failed").json["items"]
    assert {run["task_name"] for run in runs} == {"a"}


def test_a_failed_run_is_started_again_with_other_arguments(client, browser, send, run):
    fail_all()
    assert "Retry with other arguments" in browser.get(f"/runs/{run['id']}").text
    answer = send(f"/runs/{run['id']}/retry", what="celery", target="debug.echo", args="[7]", kwargs="{}")
    new = answer.headers["Location"].rpartition("/")[2]
    assert new != run["id"]
    assert client.get(f"/api/v1/runs/{new}").json["trigger"] == "manual"


@pytest.mark.parametrize(
    ("target", "args", "kwargs", "text"),
    [
        ("debug.echo", [1], {"token": "hunter2"}, 'debug.echo(1, token="***")'),
        ("debug.echo", [], {"a": [1]}, "debug.echo(\n  a=[\n    1\n  ]\n)"),
        (
            "shell.run",
            [["pg_dump", "-f", "all tables.sql"]],
            {"env": {"PGPASSWORD": "hunter2"}, "cwd": "/backups"},
            "cd /backups &&\nPGPASSWORD='***' pg_dump -f 'all tables.sql'",
        ),
    ],
)
def test_a_run_shows_its_call_as_it_would_be_typed(browser, run, target, args, kwargs, text):
    with db.transaction() as session:
        session.query(Run).update({"target": target, "args": args, "kwargs": kwargs})
    shown = re.search(r'<pre id="arguments"[^>]*>(.*?)</pre>', browser.get(f"/runs/{run['id']}").text, re.DOTALL)
    assert html.unescape(shown[1]) == text


def test_a_run_that_never_started_has_no_attempt(browser, run):
    with db.transaction() as session:
        now = db.now(session)
        session.query(Run).update({"state": "skipped", "reason": "expired", "expires_at": now, "finished_at": now})
    assert "<dd>0 of 1<" in browser.get(f"/runs/{run['id']}").text


def test_the_run_of_a_notification_does_not_show_the_path_of_its_webhook(client, browser, run):
    notice = {"webhook": "https://chat.example/a-long-secret"}
    fail_all(target=WEBHOOK, kwargs={"notice": notice})
    for response in (browser.get(f"/runs/{run['id']}"), client.get(f"/api/v1/runs/{run['id']}")):
        assert response.status_code == 200
        assert "a-long-secret" not in response.text


def test_all_runs_of_a_task_are_found_by_its_present_name_and_target(browser, client, register):
    task = register(name="old-export")
    first = client.post(f"/api/v1/tasks/{task['id']}/run").json["id"]
    client.patch(f"/api/v1/tasks/{task['id']}", json={"name": "new-export", "target": "debug.fail"})
    second = client.post(f"/api/v1/tasks/{task['id']}/run").json["id"]
    client.delete(f"/api/v1/tasks/{task['id']}")
    for query, expected in {
        "q=old-": [],
        "q=NEW-": [first, second],
        "q=ex": [first, second],
        "target=debug.echo": [],
        "target=debug.fail&q=export": [first, second],
        "target=debug.fail&q=import": [],
    }.items():
        page = browser.get(f"/runs?{query}").text
        assert [run for run in (first, second) if run in page] == expected, query


def test_an_action_that_changes_no_run_gives_the_reason(browser, send, run):
    send("/runs/retry", run=run["id"])
    assert runs.NONE_RETRIED in browser.get("/runs").text


def test_a_part_of_a_target_leads_to_its_whole_name(browser, run):
    assert ">Target debug.echo</a>" in browser.get("/runs?target=ECHO").text
