"""A beat fires a burst before its slot, and commits at the slot."""

import threading
from datetime import timedelta

import pytest
import redis
from sqlalchemy import text, update
from support import early_bursts
from support.early_bursts import MIN_TASKS, ids
from support.firing import reread

from app import db
from app.db import pools
from app.dispatch import early_firing
from app.enums import TaskState
from app.models import Run, Task
from app.runs import cancelling
from app.tasks import lifecycle
from app.tasks.actions import bulk_retries, extra_runs
from app.tasks.pauses import pausing
from beat import redbeat_entries
from beat.routines import forerunner

pytestmark = pytest.mark.real_clock

bursts = early_bursts.bursts

COUNT = forerunner.MAX_PARTS * MIN_TASKS
END_IF_FROZEN = early_firing._END_IF_FROZEN
HOUR = timedelta(hours=1)


def entry_of(client, task):
    return client.zscore(redbeat_entries.schedule_key(task.bucket), f"{redbeat_entries.prefix(task.bucket)}{task.id}")


def test_a_burst_is_invisible_until_its_slot_and_then_needs_no_firing(bursts, redis_client, postbox):
    tasks = bursts.create(COUNT)
    bursts.look_ahead()
    assert len(bursts.beat.forerunner.parts) == forerunner.MAX_PARTS
    bursts.move_to(bursts.slot - timedelta(milliseconds=1))
    assert (bursts.runs(), postbox.sent, reread(tasks[0]).next_run_at) == ([], [], bursts.slot)
    bursts.commit()
    assert {(run.state, run.fired_at) for run in bursts.runs()} == {("queued", bursts.slot)}
    assert bursts.fired() == ids(tasks)
    assert sorted(postbox.runs) == sorted(run.id for run in bursts.runs())
    assert {entry_of(redis_client, task) for task in tasks} == {(bursts.slot + HOUR).timestamp()}
    bursts.move_to(bursts.slot + timedelta(minutes=1))
    assert bursts.beat.entries.due(bursts.beat.leases.held_buckets(), bursts.now, 100).tasks == {}
    assert redis_client.keys("*:safeguards") == []


def test_few_tasks_and_a_distant_burst_are_not_fired_early(bursts):
    bursts.create(MIN_TASKS - 1)
    bursts.create(COUNT, schedule={"type": "once", "at": (bursts.now + timedelta(seconds=7)).isoformat()})
    bursts.look_ahead()
    assert not bursts.beat.forerunner.parts


def pause(session, now, task):
    pausing.pause(session, now, task.id, None)


def delete(session, now, task):
    lifecycle.delete(session, now, task.id)


def postpone(session, now, task):
    lifecycle.change(session, now, task.id, {"schedule": {"type": "once", "at": (now + HOUR).isoformat()}})


@pytest.mark.parametrize("change", [pause, delete, postpone])
def test_a_late_change_is_honoured_and_only_its_part_is_fired_at_the_slot(bursts, postbox, change):
    changed, *others = bursts.create(COUNT)
    bursts.look_ahead()
    bursts.move_to(bursts.slot - timedelta(milliseconds=1))
    with db.transaction() as session:
        change(session, bursts.now, changed)
    bursts.wait_for_parts(forerunner.MAX_PARTS - 1)
    bursts.commit()
    assert len(bursts.runs()) == COUNT - MIN_TASKS
    bursts.beat.tick()
    assert bursts.fired() == ids(others)
    assert len(postbox.runs) == len(set(postbox.runs)) == COUNT - 1


@pytest.mark.thorough
def test_a_part_that_gave_way_is_fired_early_again_if_there_is_time(bursts):
    paused, *others = bursts.create(2 * COUNT)
    bursts.look_ahead()
    with db.transaction() as session:
        pause(session, bursts.now, paused)
    bursts.wait_for_parts(forerunner.MAX_PARTS - 1)
    bursts.look_ahead()
    bursts.commit()
    assert bursts.fired() == ids(others)


