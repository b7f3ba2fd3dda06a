"""After a lost connection to a Redis broker, each Celery call that a worker held runs once."""

import os
import signal
from collections import Counter

import pytest
import redis
from support.stores import poll

from drill import tcp_proxy

pytestmark = pytest.mark.parametrize("stack", ["redis"], indirect=True)

WITHIN = 15

MODULE = """
import os
import time
from pathlib import Path
from celery import shared_task

FOLDER = Path(__file__).parent

@shared_task(name="note", ignore_result=True)
def note(name, gate=""):
    with (FOLDER / "notes").open("a") as file:
        file.write(f"{name}\\n")
    while not (FOLDER / gate).exists():
        time.sleep(0.05)
    (FOLDER / f"{name}.done").touch()

@shared_task(name="limited", rate_limit="2/s", ignore_result=True)
def limited(name):
    note(name)
"""


@pytest.fixture
def link(stack, tmp_path):
    """The link between the broker and a worker with two processes."""
    (tmp_path / "notes.py").write_text(MODULE)
    (tmp_path / "notes").touch()
    path = os.pathsep.join([str(tmp_path), stack.env.get("PYTHONPATH", "")])
    link, url = tcp_proxy.server(stack.env["BROKER_URL"])
    stack.start_worker(
        options="--concurrency=2 --prefetch-multiplier=4",
        PUNCTUAL_TASK_MODULES="notes",
        PYTHONPATH=path,
        BROKER_URL=url,
    )
    yield link
    stack.stop("worker")
    link.close()


def call(stack, task, *args, **options):
    stack.app.send_task(task, args, queue="punctual", **options)


def notes(folder):
    return Counter((folder / "notes").read_text().split())


def calls_in_broker(stack):
    """Return the calls that wait in the queue, and the unacknowledged ones."""
    with redis.Redis.from_url(stack.env["BROKER_URL"]) as client:
        pipeline = client.pipeline().lrange("punctual", 0, -1).hvals("punctual:unacked")
        return [[each for each in messages if b'"note"' in each] for messages in pipeline.execute()]


def wait_for_loss(stack, number=1):
    poll(lambda: stack.tail("worker", lines=1000).count("Connection to broker lost") >= number, within=WITHIN)


def test_held_running_and_finished_calls_each_run_once_after_two_outages(stack, link, tmp_path):
    call(stack, "note", "finishes", "outage")
    call(stack, "note", "continues", "end")
    poll(lambda: len(notes(tmp_path)) == 2, within=WITHIN)
    for number in range(10):
        call(stack, "note", f"countdown{number}", countdown=4)
        call(stack, "limited", f"limited{number}")
    call(stack, "note", "waits")
    poll(lambda: any("waits" in each["args"] for each in stack.control("reserved")), within=WITHIN, every=0.2)

    with link.cut():
        wait_for_loss(stack)
        (tmp_path / "outage").touch()
        poll((tmp_path / "finishes.done").exists, within=WITHIN)
    poll(lambda: len(notes(tmp_path)) > 3, within=WITHIN)
    with link.cut():
        wait_for_loss(stack, 2)
    poll(lambda: len(notes(tmp_path)) == 23, within=WITHIN)
    (tmp_path / "end").touch()

    poll(lambda: calls_in_broker(stack) == [[], []], within=WITHIN)
    assert set(notes(tmp_path).values()) == {1}


def test_a_worker_that_stops_after_the_outage_returns_only_its_unfinished_calls(stack, link, tmp_path):
    call(stack, "note", "finishes", "stopping")
    call(stack, "note", "later", countdown=600)
    poll(lambda: notes(tmp_path) and stack.control("scheduled"), within=WITHIN, every=0.2)
    with link.cut():
        wait_for_loss(stack)
        stack.nodes["worker", 1].kill(signal.SIGTERM)
        poll(lambda: "Warm shutdown" in stack.tail("worker", lines=1000), within=WITHIN)
    (tmp_path / "stopping").touch()
    assert stack.nodes["worker", 1].container.wait(WITHIN) == 0

    [waiting], unacknowledged = calls_in_broker(stack)
    assert b"later" in waiting
    assert unacknowledged == []
    with stack.app.connection() as connection:
        connection.default_channel.queue_purge("punctual")
