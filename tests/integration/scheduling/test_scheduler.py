"""The scheduler of a beat, whose ticks the tests call: syncing entries, firing, rebuilding, and outages."""

from datetime import timedelta

import pytest
import redis
from celery import Celery
from sqlalchemy import select, update
from support.firing import sweep_all

from app import clock, db, errors, settings
from app.dispatch import firing, outbox, planning
from app.models import Run, Task
from app.runs import limits
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing
from beat import buckets, pacing, redbeat_entries, redbeat_sync, scheduler
from beat.chores.repairs import Repairs
from beat.chores.turns import TurnResult
from beat.main import celery_app
from beat.scheduler import PunctualScheduler

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.real_clock]


@pytest.fixture
def start(redis_client, postbox, monkeypatch):
    """Return a function that creates a beat without threads, which sends to a postbox, as if a wake-up had arrived."""
    started = []

    def call():
        scheduler = PunctualScheduler(celery_app, lazy=True)
        scheduler.publisher = postbox
        monkeypatch.setattr(scheduler, "_wait_for_wakeup", lambda *_: True)
        started.append(scheduler)
        return scheduler

    yield call
    for beat in started:
        beat.leases.release()
        beat.wakeups.close()
        beat.entries.client.close()


@pytest.fixture
def beat(start):
    return start()


def create(fields, **changed):
    with db.transaction() as session:
        return lifecycle.create(session, db.now(session), fields(**changed))


def once(fields, seconds):
    with db.transaction() as session:
        at = db.now(session) + timedelta(seconds=seconds)
    return create(fields, schedule={"type": "once", "at": at.isoformat()})


def entries(client):
    return sum(client.zcard(redbeat_entries.schedule_key(bucket)) for bucket in range(settings.load().PUNCTUAL_BUCKETS))


def test_a_new_task_has_an_entry_after_a_tick(beat, fields, redis_client):
    task = once(fields, 3600)
    beat.tick()
    score = redis_client.zscore(
        redbeat_entries.schedule_key(task.bucket), redbeat_entries.prefix(task.bucket) + str(task.id)
    )
    assert score == task.next_run_at.timestamp()
    with db.transaction() as session:
        assert session.get_one(Task, task.id).synced_version == task.version


def test_between_slots_a_beat_syncs_entries_only_sometimes_or_after_a_wake_up(beat, fields, redis_client, monkeypatch):
    monkeypatch.setattr(scheduler, "MAINTENANCE_INTERVAL", 3600)
    monkeypatch.setattr(beat, "_wait_for_wakeup", lambda *_: False)
    beat.tick()
    once(fields, 3600)
    beat.tick()
    assert entries(redis_client) == 0
    monkeypatch.setattr(beat, "_wait_for_wakeup", lambda *_: True)
    beat.tick()
    beat.tick()
    assert entries(redis_client) == 1


@pytest.mark.parametrize(("is_confirmed", "state"), [(True, "queued"), (False, "pending")])
def test_a_fired_run_is_queued_only_if_the_broker_confirms_it(beat, fields, postbox, is_confirmed, state):
    postbox.takes = is_confirmed
    create(fields, schedule={"type": "now"})
    beat.tick()
    beat.tick()
    with db.transaction() as session:
        run = session.scalars(select(Run)).one()
    assert (run.state, run.published_at is not None) == (state, is_confirmed)


def test_a_beat_whose_clock_is_behind_fires_on_time(beat, fields, postbox, monkeypatch):
    machine_time = clock.now
    monkeypatch.setattr(clock, "now", lambda: machine_time() - timedelta(seconds=30))
    beat.node.announce()
    task = create(fields, schedule={"type": "now"})
    beat.tick()
    assert [message.reference.task for message in postbox.sent] == [task.id]


