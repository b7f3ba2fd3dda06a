"""Runs of a connected app during silences: of the broker, of the app, and of Punctual's workers."""

from datetime import timedelta

import pytest
from support.stack import parse

LONG_STEP = 2.5
"""Seconds between two steps during a long wait."""


@pytest.fixture
def shop(system):
    return system.add_app()


def send(system, text, seconds=0, **fields):
    return system.create(target="shop.note", args=[text, seconds], **fields)


def outcomes(runs):
    return [(run["state"], run["attempt"]) for run in runs]


@pytest.mark.slow
def test_runs_before_and_during_an_outage_of_the_broker_succeed_once(system, shop):
    tasks = [send(system, "long", 20), send(system, "longer", 30)]
    system.settle()
    tasks += [send(system, f"queued{number}") for number in range(3)]
    system.run_for(5, LONG_STEP)
    shop.disconnect()
    with system.broker.outage():
        tasks.append(send(system, "due"))
        system.run_for(82.5, LONG_STEP)  # longer than the silence after which a run counts as lost
    returned = system.clock.now()
    system.run_for(4)  # Punctual is back before the app, and its canary at 90 s succeeds
    shop.reconnect()
    runs = system.ended(*tasks)
    assert outcomes(runs) == [("succeeded", 1)] * 6
    assert parse(runs[-1]["started_at"]) - returned < timedelta(seconds=10)
    assert sorted(shop.notes) == ["due", "long", "longer", "queued0", "queued1", "queued2"]


@pytest.mark.slow
def test_no_run_is_lost_or_repeated_while_the_app_has_no_broker_for_30_seconds(system, shop):
    texts = [f"run{number}" for number in range(6)]
    tasks = [send(system, text, 1) for text in texts]
    system.run_for(1)
    assert shop.busy
    assert shop.fetched
    shop.disconnect()
    system.run_for(30, LONG_STEP)
    shop.reconnect()
    assert outcomes(system.ended(*tasks)) == [("succeeded", 1)] * 6
    assert sorted(shop.notes) == texts


@pytest.mark.slow
def test_a_run_whose_message_expired_starts_within_10_seconds_of_the_brokers_return(system, shop):
    shop.disconnect()
    task = send(system, "tea")
    system.run_for(30, LONG_STEP)
    assert system.broker.lose("shop") == 1
    system.run_for(10, LONG_STEP)
    shop.reconnect()
    assert outcomes(system.ended(task, within=9)) == [("succeeded", 1)]
    assert shop.notes == ["tea"]


@pytest.mark.slow
def test_runs_that_wait_behind_a_long_one_start_once(system):
    shop = system.add_app(processes=1)
    tasks = [send(system, "long", 45)]
    system.settle()
    texts = [f"run{number}" for number in range(6)]
    tasks += [send(system, text) for text in texts]
    assert outcomes(system.ended(*tasks, within=50, step=LONG_STEP)) == [("succeeded", 1)] * 7
    assert sorted(shop.notes) == ["long", *texts]


@pytest.mark.slow
def test_a_run_is_not_repeated_while_all_processes_of_punctual_are_busy(system, shop):
    task = send(system, "long", 80, timeout=120)
    system.settle()
    system.worker.processes = 1
    system.worker.durations["debug.echo"] = 70
    system.create(timeout=120)
    system.run_for(67.5, LONG_STEP)
    assert len(system.broker.queues["punctual"]) > 15, "the heartbeats wait, and become rarer without an answer"
    assert outcomes(system.ended(task, within=20, step=LONG_STEP)) == [("succeeded", 1)]
    assert shop.notes == ["long"]


@pytest.mark.slow
def test_the_run_of_a_silent_app_is_lost_after_a_minute(system, shop):
    task = send(system, "long", 600, retry={"max_lost": 0})
    system.settle()
    shop.is_silent = True
    [run] = system.ended(task, within=70, step=LONG_STEP)
    assert (run["state"], run["reason"]) == ("failed", "lost")
    assert parse(run["finished_at"]) - parse(run["started_at"]) > timedelta(seconds=60)


def test_runs_survive_a_purge_and_start_with_the_present_arguments(system, shop):
    shop.is_silent = True
    purged = [send(system, "purged"), send(system, "precious", retry={"max_lost": 0})]
    system.settle()
    assert system.broker.lose("shop") == 2
    changed = send(system, "old", schedule={"type": "once", "at": system.clock.at(86400)})
    system.post(f"/tasks/{changed['id']}/run")
    system.settle()
    system.patch(f"/tasks/{changed['id']}", args=["new"])
    shop.is_silent = False
    system.work()
    assert shop.notes == ["new"], "the changed run keeps its place in the queue"
    assert outcomes(system.ended(*purged, changed, within=30, step=2)) == [("succeeded", 1)] * 3
    assert shop.notes == ["new", "purged", "precious"]


def run_without_workers(system, seconds_of_run=0):
    """Let a task for every 2 s run while the only worker is dead for 20 s. Return the task."""
    task = send(system, "often", seconds_of_run, schedule={"type": "interval", "every": 2}, overlap="skip")
    system.run_for(4)
    system.worker.kill()
    system.run_for(20, 2)
    return task


def skipped_since(system, task, since):
    return [run for run in system.runs(task) if run["state"] == "skipped" and parse(run["scheduled_for"]) > since]


@pytest.mark.thorough
@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("is_restarted", [True, False])
def test_no_slot_is_skipped_while_returning_workers_read_the_reports(system, is_restarted):
    task = run_without_workers(system)
    assert len(skipped_since(system, task, system.clock.start)) >= 8
    returned_at = system.clock.now()
    backlog = system.broker.hold("punctual")
    if is_restarted:
        system.add_worker()
    else:  # it was only frozen, so its reading of an old heartbeat shows the delay
        system.worker.is_silent = False
        system.broker.deliver("punctual", [backlog.pop(0) for _ in range(3)])
    system.work()
    for _ in range(8):
        system.advance(1)
        system.tick()
        for app in system.apps:
            app.step()
        backlog += system.broker.hold("punctual")
        system.work()
    system.broker.deliver("punctual", backlog)
    system.run_for(12)

    assert not skipped_since(system, task, returned_at)
    assert {run["state"] for run in system.runs(task)[:-1] if parse(run["scheduled_for"]) > returned_at} == {
        "succeeded"
    }


@pytest.mark.slow
@pytest.mark.usefixtures("shop")
def test_a_run_that_is_really_open_skips_slots_once_the_reports_are_read(system):
    task = run_without_workers(system, 100)
    returned_at = system.clock.now()
    system.add_worker()
    system.run_for(10)

    assert len(skipped_since(system, task, returned_at)) >= 4


@pytest.mark.slow
@pytest.mark.usefixtures("shop")
def test_a_held_slot_is_skipped_once_the_reports_show_that_it_really_overlaps(system):
    task = run_without_workers(system, 100)
    system.advance(2)
    system.add_worker()
    system.tick()  # before the first report is read
    [held] = [run for run in system.runs(task) if run["waits_for"] == "run"]
    system.run_for(12, 2)

    outcomes = {run["id"]: (run["state"], run["reason"]) for run in system.runs(task)}
    assert outcomes[held["id"]] == ("skipped", "overlap")
    assert set(outcomes.values()) == {("running", None), ("skipped", "overlap")}