@pytest.mark.thorough
def test_a_change_of_many_tasks_ends_the_early_firing_of_their_slot(bursts):
    tasks = bursts.create(2 * COUNT)
    bursts.look_ahead()
    with db.transaction() as session:
        session.execute(update(Task).values(description="the first batch of a bulk action"))
    bursts.wait_for_parts(0)
    bursts.look_ahead()
    assert not bursts.beat.forerunner.parts
    bursts.move_to(bursts.slot)
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)


@pytest.mark.thorough
def test_a_manual_run_just_before_the_slot_counts_for_the_overlap_policy(bursts):
    busy, *_ = bursts.create(MIN_TASKS, overlap="skip")
    bursts.look_ahead()
    with db.transaction() as session:
        extra_runs.run(session, bursts.now, busy.id, None, None)
    bursts.commit()
    bursts.beat.tick()
    assert {run.task_id for run in bursts.runs() if run.state == "skipped"} == {busy.id}


@pytest.mark.thorough
def test_a_retry_just_before_the_slot_counts_for_the_overlap_policy(bursts):
    busy, *_ = bursts.create(MIN_TASKS, overlap="skip")
    with db.transaction() as session:
        failed = extra_runs.run(session, bursts.now, busy.id, None, None)
        session.execute(update(Run).values(state="failed", finished_at=bursts.now))
    bursts.look_ahead()
    with db.transaction() as session:
        bulk_retries.retry_one(session, bursts.now, failed.id)
    bursts.commit()
    bursts.beat.tick()
    assert {run.task_id for run in bursts.runs() if run.state != "queued"} == {busy.id}


@pytest.mark.thorough
def test_a_frozen_beat_releases_its_tasks_before_a_change_stops_waiting(bursts, monkeypatch):
    thawed, is_frozen = threading.Event(), threading.Event()
    monkeypatch.setattr(early_firing, "_OWN_ID", lambda *_: (is_frozen.set(), thawed.wait()))
    monkeypatch.setattr(early_firing, "_END_IF_FROZEN", END_IF_FROZEN)
    task, *_ = bursts.create(MIN_TASKS)
    bursts.beat.tick()
    try:
        assert is_frozen.wait(60)
        with db.transaction() as session:
            session.execute(text("SET LOCAL lock_timeout = '30s'"))  # half of the timeouts in tests
            pause(session, bursts.now, task)
    finally:
        thawed.set()
    assert reread(task).state == TaskState.PAUSED


@pytest.mark.thorough
def test_tasks_that_depend_on_more_than_their_row_are_fired_at_the_slot(bursts, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="app.*@app")
    plain = bursts.create(MIN_TASKS, overlap="skip")
    [of_app], [busy] = bursts.create(1, target="app.job", queue="app"), bursts.create(1, overlap="skip")
    with db.transaction() as session:
        running = extra_runs.run(session, bursts.now, busy.id, None, None)
    bursts.look_ahead()
    with db.transaction() as session:
        cancelling.cancel(session, bursts.now, running.id)
    bursts.commit()
    assert bursts.fired() == ids(plain)
    bursts.beat.tick()
    assert {run.task_id for run in bursts.runs() if run.state == "queued"} == ids([*plain, of_app, busy])


@pytest.mark.thorough
def test_tasks_with_a_calendar_or_an_interval_from_the_end_are_fired_at_the_slot(bursts, client):
    assert client.put("/api/v1/calendars/always", json={"weekend": []}).status_code == 201
    plain = bursts.create(MIN_TASKS)
    hourly = {"type": "interval", "every": 3600, "anchor": bursts.slot.isoformat()}
    others = bursts.create(1, schedule=hourly | {"from_end": True}, overlap="skip")
    daily = {"type": "rrule", "rule": "FREQ=DAILY", "starts": bursts.slot.isoformat(), "timezone": "UTC"}
    others += bursts.create(1, schedule=daily | {"calendar": "always"})
    bursts.look_ahead()
    bursts.commit()
    assert bursts.fired() == ids(plain)
    bursts.beat.tick()
    assert bursts.fired() == ids(plain + others)


