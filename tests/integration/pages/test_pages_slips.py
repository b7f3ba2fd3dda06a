"""Actions on many rows end no pause by accident, and ignore no filter."""

from datetime import timedelta

import pytest
from support.browsing import Tags, token
from support.slips import populate, stored


def notes(client):
    """Return the note of each paused task."""
    return {task["name"]: task["note"] for task in client.get("/api/v1/tasks?state=paused").json["items"]}


def boxes(page):
    """Return the values of the ticked pauses, and of the others."""
    found = [attrs for _, attrs in Tags(page).found if attrs.get("name") == "pause"]
    return [[each["value"] for each in found if ("checked" in each) == wanted] for wanted in (True, False)]


@pytest.fixture
def ids(client, register):
    return populate(client, register)


def test_pausing_and_resuming_all_tasks_keeps_an_earlier_pause(client, browser, send, ids):
    send("/tasks/selection", action="pause", matching="/tasks")
    assert "1 task paused. Already paused, and left unchanged: 1 task." in browser.get("/tasks").text
    page = send("/tasks/selection", action="resume", matching="/tasks").text
    assert "disk is full" in page
    assert notes(client) == {"daily report": None, "night backup": "disk is full"}
    ticked, others = boxes(page)
    send("/tasks/selection", action="resume", confirmed="yes", pause=ticked)
    assert notes(client) == {"night backup": "disk is full"}
    send("/tasks/selection", action="resume", confirmed="yes", pause=others)
    assert notes(client) == {}


def test_resuming_asks_about_the_pause_of_another_key_with_the_same_name(client, visitor, task):
    def act(browser, action):
        form = {"csrf_token": token(browser.get("/tasks").text), "action": action, "task": task["id"]}
        return browser.post("/tasks/selection", data=form)

    first, second = visitor("operator"), visitor("operator")
    act(first, "pause")
    assert "Resume this task? Paused by a operator." in second.get("/tasks").text
    assert "Resume this task?" not in first.get("/tasks").text
    assert boxes(act(second, "resume").text) == [[], [f"{task['id']}:2"]]
    assert act(first, "resume").status_code == 303
    assert notes(client) == {}


def test_resuming_asks_about_an_earlier_pause_without_a_note(send, register, monkeypatch):
    monkeypatch.setattr("web.ui.tasks.pauses.MAX_GAP", timedelta(0))
    earlier, later = register()["id"], register()["id"]
    for task_id in (earlier, later):
        send(f"/tasks/{task_id}/pause")
    page = send("/tasks/selection", action="resume", task=[earlier, later]).text
    assert boxes(page) == [[f"{later}:2"], [f"{earlier}:2"]]


def test_a_task_that_was_paused_again_after_the_question_stays_paused(client, browser, send, ids):
    _, values = boxes(send("/tasks/selection", action="resume", matching="/tasks").text)
    client.post(f"/api/v1/tasks/{ids['paused']}/pause", json={"note": "data is corrupt"})
    send("/tasks/selection", action="resume", confirmed="yes", pause=values)
    assert "1 task not changed" in browser.get("/tasks").text
    assert notes(client) == {"night backup": "data is corrupt"}


def test_pause_on_an_outdated_page_keeps_the_note_and_offers_no_undo(client, browser, send, ids):
    send(f"/tasks/{ids['paused']}/pause", note="mine")
    page = browser.get("/tasks").text
    assert ("is already paused" in page, "Undo" in page) == (True, False)
    assert notes(client) == {"night backup": "disk is full"}


def test_actions_reject_blank_and_unknown_filters(send, ids):
    before = stored()
    for query in ("target=&state=active", "q=+", "search=%C2%A0", "label=", "label=+:x", "lable=env:test"):
        assert send("/tasks/selection", action="delete", matching=f"/tasks?{query}").status_code == 400, query
    assert send("/tasks/selection", action="delete", matching="").status_code == 400
    assert send("/tasks/pause-all", note=" ").status_code == 422
    for address in (
        "/tasks/selection?action=pause&cause=&state=active",
        "/tasks/resume-all?note=+",
        "/tasks/resume-all?note=disk+is+full&label=env:test",
        "/runs/cancel?state=waiting&target=",
        "/runs/cancel?q=+",
        "/runs/cancel?limit=1",
        "/runs/retry?q=",
        "/runs/retry?state=skipped",
        "/notifications/test?channel=",
    ):
        assert send(address).status_code == 400, address
    assert stored() == before