def test_a_due_one_time_task_is_fired_and_its_entry_deleted(beat, fields, postbox, redis_client):
    task = create(fields, schedule={"type": "now"})
    beat.tick()
    assert [message.reference.task for message in postbox.sent] == [task.id]
    assert entries(redis_client) == 0


def test_resuming_a_task_with_a_dense_rule_after_days_does_not_block_the_beat(
    beat, fields, postbox, redis_client, monkeypatch
):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    rule = "FREQ=SECONDLY;INTERVAL=10;BYDAY=MO,TU,WE,TH,FR,SA,SU"
    task = create(fields, schedule={"type": "rrule", "rule": rule, "starts": "2026-01-01T00:00:00Z"})
    with db.transaction() as session:
        now = db.now(session)
        pausing.pause(session, now, task.id, None)
        session.execute(update(Task).where(Task.id == task.id).values(next_run_at=now - timedelta(days=3)))
        session.expire_all()
        pausing.resume(session, now, task.id, "last")
    neighbour = create(fields, schedule={"type": "now"})
    beat.tick()
    assert [message.reference.task for message in postbox.sent] == [neighbour.id]
    assert entries(redis_client) == 0
    firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER)
    beat.tick()
    assert {message.reference.task for message in postbox.sent} == {neighbour.id, task.id}
    assert entries(redis_client) == 1


def test_after_a_failed_firing_the_next_batch_is_small(beat, fields, redis_client, monkeypatch):
    def fail(*_):
        raise errors.Unavailable

    create(fields, schedule={"type": "now"})
    monkeypatch.setattr(scheduler, "ERROR_INTERVAL", 0.01)
    with monkeypatch.context() as patched:
        patched.setattr(scheduler.firing, "fire", fail)
        beat.tick()
    limits = []
    real_due = beat.entries.due
    monkeypatch.setattr(
        beat.entries, "due", lambda entries, now, limit: limits.append(limit) or real_due(entries, now, limit)
    )
    for _ in range(3):
        beat.tick()
    assert entries(redis_client) == 0
    buckets = settings.load().PUNCTUAL_BUCKETS
    assert (limits[0], limits[-1]) == (pacing.MIN_SIZE // buckets, pacing.INITIAL_SIZE // buckets)


def test_the_entry_of_a_recurring_task_moves_to_its_next_slot(beat, fields, postbox, redis_client):
    task = create(fields, schedule={"type": "interval", "every": 3600})
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=db.now(session)))
    beat.tick()
    assert len(postbox.sent) == 1
    with db.transaction() as session:
        next_run_at = session.get_one(Task, task.id).next_run_at
    key = redbeat_entries.prefix(task.bucket) + str(task.id)
    assert redis_client.zscore(redbeat_entries.schedule_key(task.bucket), key) == next_run_at.timestamp()


@pytest.mark.parametrize("change", ["pause", "delete"])
def test_the_entry_of_a_paused_or_deleted_task_is_deleted(beat, fields, redis_client, change):
    task = once(fields, 3600)
    beat.tick()
    assert entries(redis_client) == 1
    with db.transaction() as session:
        if change == "pause":
            pausing.pause(session, db.now(session), task.id, None)
        else:
            lifecycle.delete(session, db.now(session), task.id)
    beat.tick()
    assert entries(redis_client) == 0


def test_after_redis_was_emptied_the_next_ticks_create_all_entries_again(beat, fields, redis_client):
    for _ in range(5):
        once(fields, 3600)
    beat.tick()
    redis_client.flushdb()
    beat.tick()
    beat.tick()
    assert entries(redis_client) == 5
    assert beat.entries.buckets_to_rebuild(range(settings.load().PUNCTUAL_BUCKETS)) == set()


