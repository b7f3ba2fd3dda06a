"""The list of tasks, and the page of a task."""

import html
import re
from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import event, update
from support.browsing import Tags, add_beat, add_node, record, token

from app import clock, db
from app.enums import IncidentKind
from app.models import Task
from app.monitoring import causes, incidents
from app.tasks.actions import bulk


@pytest.mark.parametrize(("zone", "text"), [("UTC", "at 09:00<"), ("Asia/Tokyo", "at 09:00, Asia/Tokyo time")])
def test_schedules_name_a_time_zone_other_than_the_readers(browser, register, zone, text):
    task = register(schedule={"type": "cron", "expression": "0 9 * * *", "timezone": zone})
    for address in ("/tasks", f"/tasks/{task['id']}"):
        assert f"Every day {text}" in browser.get(address).text, address


def test_pages_of_a_list_by_name_continue_after_any_name(browser, register, monkeypatch):
    monkeypatch.setattr("web.ui.tasks.task_list.LIMIT", 1)
    names = ["a" * 200, "\N{CYRILLIC SMALL LETTER ZHE}" * 200, "\N{GRINNING FACE}" * 190]
    for name in names:
        register(name=name)
    seen_names, address = [], "/tasks?order=name"
    while address and len(seen_names) < 9:
        page = browser.get(address).text
        seen_names += [html.unescape(text) for text in re.findall(r'href="/tasks/[-\w]{36}">([^<]+)</a>', page)]
        following = [attrs["href"] for _, attrs in Tags(page).found if attrs.get("rel") == "next"]
        address = following[0] if following else None
    assert sorted(seen_names) == sorted(names)


def test_a_search_finds_tasks_by_name_and_description_and_counts_them(browser, register, monkeypatch):
    register(name="Ledger import")
    register(name="other", description="Reads the ledger.")
    register(name="third")
    for max_rows in (1_000, 1):  # with more results, the list searches again
        monkeypatch.setattr("web.ui.tasks.task_list.MAX_FOUND", max_rows)
        page = browser.get("/tasks?q=LEDGER").text
        assert re.findall(r'href="/tasks/[-\w]{36}">([^<]+)</a>', page) == ["Ledger import", "other"]
        assert re.search(r'All <span class="muted">2</span>', page)
    assert "No tasks match these filters." in browser.get("/tasks?q=nothing").text


def test_a_restricted_key_counts_only_the_tasks_that_it_sees(browser, visitor, client, register):
    add_beat()
    add_node("worker", queues=["default"], processes=2)
    for team in ("a", "a", "b", "b", "b"):
        task = register(labels={"team": team})
        client.post(f"/api/v1/tasks/{task['id']}/pause", json={})
        register(labels={"team": team})
    guest = visitor("viewer", labels={"team": "a"})
    for reader, paused in ((browser, 5), (guest, 2)):
        page = reader.get("/tasks").text
        assert f'All <span class="muted">{2 * paused}</span>' in page
        assert f'Paused <span class="muted">{paused}</span>' in page
        assert f"{paused} tasks are healthy, {paused} are paused" in reader.get("/").text
    problem = incidents.Problem(task_id=UUID(task["id"]), cause=causes.Cause("host", "host b fails"))
    with db.transaction() as session:
        incidents.report(session, IncidentKind.FAILED, [problem])
    assert (browser.get("/tasks").headers["X-Incidents"], guest.get("/tasks").headers["X-Incidents"]) == ("1", "0")
    assert "1 task is paused with open incidents" in browser.get("/").text
    assert "paused with open incidents" not in guest.get("/").text


def test_failing_tasks_come_first_unless_another_order_is_chosen(browser, register):
    failing = register(name="failing")
    register(name="newest")
    with db.transaction() as session:
        slot = db.now(session)
        problem = incidents.Problem(task_id=UUID(failing["id"]), slot=slot, last_slot=slot, count=1)
        incidents.report(session, IncidentKind.FAILED, [problem])
    for address, names in (("/tasks", ["failing", "newest"]), ("/tasks?order=newest", ["newest", "failing"])):
        assert re.findall(r'href="/tasks/[-\w]{36}">([^<]+)</a>', browser.get(address).text) == names


