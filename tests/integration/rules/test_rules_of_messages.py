"""Lost and doubled messages, and silent workers. A receiver counts the calls."""

import random
from collections import Counter
from datetime import timedelta

import pytest
from support.stack import parse


@pytest.fixture
def system_settings():
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"}


def calls(receiver):
    return Counter(path.removeprefix("/") for path, _, _ in receiver.seen)


def create_calls(system, receiver, paths, **fields):
    body = {"target": "http.request", "schedule": {"type": "now"}} | fields
    return system.create_all([body | {"kwargs": {"url": f"{receiver.url}/{path}"}} for path in paths])


def outcomes(system):
    runs = system.runs_of_target("http.request")
    return Counter((run["state"], run["attempt"]) for run in runs)


def test_runs_that_waited_for_a_worker_survive_a_purge_and_use_a_replaced_token(system, receiver):
    system.worker.is_silent = True
    paths = [str(number) for number in range(20)]
    create_calls(system, receiver, paths)
    system.settle()
    assert system.broker.lose("default")
    [changed] = create_calls(system, receiver, ["old-token"])
    system.settle()
    assert outcomes(system) == {("queued", 1): 21}
    system.patch(f"/tasks/{changed['id']}", kwargs={"url": f"{receiver.url}/new-token"})
    system.worker.is_silent = False
    system.run_until(lambda: outcomes(system) == {("succeeded", 1): 21}, step=0.25)
    assert calls(receiver) == Counter([*paths, "new-token"])


def test_each_run_executes_once_if_messages_are_dropped_doubled_delayed_and_reordered(system, receiver):
    chance = random.Random(48)
    system.add_worker()
    system.worker.durations["http.request"] = 1  # so that copies also arrive while their run executes
    paths = [str(number) for number in range(30)]
    create_calls(system, receiver, paths[:20])  # these share messages
    system.tick()
    for path in paths[20:]:
        create_calls(system, receiver, [path])
        system.tick()
    messages = system.broker.hold("default")
    copies = [chance.randint(0, 3) for _ in messages]
    assert set(copies) == {0, 1, 2, 3}
    arrivals = [[] for _ in range(10)]  # some arrive after the sweep has taken their runs
    for message, count in zip(messages, copies, strict=True):
        for _ in range(count):
            chance.choice(arrivals).append(message)
    for arriving in arrivals:
        system.broker.deliver("default", arriving)
        system.run_for(0.5, step=0.5)
    system.run_until(lambda: outcomes(system) == {("succeeded", 1): 30}, within=5)
    assert calls(receiver) == Counter(paths)


def test_a_doubled_message_starts_one_attempt(system, receiver):
    system.worker.durations["http.request"] = 1
    [task] = create_calls(system, receiver, ["once"])
    system.tick()
    system.broker.double("default")
    [run] = system.ended(task)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    assert calls(receiver) == {"once": 1}


def test_a_worker_that_sends_heartbeats_keeps_a_long_run(system):
    system.worker.durations["debug.echo"] = 12
    [run] = system.ended(system.create(), within=12, step=2)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    assert parse(run["finished_at"]) - parse(run["started_at"]) == timedelta(seconds=12)


def test_another_worker_repeats_the_run_of_a_silent_worker_within_10_seconds(system):
    system.run_for(6, step=2)  # a new beat rescues nothing
    system.worker.durations["debug.echo"] = 1
    task = system.create()
    system.settle()
    system.worker.is_silent = True
    other = system.add_worker()
    system.ended(task, within=10)
    system.worker.is_silent = False
    system.settle()  # its late result changes nothing
    [run] = system.runs(task)
    assert (run["state"], run["worker"]) == ("succeeded", other.name)
    assert [attempt["outcome"] for attempt in system.attempts(run)] == ["lost", "succeeded"]