def test_entries_are_rebuilt_in_batches_in_the_order_of_slots_and_due_tasks_are_fired_meanwhile(
    beat, fields, postbox, redis_client, monkeypatch
):
    monkeypatch.setattr(redbeat_sync, "REBUILD_BATCH", 2)
    later_tasks = [once(fields, 3600 + n) for n in range(4)]
    with db.transaction() as session:
        session.execute(update(Task).values(synced_version=Task.version))
    beat.tick()
    assert entries(redis_client) == 2
    soon = create(fields, schedule={"type": "now"})
    beat.tick()
    assert [message.reference.task for message in postbox.sent] == [soon.id]
    for _ in range(2):
        beat.tick()
    assert entries(redis_client) == len(later_tasks)


@pytest.mark.parametrize("fault", ["emptied", "failed write"])
def test_an_interrupted_rebuild_leaves_out_no_entry(beat, fields, redis_client, monkeypatch, fault):
    def fail(*_):
        raise redis.TimeoutError

    monkeypatch.setattr(redbeat_sync, "REBUILD_BATCH", 2)
    for number in range(7):
        once(fields, 3600 + number)
    with db.transaction() as session:
        session.execute(update(Task).values(synced_version=Task.version))
    beat.tick()
    if fault == "emptied":
        redis_client.flushdb()
    else:
        with monkeypatch.context() as patch:
            patch.setattr(beat.entries, "_write", fail)
            beat.tick()
    for _ in range(12):
        beat.tick()
    assert entries(redis_client) == 7


def test_after_recording_a_run_with_a_limit_a_beat_checks_that_limit(beat, fields, redis_client):
    with db.transaction() as session:
        limits.save(session, db.now(session), "crm", {"concurrency": 1, "per_second": None})
    task = create(fields, schedule={"type": "now"}, limit="crm")
    beat.tick()
    assert list(beat.admitter.next_checks) == ["crm"]
    beat.admitter.next_checks.clear()
    with db.transaction() as session:  # a web process does this, and wakes the beat
        run = extra_runs.run(session, db.now(session), task.id, None, None)
    beat._send_run(run.id)
    assert list(beat.admitter.next_checks) == ["crm"]


def test_an_invalid_entry_is_quarantined_and_the_others_are_fired(beat, fields, postbox, redis_client):
    beat.tick()
    redis_client.zadd(redbeat_entries.schedule_key(0), {"garbage": 1})
    task = create(fields, schedule={"type": "now"})
    beat.tick()
    assert [message.reference.task for message in postbox.sent] == [task.id]
    assert redis_client.zcard(redbeat_entries.schedule_key(0)) == 0


def test_the_entry_of_a_task_that_no_longer_exists_is_deleted(beat, fields, redis_client):
    task = once(fields, 3600)
    beat.tick()
    with db.transaction() as session:
        session.delete(session.get_one(Task, task.id))
    redis_client.zadd(
        redbeat_entries.schedule_key(task.bucket), {redbeat_entries.prefix(task.bucket) + str(task.id): 1}
    )
    beat.tick()
    assert entries(redis_client) == 0


def test_an_entry_that_is_due_too_early_fires_nothing(beat, fields, postbox, redis_client):
    task = once(fields, 3600)
    beat.tick()
    key = redbeat_entries.prefix(task.bucket) + str(task.id)
    redis_client.zadd(redbeat_entries.schedule_key(task.bucket), {key: 1})
    beat.tick()
    assert postbox.sent == []
    assert redis_client.zscore(redbeat_entries.schedule_key(task.bucket), key) == task.next_run_at.timestamp()


def test_without_redis_a_tick_raises_no_error_and_suspends_the_leases(beat, monkeypatch):
    beat.tick()
    assert beat.leases.held_buckets()
    away = redis.Redis(port=1, retry=None)
    monkeypatch.setattr(beat.leases.scripts, "client", away)
    beat.tick()
    assert beat.leases.held_buckets() == set()
    away.close()


