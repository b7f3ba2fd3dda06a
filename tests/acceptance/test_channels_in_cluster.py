"""Channels and pings with real processes. Web does not get their URLs."""

import json

import pytest
from click.testing import CliRunner
from support import chat_services, jobs
from support.receivers import module_receiver  # noqa: F401 - the fixture `receiver`
from support.stack import at
from support.stores import BROKER, poll

from punctual.cli.__main__ import main

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    with chat_services.serving(tmp_path_factory.mktemp("services")) as server:
        yield server


@pytest.fixture(scope="module")
def stack(make_stack, services, receiver):
    stack = make_stack(BROKER)
    stack.start("web")
    stack.env |= services.settings | {
        "PUNCTUAL_NOTIFY_CHANNELS": "discord,pager,slack",
        "PUNCTUAL_PING_URL": f"{receiver.url}/{chat_services.TOKEN}",
        "PUNCTUAL_HTTP_NO_PROXY": "127.0.0.1",
        "PUNCTUAL_PUBLIC_URL": "https://punctual.example.com",
    }
    stack.start("beat")
    poll(stack.start("worker").ready, within=120, every=0.2)
    stack.wait_ready()
    yield stack
    stack.stop_all()


def punctual(stack, words):
    key = stack.api.headers["Authorization"].split()[1]
    env = {"PUNCTUAL_URL": str(stack.api.base_url).partition("/api/")[0], "PUNCTUAL_KEY": key}
    result = CliRunner().invoke(main, ["notifications", *words.split()], env=env)
    return result.exit_code, result.output


def age_unclaimed_notifications(stack):
    """End the time for which a beat leaves notifications to the workers. Return their number."""
    statement = """
        UPDATE runs SET fired_at = fired_at - interval '1 min'
        WHERE target = 'punctual.channel' AND finished_at IS NULL
    """
    with jobs.connect(stack) as connection:
        return connection.execute(statement).rowcount


def test_a_worker_sends_tests_and_a_beat_reports_that_no_worker_is_left(stack, services, receiver):
    poll(lambda: "channel slack" in punctual(stack, "contacts")[1], within=60, every=0.5)
    code, output = punctual(stack, "test")
    assert (code, output.count("delivered")) == (0, 3), output
    services.refusals = [(404, "no_service")]
    assert punctual(stack, "test --channel slack")[0] == 3
    assert "404 (no_service)" in punctual(stack, "list")[1]
    code, output = punctual(stack, "test --channel slack --channel discord")
    assert (code, output.count("delivered")) == (0, 2), output
    poll(lambda: receiver.seen, within=120, every=0.5)

    stack.stop("worker")
    services.accepted.clear()
    stack.create(name="unattended", target="debug.echo", schedule={"type": "once", "at": at(0)})
    poll(lambda: age_unclaimed_notifications(stack), within=60, every=0.5)
    poll(lambda: len(services.accepted) == 3, within=60, every=0.5)
    assert all("unattended is late" in json.dumps(bodies) for bodies in services.accepted.values())
    for name, number in stack.nodes:
        assert chat_services.TOKEN not in stack.tail(name, number, lines=100_000)
