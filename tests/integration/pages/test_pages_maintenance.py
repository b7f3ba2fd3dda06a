"""Maintenance without a browser: who sees the banner, and which tasks a maintenance includes."""

import re
from datetime import timedelta
from html import unescape
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from sqlalchemy import update
from support import terminals
from support.browsing import HOSTILE, PAGES, Tags, add_node, token
from support.callers import KEY
from support.migrations import convert_old_rows
from werkzeug.datastructures import MultiDict

from app import db
from app.models import Run, Task
from app.queries import maintenance
from app.runs import pausing
from app.tasks.actions import bulk

TASKS = "/api/v1/tasks"


def banner(browser, address="/"):
    sections = re.findall(r'<section class="banner".*?</section>', browser.get(address).text, re.DOTALL)
    return " ".join(re.sub("<[^>]*>", "", " ".join(sections)).split())


def paused(client):
    return {task["name"]: task["note"] for task in client.get(f"{TASKS}?state=paused").json["items"]}


def test_pausing_all_tasks_from_a_script_shows_the_banner_on_every_page(browser, register, punctual):
    register()
    punctual("tasks", "pause", "--all", "--note", HOSTILE, "--yes")
    for address in PAGES:
        assert "1 task paused" in banner(browser, address), address
        assert "<script>alert" not in browser.get(address).text
    punctual("tasks", "resume", "--note", HOSTILE, "--yes")
    assert banner(browser) == ""


@pytest.mark.parametrize("body", [{"label": ["team:a"], "note": "Move"}, {"state": "active"}])
def test_other_pauses_are_no_maintenance_but_the_overview_shows_them(browser, client, register, body):
    add_node("beat")
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    register(labels={"team": "a"})
    assert 'class="health ok"' in browser.get("/").text
    assert client.post(f"{TASKS}/bulk/pause", json=body).json["tasks"] == 1
    assert banner(browser) == ""
    assert 'class="health warn"' in browser.get("/").text


def test_keys_see_only_their_tasks_and_viewers_no_buttons(send, visitor, viewer, register):
    for team in "aab":
        register(labels={"team": team})
    send("/tasks/pause-all", note="Upgrade")
    assert "2 tasks paused" in banner(visitor("operator", labels={"team": "a"}))
    assert banner(visitor("operator", labels={"team": "c"})) == ""
    assert "3 tasks paused" in banner(viewer)
    assert "Resume" not in banner(viewer)
    assert "Pause all tasks" not in viewer.get("/maintenance").text


def test_two_maintenances_end_separately_and_spare_a_pause_with_the_same_note(browser, client, send, visitor, register):
    register(name="a", labels={"team": "a"})
    register(name="b")
    client.post(f"{TASKS}/{register(name='c')['id']}/pause", json={"note": "Upgrade"})
    team = visitor("operator", labels={"team": "a"})
    team.post("/tasks/pause-all", data={"note": "Move", "csrf_token": token(team.get("/maintenance").text)})
    assert "1 other task is active" in banner(browser)
    send("/tasks/pause-all", note="Upgrade")
    assert re.findall(r"Maintenance: (\w+)", banner(browser)) == ["Move", "Upgrade"]
    assert "All tasks are already paused" in browser.get("/maintenance").text
    send("/tasks/resume-all?maintenance=Upgrade")
    assert paused(client) == {"a": "Move", "c": "Upgrade"}


