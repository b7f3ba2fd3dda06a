"""A worker that is behind pulls its runs, in batches and fairly."""

from collections import Counter

import pytest
from sqlalchemy import text
from support.stack import parse

from app import db, queries
from app.dispatch import sweep
from app.runs import attempts

NOW = {"type": "now"}


@pytest.fixture
def claims(monkeypatch):
    """Count the statements that claim runs, for messages and for lines."""
    counts = Counter()

    def count(module, kind):
        claim = module.claim
        monkeypatch.setattr(module, "claim", lambda *args, **options: counts.update([kind]) or claim(*args, **options))

    count(attempts, "message")
    count(sweep, "pull")
    return counts


def flood(system, count, **fields):
    return system.create_all([{"target": "debug.echo", "schedule": NOW} | fields] * count)


def started(system):
    """Return the messages of users' runs in the order of their starts."""
    messages = [message for job in system.worker.jobs for message in job.batch.messages]
    return [message for message in messages if message.target.startswith("debug.")]


@pytest.mark.parametrize("fields", [{}, {"target": "debug.fail"}, {"priority": 9}], ids=["same", "other", "urgent"])
def test_a_run_that_is_due_during_a_flood_starts_within_2_seconds(system, fields):
    system.worker.durations["debug.echo"] = 1
    flood(system, 120)
    system.run_for(3)
    [run] = system.ended(system.create(**fields), within=3)
    assert (parse(run["started_at"]) - parse(run["scheduled_for"])).total_seconds() <= 2
    assert len(started(system)) < 30


@pytest.mark.slow
def test_the_oldest_runs_of_a_flood_keep_half_of_the_places_while_newer_ones_arrive(system):
    system.worker.durations["debug.echo"] = 1
    old = {task["id"] for task in flood(system, 40)}
    system.run_for(2)
    system.worker.jobs.clear()
    for _ in range(4):
        flood(system, 4)
        system.run_for(1)
    assert Counter(str(message.reference.task) in old for message in started(system)) == {True: 8, False: 8}


def test_a_backlog_starts_in_the_order_of_all_ten_priorities(system):
    system.worker.is_silent, system.worker.processes = True, 1
    for priority in (3, 9, 0, 6, 1, 8, 5, 2, 7, 4):
        system.create(priority=priority)
        system.tick()
    system.run_for(2)
    system.worker.is_silent = False
    system.run_for(1)
    assert [message.priority for message in started(system)] == list(range(9, -1, -1))


def test_runs_that_fell_due_one_by_one_are_claimed_together_and_their_messages_dropped(system, claims):
    system.worker.is_silent = True
    for _ in range(12):
        flood(system, 1)
        system.tick()
    with db.transaction() as session:
        session.execute(text("UPDATE targets SET duration = '1 ms'"))
    system.advance(2)
    claims.clear()
    system.worker.is_silent = False
    system.work()
    assert Counter(run["state"] for run in system.runs_of_target("debug.echo")) == {"succeeded": 12}
    assert claims == {"pull": 1}
    assert not system.broker.lose("default")


def test_a_worker_that_has_caught_up_receives_its_runs_by_message_again(system, claims):
    system.worker.is_silent = True
    flood(system, 10)
    system.run_for(2)
    system.worker.is_silent = False
    system.run_for(1)
    claims.clear()
    for _ in range(3):
        system.advance(0.5)
        system.ended(system.create(), within=0)
    assert claims["pull"] == 0


def test_a_worker_takes_no_more_runs_than_it_has_processes(system):
    system.worker.is_silent, system.worker.processes = True, 2
    system.worker.durations["debug.echo"] = 60
    flood(system, 24, retry={"max_lost": 0})
    system.run_for(2)
    with db.transaction() as session:
        session.execute(text("UPDATE targets SET duration = '1 ms'"))
    system.worker.is_silent = False
    system.run_for(2)
    assert Counter(run["state"] for run in system.runs_of_target("debug.echo")) == {"running": 2, "queued": 22}
    [queue] = [each for each in system.get("/cluster")["queues"] if each["name"] == "default"]
    assert queue["waiting"] >= 22


def test_the_backlog_for_autoscalers_has_only_runs_that_a_further_worker_could_start(system):
    def count():
        with db.transaction() as session:
            [queue] = [each for each in queries.cluster(session, db.now(session)).queues if each.name == "default"]
        return queue.backlog, queue.async_backlog

    flood(system, 1)
    flood(system, 2, target="http.request", kwargs={"url": "https://example.com/"})
    flood(system, 4, target="debug.fail")
    system.tick()
    backlog, async_backlog = count()
    assert (backlog >= 7, async_backlog) == (True, 2)
    system.worker.targets = [each for each in system.worker.targets if each.name != "debug.fail"]
    system.worker.targets_timer.next_at = system.worker.status_timer.next_at = 0
    system.worker.announce()
    assert count() == (backlog - 4, 2)
    system.worker.stop()
    assert count() == (backlog, 2), "a queue that has scaled to zero needs its first worker"
