"""The API, the client and the command line list the tasks of one queue."""

from support.callers import KEY

from punctual import Client
from punctual.testing import RecordingClient

TASK = {"target": "debug.echo", "schedule": {"type": "manual"}}


def test_the_command_line_filters_by_queue_and_keeps_its_columns(punctual, register):
    register(name="central")
    register(name="remote", queue="web2")
    heading, row = punctual("tasks", "list", "--queue", "web2").stdout.splitlines()
    assert heading.split() == ["ID", "NAME", "STATE", "TARGET", "SCHEDULE", "NEXT", "RUN", "HEALTH"]
    assert row.split()[1] == "remote"


def test_the_command_line_warns_about_two_queues(punctual):
    assert "Only its last value" in punctual("tasks", "list", "--queue", "a", "--queue", "b").stderr


def test_the_client_and_its_fake_filter_by_queue(url):
    for api in (Client(url, KEY), RecordingClient()):
        with api:
            api.create_task(TASK | {"name": "central"})
            moved = api.create_task(TASK | {"name": "remote"})
            api.change_task(moved["id"], {"queue": "web2"})
            assert [task["name"] for task in api.tasks(queue="web2")] == ["remote"]


def test_the_filter_does_not_widen_a_restricted_key(make_key, register, url):
    register(name="central")
    register(name="remote", queue="web2")
    with Client(url, make_key(queues=["web2"])["key"]) as api:
        assert list(api.tasks(queue="default")) == []
        assert [task["name"] for task in api.tasks(queue="web2")] == ["remote"]