def test_a_change_reaches_all_tasks_and_keeps_new_ones_active(browser, client, send, register, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    monkeypatch.setattr(maintenance, "MAX_COUNTED", 4)
    for _ in range(5):
        register()
    send("/tasks/pause-all", note="Upgrade")
    register(name="new")
    send("/tasks/pause-all", note="Upgrade", until="2190-01-01T06:00", active="keep", **{"from": "last"})
    ends = [task["resumes_at"] for task in client.get(TASKS).json["items"]]
    assert ends == [None, *["2190-01-01T06:00:00.000Z"] * 5]
    assert re.search(r"4\+ tasks paused .* Missed runs catch up.* 1 other task is active", banner(browser))


def test_a_task_that_a_script_pauses_during_a_maintenance_stays_paused(client, send, register, punctual):
    for name in "ab":
        register(name=name)
    send("/tasks/pause-all", note="Upgrade")
    punctual("tasks", "pause", "a")
    send("/tasks/resume-all?maintenance=Upgrade")
    assert list(paused(client)) == ["a"]


def test_an_automatic_pause_is_no_maintenance_after_an_earlier_release_has_resumed_the_task(browser, send, register):
    task = register(pause_after_failures=1)
    send("/tasks/pause-all", note="Upgrade")
    with db.transaction() as session:
        session.execute(update(Task).values(state="active", note=None))  # that release keeps `maintenance`
    convert_old_rows()
    send(f"/tasks/{task['id']}/run")
    with db.transaction() as session:
        failed = update(Run).values(state="failed", finished_at=db.now(session) + timedelta(days=1))
        run = session.scalars(failed.returning(Run)).one()
        pausing.pause_if_failing(session, SimpleNamespace(task=run.task_id, run=run.id, slot=run.scheduled_for))
    assert "Paused by Punctual" in browser.get(f"/tasks/{task['id']}").text
    assert banner(browser) == ""


def test_a_maintenance_can_be_changed_whatever_its_note(browser, client, send, register):
    register()
    client.post(f"{TASKS}/bulk/pause", json={"state": "active", "note": " Upgrade\nby ops\n"})
    form = Tags(browser.get("/maintenance", query_string={"note": " Upgrade\nby ops\n"}).text).found
    [address] = [attrs["action"] for tag, attrs in form if "pause-all" in attrs.get("action", "")]
    send(address, until="2190-01-01T06:00", active="keep")
    assert [task["resumes_at"] for task in client.get(TASKS).json["items"]] == ["2190-01-01T06:00:00.000Z"]


def follow_progress(browser, response):
    """Send the form of each progress page, as its script does. Return their headings, and the last response."""
    headings = []
    while response.status_code == 200:
        headings += re.findall(r'<h1 id="done">(.*?)</h1>', response.text)
        action, form = re.search(
            r'id="continue" method="post" action="(.*?)">(.*?)</form>', response.text, re.DOTALL
        ).groups()
        fields = re.findall(r'name="(.*?)" value="(.*?)">', form, re.DOTALL)
        response = browser.post(unescape(action), data=MultiDict([(name, unescape(value)) for name, value in fields]))
    return headings, response


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    monkeypatch.setattr("web.ui.tasks.maintenance.TIME_LIMIT", -1)


def test_one_click_pauses_changes_and_resumes_all_tasks_and_shows_the_progress(
    browser, client, send, register, small_steps
):
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    for _ in range(5):
        register(queue="unserved")
    headings, _ = follow_progress(browser, send("/tasks/pause-all", note=HOSTILE))
    assert headings == ["2 of 5 tasks paused", "4 of 5 tasks paused"]
    assert "5 tasks paused." in browser.get("/").text
    assert list(paused(client).values()) == [HOSTILE] * 5

    of_maintenance = urlencode({"maintenance": HOSTILE})
    change = send(f"/tasks/pause-all?{of_maintenance}", until="2090-01-01T06:00", active="keep")
    assert follow_progress(browser, change)[0] == ["2 of 5 tasks changed", "4 of 5 tasks changed"]
    assert "Maintenance changed." in browser.get("/").text

    headings, last = follow_progress(browser, send(f"/tasks/resume-all?{of_maintenance}", back="/runs"))
    assert (headings, last.location) == (["2 of 5 tasks resumed", "4 of 5 tasks resumed"], "/runs")
    shown = browser.get("/runs").text
    assert "5 tasks resumed." in shown
    assert shown.count('class="said lasting"') == 3  # the warning of each batch
    assert paused(client) == {}


def test_the_command_shows_its_progress_only_on_a_terminal(url, register, punctual, small_steps, monkeypatch):
    for _ in range(5):
        register()
    assert punctual("tasks", "pause", "--all", "--note", "upgrade", "--yes").output == "paused: 5\n"
    monkeypatch.setenv("PUNCTUAL_URL", url)
    monkeypatch.setenv("PUNCTUAL_KEY", KEY)
    _, text = terminals.call(["tasks", "resume", "--note", "upgrade", "--yes"], 100)
    assert re.findall(r"[1-5]/5", text) == ["2/5", "4/5", "5/5"]
    assert text.endswith("resumed: 5\n")