def test_a_label_finds_its_tasks_and_counts_them(browser, register):
    for number in range(3):
        register(name=f"task-{number}", labels={"team": "a" if number else "b"})
    page = browser.get("/tasks?label=team:a").text
    assert re.findall(r'">(task-\d)</a>', page) == ["task-1", "task-2"]
    assert 'All <span class="muted">2</span>' in page


def test_a_task_is_paused_with_a_note_resumed_run_and_deleted(client, browser, send, task):
    address = f"/tasks/{task['id']}"
    assert send(f"{address}/pause", note="The bank is closed.").headers["Location"] == address
    page = browser.get(address).text
    assert "The bank is closed." in page
    assert f'formaction="{address}/resume">Undo</button>' in page
    assert client.get(f"/api/v1{address}").json["note"] == "The bank is closed."
    send(f"{address}/resume", **{"from": "now"})
    assert client.get(f"/api/v1{address}").json["state"] == "active"
    run = send(f"{address}/run", what="celery", target="debug.echo", args="[5]", kwargs="").headers["Location"]
    assert browser.get(run).status_code == 200
    assert send(f"{address}/run", what="celery", target="debug.echo", args="[5").status_code == 422
    assert send(f"{address}/delete").headers["Location"] == "/tasks"
    assert client.get(f"/api/v1{address}").status_code == 404
    assert "deleted" in browser.get(address).text


def test_pages_say_who_paused_a_task(browser, visitor, register):
    task = register(name="report")
    address = f"/tasks/{task['id']}"
    operator = visitor("operator")
    operator.post(f"{address}/pause", data={"csrf_token": token(operator.get(address).text), "note": "Wait for Jo."})
    assert "Paused by a operator <time" in browser.get(address).text
    assert ">by a operator: Wait for Jo.</span>" in browser.get("/tasks").text
    with db.transaction() as session:
        reason = {"note": "Paused by Punctual: broken", "auto_pause_reason": "broken"}
        session.execute(update(Task).values(reason))
        incidents.report(session, IncidentKind.PAUSED, [incidents.Problem(task_id=UUID(task["id"]))])
    assert "Paused by Punctual <time" in browser.get(address).text
    assert ">by Punctual: broken</span>" in browser.get("/tasks").text


def test_only_an_editor_may_run_a_task_with_other_arguments(visitor, task):
    address = f"/tasks/{task['id']}"
    for role, is_offered, status in (("operator", False, 403), ("editor", True, 303)):
        guest = visitor(role)
        page = guest.get(address).text
        assert ("Run with other arguments" in page) is is_offered
        form = {"csrf_token": token(page)}
        assert (
            guest.post(
                f"{address}/run", data=form | {"what": "celery", "target": "debug.echo", "args": '["id"]'}
            ).status_code
            == status
        )
        assert guest.post(f"{address}/run", data=form).status_code == 303


def test_an_action_on_selected_tasks_reports_tasks_that_it_cannot_change(client, browser, send, register):
    chosen = [register(name=f"one-{n}") for n in range(50)]
    ids = [task["id"] for task in chosen]
    answer = send("/tasks/selection", action="pause", task=[*ids, "no id"], back="/tasks?state=active")
    assert answer.headers["Location"] == "/tasks?state=active"
    assert "50 tasks paused." in browser.get("/tasks").text
    assert {task["state"] for task in client.get("/api/v1/tasks?limit=60").json["items"]} == {"paused"}
    client.delete(f"/api/v1/tasks/{ids[0]}")
    send("/tasks/selection", action="resume", task=ids[:2])
    page = browser.get("/tasks").text
    assert "1 task resumed." in page
    assert "1 task not changed" in page
    assert send("/tasks/selection", action="explode", task=ids).status_code == 400


