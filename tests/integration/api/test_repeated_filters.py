"""Several labels must all match, and no other repeated filter widens an action."""

import html
import json
import re

import pytest
from support.browsing import KEY, Tags

from app import db, queries
from punctual import Client
from punctual.testing import RecordingClient

TASKS = "/api/v1/tasks"
LABELS = {
    "both": {"shard": "1", "round": "a"},
    "shard": {"shard": "1", "round": "b"},
    "round": {"shard": "2", "round": "a"},
}
BOTH = ["shard:1", "round:a"]
QUERY = "label=shard:1&label=round:a"
OPTIONS = ("--label", "shard:1", "--label", "round:a")


@pytest.fixture(autouse=True)
def tasks(register):
    return {name: register(name=name, labels=labels) for name, labels in LABELS.items()}


def names(client, query):
    return sorted(task["name"] for task in client.get(f"{TASKS}?{query}").json["items"])


def listed(page):
    return re.findall(r'href="/tasks/[-\w]{36}">([^<]+)</a>', page)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (QUERY, ["both"]),
        ("label=shard:1&label=round:zz", []),
        ("label=shard:1&label=shard:2", []),
        ("label=&label=shard:1&label=shard:1", ["both", "shard"]),
    ],
)
def test_lists_and_exports_have_only_tasks_with_all_labels(client, query, expected):
    assert names(client, query) == expected
    assert [json.loads(line)["name"] for line in client.get(f"{TASKS}/export?{query}").text.splitlines()] == expected


def test_an_invalid_second_label_is_rejected(client):
    assert client.get(f"{TASKS}?label=shard:1&label=round").json["errors"] == {"label": ["Must be key:value."]}


def test_the_index_narrows_the_candidates_by_every_label():
    with db.transaction() as session:
        assert queries.candidates(session, label=[("shard", "1"), ("round", "a")]).number == 1


def test_bulk_actions_change_only_tasks_with_all_labels(client):
    for action in ("pause", "resume", "delete"):
        assert client.post(f"{TASKS}/bulk/{action}", json={"label": BOTH}).json == {"tasks": 1, "more": False}
    assert names(client, "state=active") == ["round", "shard"]


@pytest.mark.parametrize("label", [[], [""], ["shard:1", None], [BOTH], {"shard": "1"}, 33 * ["shard:1"]])
def test_a_bulk_action_rejects_invalid_labels(client, label):
    answer = client.post(f"{TASKS}/bulk/delete", json={"state": "active", "label": label})
    assert (answer.status_code, list(answer.json["errors"])) == (422, ["label"])


@pytest.mark.parametrize("path", ["tasks/bulk/delete", "runs/bulk/cancel", "runs/bulk/retry"])
def test_a_bulk_action_rejects_two_states(client, path):
    twice = '{"state": "active", "state": "paused"}'
    assert client.post(f"/api/v1/{path}", data=twice, content_type="application/json").status_code == 400
    assert client.post(f"/api/v1/{path}", json={"state": ["active", "paused"]}).status_code == 422


def test_the_openapi_document_allows_one_label_or_several(client):
    parameters = client.get("/api/v1/openapi.json").json["paths"][TASKS]["get"]["parameters"]
    [label] = [each for each in parameters if each["name"] == "label"]
    assert [each["type"] for each in label["schema"]["oneOf"]] == ["string", "array"]


def test_the_client_and_the_recording_client_filter_by_all_labels(url):
    recorded = RecordingClient()
    for name, labels in LABELS.items():
        recorded.put_task(name, {"target": "debug.echo", "schedule": {"type": "now"}, "labels": labels})
    with Client(url, KEY) as real:
        for each in (real, recorded):
            assert [task["name"] for task in each.tasks(label=BOTH)] == ["both"]


def test_commands_select_only_tasks_with_all_labels(client, punctual, ask):
    assert [task["name"] for task in ask("tasks", "list", *OPTIONS)] == ["both"]
    assert json.loads(punctual("export", *OPTIONS).stdout)["name"] == "both"
    assert "with label=shard:1, label=round:a (1 now)?" in punctual("tasks", "pause", *OPTIONS, stdin="y\n").stderr
    assert names(client, "state=paused") == ["both"]
    for action in ("resume", "delete"):
        assert ask("tasks", action, *OPTIONS, "--yes") == {"tasks": 1}


def test_pausing_all_tasks_keeps_a_given_state(ask):
    assert ask("tasks", "pause", "--all", "--note", "why", "--state", "completed", "--yes") == {"tasks": 0}


def test_pages_filter_by_all_labels_and_keep_them_in_forms_and_links(browser):
    page = browser.get(f"/tasks?{QUERY}").text
    assert listed(page) == ["both"]
    assert f'href="/tasks?{QUERY}&health=paused"' in html.unescape(page)
    for text in (page, browser.get(f"/forecast?{QUERY}").text):
        assert [attrs["value"] for _, attrs in Tags(text).found if attrs.get("name") == "label"] == BOTH
    assert "No runs in this period" in browser.get("/forecast?label=shard:1&label=round:zz").text


def test_an_action_on_all_matching_tasks_uses_all_labels(client, send):
    send("/tasks/selection", action="delete", matching=f"/tasks?{QUERY}")
    assert names(client, "") == ["round", "shard"]


def test_actions_of_pages_reject_a_repeated_filter(client, send):
    assert send("/tasks/selection", action="delete", matching="/tasks?q=both&q=o").status_code == 400
    for address in (
        "/tasks/selection?action=delete&cause=a&cause=b",
        "/tasks/resume-all?note=a&note=b",
        "/runs/cancel?state=waiting&state=running",
        "/runs/retry?q=o&q=both",
    ):
        assert send(address).status_code == 400, address
    assert names(client, "") == sorted(LABELS)
