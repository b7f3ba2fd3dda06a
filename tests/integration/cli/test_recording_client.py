"""The client for tests of other people's code."""

import os

import pytest

import punctual
from punctual.errors import Rejected
from punctual.testing import recording

REMINDER = {"target": "debug.echo", "schedule": {"type": "once", "in": 3600}, "labels": {"user": "7"}}


def use(url):
    with punctual.Client(url, os.environ["PUNCTUAL_ADMIN_KEY"]) as client:
        seen = [client.put_task("a/é", REMINDER), client.pause_task("a/é", "why")]
        seen += [client.put_task("a/é", REMINDER | {"args": [1]}), client.change_task("a/é", {"priority": 1})]
        seen += [client.create_task(REMINDER | {"name": "b", "labels": {}}), *client.tasks(label="user:7")]
        with pytest.raises(Rejected, match="Another task has this name"):
            client.create_task(REMINDER | {"name": "b"})
        client.delete_task("b")
        with pytest.raises(Rejected, match="no task"):
            client.get_task("b")
    return [[task[name] for name in ("name", "state", "note", "args", "priority", "version")] for task in seen]


def test_the_recording_client_answers_like_the_server_and_sends_nothing(url, client):
    with recording() as recorded:
        answers = use(url)
    assert client.get("/api/v1/tasks").json["items"] == []
    assert recorded.requests[0] == ("PUT", "/tasks/by-name/a/é", REMINDER)
    assert [task["name"] for task in recorded.tasks()] == ["a/é"]
    assert answers == use(url)


def test_other_requests_need_a_prepared_response():
    with recording() as recorded:
        with pytest.raises(NotImplementedError, match="GET /stats"):
            recorded.get("/stats")
        recorded.responses["GET /stats"] = {"runs": 1}
        assert recorded.get("/stats") == {"runs": 1}