def test_all_tasks_are_paused_and_resumed_by_their_note(client, browser, send, register, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)  # it takes several transactions
    tasks = [register(name=f"one-{n}") for n in range(6)]
    client.post(f"/api/v1/tasks/{tasks[0]['id']}/pause", json={"note": "broken"})
    send("/tasks/pause-all", note="Upgrade & more")
    assert "5 tasks paused." in browser.get("/tasks").text
    addresses = {attrs["formaction"] for tag, attrs in Tags(browser.get("/tasks").text).found if "formaction" in attrs}
    assert "/tasks/resume-all?maintenance=Upgrade+%26+more&from=now" in addresses
    send("/tasks/resume-all?note=Upgrade+%26+more")
    assert "5 tasks resumed." in browser.get("/tasks").text
    paused = client.get("/api/v1/tasks?state=paused").json["items"]
    assert [(task["name"], task["note"]) for task in paused] == [("one-0", "broken")]


def test_pausing_all_tasks_reports_those_that_were_paused_before_an_outage(
    client, browser, send, register, monkeypatch
):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    for number in range(6):
        register(name=f"one-{number}")
    batches = []

    def disconnect(connection, _cursor, statement, *_):
        is_batch = "FROM tasks" in statement and "FOR UPDATE" in statement and "LIMIT" in statement
        batches.extend([statement] if is_batch else [])
        if len(batches) == 4:  # the first looks for a maintenance with this note
            connection.connection.driver_connection.close()

    event.listen(db.engines().default, "before_cursor_execute", disconnect)
    try:
        assert send("/tasks/pause-all", note="Upgrade").status_code == 303
    finally:
        event.remove(db.engines().default, "before_cursor_execute", disconnect)
    assert "4 tasks paused. There are more. Repeat this for the rest." in browser.get("/tasks").text
    assert len(client.get("/api/v1/tasks?state=paused").json["items"]) == 4