def test_the_next_beat_fires_the_burst_of_one_that_died_before_its_commit(bursts, monkeypatch):
    tasks = bursts.create(COUNT)
    bursts.look_ahead()
    dead = bursts.beat
    monkeypatch.setattr(dead.entries, "set_safeguard", lambda *_: None)
    dead.forerunner.stop()
    dead.forerunner.join()
    dead.leases.release()
    bursts.beat = bursts.add_beat()
    bursts.move_to(bursts.slot + forerunner.SAFEGUARD_AFTER)
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)


@pytest.mark.thorough
def test_the_burst_of_a_beat_that_stops_is_due_on_time(bursts):
    tasks = bursts.create(COUNT)
    bursts.look_ahead()
    bursts.beat.forerunner.stop()
    bursts.beat.forerunner.join()
    bursts.move_to(bursts.slot)
    assert bursts.runs() == []
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)


@pytest.mark.thorough
def test_a_burst_is_fired_on_time_after_its_connections_were_lost(bursts):
    tasks = bursts.create(COUNT)
    bursts.look_ahead()
    with db.transaction() as session:
        writers = "backend_xid IS NOT NULL AND datname = current_database()"
        session.execute(text(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {writers}"))
    bursts.wait_for_parts(0)
    bursts.move_to(bursts.slot)
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)


@pytest.mark.thorough
def test_a_burst_is_committed_and_sent_once_although_redis_fails(bursts, postbox, monkeypatch):
    def fail(*_):
        raise redis.ConnectionError

    tasks = bursts.create(COUNT, schedule={"type": "once", "at": bursts.slot.isoformat()})
    monkeypatch.setattr(bursts.beat.entries, "set_safeguard", fail)
    bursts.look_ahead()
    bursts.commit()
    bursts.beat.tick()
    assert (bursts.fired(), len(postbox.runs)) == (ids(tasks), COUNT)
    assert reread(tasks[0]).state == TaskState.COMPLETED


@pytest.mark.thorough
def test_a_burst_is_fired_at_its_slot_if_connections_are_scarce(bursts, monkeypatch):
    tasks = bursts.create(COUNT)
    monkeypatch.setattr(pools, "FREE_AFTER_FURTHER", 10_000)
    db.engines().dispose()
    bursts.look_ahead()
    assert not bursts.beat.forerunner.parts
    bursts.move_to(bursts.slot)
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)
    db.engines().dispose()


@pytest.mark.thorough
def test_runs_that_the_broker_refuses_are_pending(bursts, postbox):
    postbox.takes = False
    bursts.create(COUNT)
    bursts.look_ahead()
    bursts.commit()
    assert [run.state for run in bursts.runs()] == ["pending"] * COUNT


@pytest.mark.thorough
def test_runs_with_a_limit_wait_for_it_and_wake_the_admitter(bursts, client, postbox):
    assert client.put("/api/v1/limits/api", json={"concurrency": 1, "per_second": None}).status_code == 201
    bursts.create(COUNT, limit="api")
    bursts.look_ahead()
    assert not bursts.beat.admitter.next_checks
    bursts.commit()
    assert ([run.waits_for for run in bursts.runs()], postbox.sent) == (["limit"] * COUNT, [])
    assert list(bursts.beat.admitter.next_checks) == ["api"]


@pytest.mark.thorough
def test_the_rest_of_a_very_large_burst_is_fired_at_its_slot(bursts, monkeypatch):
    monkeypatch.setattr(forerunner, "MAX_PART_SIZE", 10)
    tasks = bursts.create(200)
    bursts.look_ahead()
    bursts.look_ahead()
    bursts.commit()
    assert len(bursts.runs()) == forerunner.MAX_PARTS * 10
    bursts.beat.tick()
    assert bursts.fired() == ids(tasks)
