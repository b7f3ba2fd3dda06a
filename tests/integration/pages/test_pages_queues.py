"""With several queues, the task form asks for the queue, and the task list shows it and filters by it."""

import html
import re

import pytest
from support.browsing import FORM, HOSTILE, add_node, form_values_of


def add_worker(machine, *queues):
    add_node("worker", f"celery@{machine}", queues=list(queues), processes=2)


def choices(page):
    """Return the texts of the queue's choices."""
    select = re.search(r'<select[^>]*name="queue".*?</select>', page, re.DOTALL)
    return [html.unescape(each) for each in re.findall(r"<option[^>]*>([^<]*)", select[0])] if select else []


def is_folded(page):
    return page.index('name="queue"') > page.index("<b>More</b>")


def queues(client):
    return {task["name"]: task["queue"] for task in client.get("/api/v1/tasks").json["items"]}


def test_a_single_queue_stays_out_of_sight(browser, task):
    add_worker("central", "default", "punctual")
    form = browser.get("/tasks/new").text
    assert (choices(form), is_folded(form)) == (["default"], True)
    assert "Queue default, priority 5" in form
    listing = browser.get("/tasks").text
    assert choices(listing) == []
    assert ">Queue</th>" not in listing


def test_the_form_shows_the_machines_of_each_queue(browser, register):
    add_worker("central", "default")
    add_worker("web1", "web")
    add_worker("web2", "web")
    register(queue="away")
    form = browser.get("/tasks/new").text
    assert not is_folded(form)
    assert choices(form) == ["away (no worker)", "default (on central)", "web (on one of web1, web2)", "Another queue…"]
    assert form_values_of(form)["queue"] == "default"
    assert "Queue default, priority 5" not in form


def test_the_name_of_a_machine_stays_text(browser):
    add_worker(HOSTILE, "web")
    form = browser.get("/tasks/new").text
    assert f"web (on {HOSTILE})" in choices(form)
    assert "<script>alert" not in form


def test_a_queue_without_a_worker_can_be_typed(client, send):
    add_worker("web2", "web2")
    send("/tasks/new", **FORM, name="typed", queue="*", other_queue="web3")
    send("/tasks/new", **FORM, name="chosen", queue="web2", other_queue="web3")
    assert queues(client) == {"typed": "web3", "chosen": "web2"}


@pytest.mark.parametrize("typed", ["", "amq.mine"])
def test_another_queue_needs_a_valid_name(client, send, typed):
    answer = send("/tasks/new", **FORM, queue="*", other_queue=typed)
    assert answer.status_code == 422
    assert "Must be 1 to 64" in answer.text
    shown = form_values_of(answer.text)
    assert (shown["queue"], shown["other_queue"]) == ("*", typed)
    assert queues(client) == {}


def test_saving_keeps_a_queue_without_a_worker(browser, client, register, send):
    add_worker("central", "default")
    address = f"/tasks/{register(name='a', queue='away')['id']}/edit"
    send(address, **form_values_of(browser.get(address).text) | {"name": "b", "save": "yes"})
    assert queues(client) == {"b": "away"}


def test_a_restricted_key_gets_only_its_queues(visitor, register):
    add_worker("web1", "web1")
    add_worker("web2", "web2")
    register(queue="other-team")
    browser = visitor("editor", queues=["web2", "web3"])
    assert choices(browser.get("/tasks/new").text) == ["web2 (on web2)", "web3 (no worker)"]
    assert choices(browser.get("/tasks").text) == ["All", "web2", "web3"]


def test_a_key_for_a_label_does_not_get_the_queues_of_other_tasks(visitor, register):
    register(queue="other-team")
    register(name="first-task", queue="mine", labels={"team": "a"})
    register(name="second-task", labels={"team": "a"})
    browser = visitor("editor", labels={"team": "a"})
    assert choices(browser.get("/tasks").text) == ["All", "default", "mine"]
    assert "other-team" not in browser.get("/tasks/new").text
    assert "No tasks match" in browser.get("/tasks?queue=other-team").text


def test_the_list_shows_the_queue_and_filters_by_it(browser, register):
    register(name="central-task")
    register(name="remote-task", queue="web2")
    listing = browser.get("/tasks").text
    assert re.findall(r'<td class="queue"[^>]*><span[^>]*>([^<]*)', listing) == ["default", "web2"]
    assert choices(listing) == ["All", "default", "web2"]
    filtered = browser.get("/tasks?queue=web2").text
    assert ("remote-task" in filtered, "central-task" in filtered) == (True, False)
    assert form_values_of(filtered)["queue"] == "web2"


def test_the_filter_of_an_unknown_queue_stays_visible(browser):
    assert form_values_of(browser.get("/tasks?queue=gone").text)["queue"] == "gone"


def test_an_action_on_all_matching_tasks_obeys_the_filter(client, register, send):
    register(name="central")
    register(name="remote", queue="web2")
    for query in ("queue=", "queue=+", "queue=web2&queue=default", f"queue={'x' * 300}"):
        assert send("/tasks/selection", action="delete", matching=f"/tasks?{query}").status_code == 400, query
    assert client.post("/api/v1/tasks/bulk/delete", json={"queue": "web2", "state": "active"}).status_code == 422
    send("/tasks/selection", action="delete", matching="/tasks?queue=unknown")
    assert queues(client) == {"central": "default", "remote": "web2"}
    send("/tasks/selection", action="delete", matching="/tasks?queue=web2")
    assert queues(client) == {"central": "default"}