def test_a_backfill_asks_for_confirmation_with_the_number_of_runs(client, browser, send, register):
    since = clock.now().replace(microsecond=0) - timedelta(hours=3, minutes=1)
    task = register(schedule={"type": "interval", "every": 3600, "anchor": since.isoformat()})
    span = {
        "since": f"{since:%Y-%m-%dT%H:%M:%S}", "until": f"{clock.now():%Y-%m-%dT%H:%M:%S}", "zone": "UTC",
    }  # fmt: skip
    counted = send(f"/tasks/{task['id']}/backfill", **span)
    assert "4 scheduled times" in counted.text
    assert client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"] == []
    response = send(f"/tasks/{task['id']}/backfill", **span, confirmed="4")
    assert response.status_code == 303
    assert len(client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"]) == 4


def test_a_confirmed_backfill_leaves_out_the_times_that_have_passed_since(client, send, register, still_clock):
    since = clock.now().replace(microsecond=0) - timedelta(seconds=90)
    task = register(schedule={"type": "interval", "every": 60, "anchor": since.isoformat()})
    address = f"/tasks/{task['id']}/backfill"
    preview = send(address, since=since.isoformat(), until="2090-01-01T00:00").text
    shown = {each["name"]: each["value"] for _, each in Tags(preview).found if each.get("type") == "hidden"}
    still_clock.advance(120)
    for _ in range(2):
        assert send(address, **shown).status_code == 303
    assert len(client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"]) == 2


@pytest.mark.parametrize("order", ["newest", "name", "next"])
def test_each_order_lists_every_task_once(browser, register, monkeypatch, order):
    monkeypatch.setattr("web.ui.tasks.task_list.LIMIT", 7)
    names = {
        register(name=f"task-{n:02}", schedule={"type": "interval", "every": 60 + n % 3})["name"] for n in range(20)
    }
    seen_names, address = [], f"/tasks?order={order}"
    while address:
        page = browser.get(address).text
        seen_names += re.findall(r'">(task-\d\d)</a>', page)
        following = [attrs["href"] for tag, attrs in Tags(page).found if attrs.get("rel") == "next"]
        address = following[0] if following else None
    assert len(seen_names) == 20
    assert set(seen_names) == names
    assert order != "name" or seen_names == sorted(seen_names)


def test_the_audit_log_shows_the_changes_of_a_task(browser, client, task):
    client.patch(f"/api/v1/tasks/{task['id']}", json={"priority": 9})
    assert browser.get("/audit").text.count("<del>5</del> → <ins>9</ins>") == 1
    assert "No entries match these filters" in browser.get("/audit?action=revoke").text
    assert "From: " in browser.get("/audit?since=nonsense").text


def test_a_list_of_only_finished_tasks_links_to_them(browser, register):
    register(name="first", labels={"team": "a"})
    with db.transaction() as session:
        session.execute(update(Task).values(state="completed", next_run_at=None))
    for address in ("/tasks", "/tasks?order=next"):
        assert 'All tasks have finished. <a href="/tasks?health=finished">' in browser.get(address).text
    assert ">first</a>" in browser.get("/tasks?health=finished").text
    assert "All matching tasks have finished." in browser.get("/tasks?label=team:a").text
    for address in ("/tasks?label=team:b", "/tasks?health=failing", "/tasks?state=paused"):
        assert "No tasks match these filters." in browser.get(address).text, address


def test_a_list_without_filters_does_not_offer_to_clear_them(client, browser, task):
    client.delete(f"/api/v1/tasks/{task['id']}")
    assert '<p class="none">No tasks.</p>' in browser.get("/tasks").text


def test_the_list_shows_the_run_after_a_skipped_one(client, browser, task):
    skipped = client.post(f"/api/v1/tasks/{task['id']}/skip").json["skips"][0]["slot"]
    [following] = client.get(f"/api/v1/tasks/{task['id']}/upcoming?count=1").json["slots"]
    times = {attrs["datetime"] for tag, attrs in Tags(browser.get("/tasks").text).found if tag == "time"}
    assert (following in times, skipped in times) == (True, False)


def test_the_first_tab_names_the_tasks_that_finished_last(browser, visitor, register, monkeypatch):
    monkeypatch.setattr("app.queries.finished.MAX_COMPARED", 4)
    oldest = register(name="planned-long-ago")
    for number in range(5):
        register(name=f"done-{number}", labels={"team": str(number)})
    with db.transaction() as session:
        now = db.now(session)
        record(session, now, UUID(oldest["id"]), 1)
        session.execute(update(Task).values(state="completed", next_run_at=None))
        session.execute(update(Task).where(Task.name == oldest["name"]).values(last_run_at=now))
    register(name="active")

    def named(response):
        line = response.text.partition("Last finished:")[2].partition("</p>")[0]
        return re.findall(r">([^<]+)</a>", line)

    assert named(browser.get("/tasks")) == ["planned-long-ago", "done-4", "done-3"]
    assert named(browser.get("/tasks?label=team:0")) == ["done-0"]
    assert named(visitor("viewer", labels={"team": "1"}).get("/tasks")) == ["done-1"]
    assert named(browser.get("/tasks?health=paused")) == []


def test_spaces_in_a_label_filter_do_not_matter(browser, register):
    register(name="invoices", labels={"team": "billing"})
    assert ">invoices</a>" in browser.get("/tasks", query_string={"label": " team : billing "}).text


@pytest.mark.parametrize("query", ["state=paused", "note=upgrade", "health=healthy", "order=next", "cause=down"])
def test_a_filter_without_a_field_can_be_removed(browser, task, query):
    links = [attrs for _, attrs in Tags(browser.get(f"/tasks?{query}").text).found]
    assert [each["href"] for each in links if each.get("aria-label", "").startswith("Remove the filter")] == ["/tasks"]
