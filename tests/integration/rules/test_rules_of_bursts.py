"""A beat that needs over 10 s for a burst misses no slot, and other work yields to it."""

from collections import Counter
from datetime import datetime, timedelta
from unittest import mock
from uuid import UUID

import pytest
from sqlalchemy import select
from support.system import beat

from app import db, forecast
from app.dispatch import firing, outbox, publishing
from app.models import Task
from app.monitoring import bursts
from app.obstacles import survey
from app.tasks.fields import columns
from beat import pacing
from beat.chores import obstacles
from beat.routines import forecaster

TASKS = 8
NEVER_LATE = {"target": "debug.echo", "catchup": {"policy": "none"}}


@pytest.fixture
def burst(system, monkeypatch):
    """Return a function that creates due tasks, of which the beat fires one in each tick."""
    of_canaries = db.run_in_transaction(lambda session: set(session.scalars(select(Task.bucket))))
    monkeypatch.setattr(columns, "bucket", lambda _: min(set(range(16)) - of_canaries))
    for size in ("INITIAL_SIZE", "MIN_SIZE", "MAX_SIZE"):
        monkeypatch.setattr(pacing, size, 1)

    def create(**fields):
        schedule = {"type": "interval", "every": 3600, "anchor": system.clock.at(1)}
        tasks = system.create_all([NEVER_LATE | {"schedule": schedule} | fields] * TASKS)
        system.tick()
        system.advance(1)
        return tasks

    return create


def fire_slowly(system, tasks, seconds=2.5):
    """Fire some tasks, each of which takes the beat these seconds."""
    for _ in range(tasks):
        with mock.patch.object(beat, "MAX_TICKS", 1):
            system.beat.fire()
        system.beat.scheduler.node.announce()
        system.advance(seconds)


def outcomes(system, tasks):
    return Counter(run["reason"] or run["state"] for run in system.ended(*tasks))


def test_a_busy_beat_misses_no_slot(system, burst):
    tasks = burst()
    fire_slowly(system, TASKS)
    assert outcomes(system, tasks) == {"succeeded": TASKS}


@pytest.mark.parametrize("overlap", ["skip", "queue", "allow", "cancel"])
def test_a_busy_beat_runs_only_the_latest_of_several_late_slots(system, burst, overlap):
    first_slot = system.clock.now() + timedelta(seconds=1)
    schedule = {"type": "interval", "every": 12, "anchor": first_slot.isoformat()}
    tasks = burst(schedule=schedule, catchup={"policy": "latest"}, overlap=overlap)
    fire_slowly(system, TASKS - 1, seconds=5)
    waiting = next(task for task in tasks if not system.runs(task))
    with db.transaction() as session:
        assert bursts.busy_since(session, db.now(session))
        firing.record_due(session, db.now(session), [UUID(waiting["id"])])
    [run] = system.runs(waiting)
    delay = datetime.fromisoformat(run["scheduled_for"]) - first_slot
    assert (round(delay.total_seconds()), run["state"], run["missed"]) == (24, "pending", 2)


def test_a_late_slot_with_the_policy_all_waits_for_an_open_run(system, burst):
    tasks = burst(catchup={"policy": "all"}, overlap="skip")
    for _ in range(TASKS - 1):
        fire_slowly(system, 1, seconds=0)
        system.work()
        system.advance(2.5)
    [last] = [task for task in tasks if not system.runs(task)]
    system.worker.durations["debug.echo"] = 1
    by_hand = system.post(f"/tasks/{last['id']}/run")
    with db.transaction() as session:  # not by a tick, because that would fire the slot too
        messages = outbox.reserve_run(session, UUID(by_hand["id"]))
    publishing.send(system.beat.scheduler.publisher.publish, messages)
    system.work()
    assert [run["state"] for run in system.runs(last)] == ["running"]
    fire_slowly(system, 1)
    assert outcomes(system, [last]) == {"succeeded": 2}


def test_a_busy_beat_still_skips_expired_slots(system, burst):
    tasks = burst(expires=14)
    for _ in tasks:
        fire_slowly(system, 1, seconds=0)
        system.work()
        system.advance(2.5)
    assert outcomes(system, tasks) == {"succeeded": 6, "expired": 2}


def test_an_outage_during_a_burst_makes_the_remaining_slots_missed(system, burst):
    tasks = burst()
    fire_slowly(system, 3)
    system.advance(60)
    system.beat.scheduler.node.announce()  # this thread may be the first to wake up
    fire_slowly(system, TASKS)
    assert outcomes(system, tasks) == {"succeeded": 3, "missed": TASKS - 3}


def test_the_overdue_sweep_leaves_a_burst_to_its_beat_but_fires_a_lost_entry(system, burst, postbox):
    tasks = burst()
    fire_slowly(system, 6)
    without_entry = system.create(schedule={"type": "once", "at": system.clock.at(1)})
    system.advance(4.5)
    fired = firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER)
    assert [str(run.task.id) for run in fired.runs if run.task.target == "debug.echo"] == [without_entry["id"]]
    assert outcomes(system, tasks) == {"succeeded": TASKS}


def test_the_forecast_waits_for_a_burst_but_not_for_ever(system, burst):
    burst()
    fire_slowly(system, 2)
    routine = forecaster.Forecaster(lambda: {0})
    for _ in range(forecaster.MAX_SKIPPED):
        routine.turn()
    assert db.run_in_transaction(forecast.stored) is None
    routine.turn()
    assert db.run_in_transaction(forecast.stored) is not None


@pytest.mark.parametrize(("seconds", "is_stored"), [(2, False), (11, True)])
def test_the_forecast_waits_while_many_fired_runs_can_still_start_in_time(system, monkeypatch, seconds, is_stored):
    monkeypatch.setattr(forecaster, "MANY_RUNS", TASKS)
    system.create_all([{"target": "debug.echo", "schedule": {"type": "now"}}] * TASKS)
    system.tick()
    system.advance(seconds)
    forecaster.Forecaster(lambda: {0}).turn()
    assert (db.run_in_transaction(forecast.stored) is not None) == is_stored


def test_the_search_for_obstacles_slows_down_in_a_burst_but_not_for_ever(system, burst, monkeypatch):
    monkeypatch.setattr(survey, "BATCH", 1)
    monkeypatch.setattr(obstacles, "MAX_SLOW_TURNS", 2)
    [chore] = [chore for thread in system.beat.threads for chore in thread.all if chore.name == "find_obstacles"]
    burst()
    assert chore.step().more
    fire_slowly(system, 2)
    turns = [chore.step() for _ in range(4)]
    assert all(turn.work for turn in turns)
    assert [turn.more for turn in turns] == [False, False, True, True]


@pytest.mark.slow
def test_late_runs_of_a_large_backlog_are_reported_although_it_lasts(system, monkeypatch):
    monkeypatch.setattr(bursts, "LARGE_BACKLOG", 2)
    system.create_all([{"target": "debug.echo", "schedule": {"type": "now"}}] * 3)

    def late_after(seconds):
        for _ in range(seconds // 10):
            system.tick()
            system.advance(10)
        return sum(incident["kind"] == "late" for incident in system.get("/incidents")["items"])

    assert late_after(60) == 0
    assert late_after(80) == 3