@pytest.mark.slow
def test_a_beat_that_cannot_reach_postgresql_loses_its_buckets_to_another_one(start, eventually, monkeypatch):
    monkeypatch.setattr("beat.leases.TTL", 4.0)  # its leases must expire
    cut_off, other = start(), start()
    cut_off.tick()
    assert len(cut_off.leases.held_buckets()) == cut_off.leases.buckets
    ping, is_cut = db.ping, False

    def unreachable(**_):
        if is_cut:
            raise errors.Unavailable
        ping()

    monkeypatch.setattr(db, "ping", unreachable)
    monkeypatch.setattr(cut_off.synchronizer, "sync_batch", unreachable)

    def tick():
        nonlocal is_cut
        is_cut = True
        cut_off.tick()
        is_cut = False
        other.tick()
        return len(other.leases.held_buckets()) == other.leases.buckets

    assert eventually(tick)
    assert cut_off.leases.held_buckets() == set()
    cut_off.tick()
    other.tick()
    cut_off.tick()
    assert cut_off.leases.held_buckets()


def test_a_beat_that_cannot_reach_the_broker_leaves_pending_runs_to_another_one(beat, fields, postbox):
    create(fields, schedule={"type": "now"})
    postbox.takes = postbox.answers = False
    beat.tick()
    with db.transaction() as session:
        session.execute(update(Run).values(fired_at=Run.fired_at - outbox.SEND_TIMEOUT))
    assert Repairs(postbox).publish_pending() == TurnResult()
    with db.transaction() as session:
        assert len(outbox.reserve_pending(session)) == 1  # as another beat would


def test_after_a_tick_with_an_unexpected_error_the_next_one_follows(beat, fields, postbox, monkeypatch):
    create(fields, schedule={"type": "now"})
    monkeypatch.setattr(postbox, "publish", lambda _: 1 / 0)
    beat.tick()
    monkeypatch.undo()
    monkeypatch.setattr(beat, "_wait_for_wakeup", lambda *_: None)
    beat.tick()
    with db.transaction() as session:
        assert session.scalars(select(Run.state)).all() == ["queued"]
    assert len(sweep_all()) == 1


def test_a_lost_connection_while_waiting_for_a_wake_up_raises_no_error(redis_client, monkeypatch):
    beat = PunctualScheduler(celery_app, lazy=True)

    def broken(**_):
        raise redis.ConnectionError("Connection closed by server.")

    monkeypatch.setattr(beat.wakeups, "get_message", broken)
    beat.tick()
    assert beat.leases.held_buckets() == set()
    beat.wakeups.close()
    beat.entries.client.close()


@pytest.mark.slow
def test_the_number_of_buckets_can_be_changed(start, fields, postbox, redis_client, configure):
    configure(PUNCTUAL_BUCKETS="4")
    tasks = [create(fields, schedule={"type": "interval", "every": 3600}) for _ in range(40)]
    before = start()
    before.tick()
    assert entries(redis_client) == len(tasks)
    before.leases.release()
    configure(PUNCTUAL_BUCKETS="16")
    after = start()
    after.tick()
    buckets.move_tasks(16)
    buckets.delete_old_entries(redis_client, 16)
    for _ in range(2):
        after.tick()
    lie_in = {task.id: [b for b in range(16) if lies_in(redis_client, b, task.id)] for task in tasks}
    assert lie_in == {task.id: [task.id.int % 16] for task in tasks}
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=db.now(session), synced_version=0))
    for _ in range(2):
        after.tick()
    assert sorted(message.reference.task for message in postbox.sent) == sorted(task.id for task in tasks)


def lies_in(client, bucket, task_id):
    return (
        client.zscore(redbeat_entries.schedule_key(bucket), redbeat_entries.prefix(bucket) + str(task_id)) is not None
    )


def test_a_beat_does_not_wait_for_the_single_lock_of_redbeat_whichever_app_starts_it(database, redis_client):
    with Celery(set_as_current=False) as app:
        app.conf.update(redbeat_redis_url="redis://127.0.0.1:1")
        assert PunctualScheduler(app, lazy=True).lock_key is None
