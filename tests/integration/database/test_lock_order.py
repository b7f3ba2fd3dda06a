"""Statements that change several tasks or runs lock them in the order of their ids, so that they cannot deadlock."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from itertools import pairwise
from uuid import uuid4

import pytest
from sqlalchemy import select, text, update
from support.firing import fire
from support.run_rows import failing

from app import db
from app.enums import RunState
from app.models import Run, Task
from app.runs import cancelling, transitions
from app.runs.attempts import claims, endings
from app.tasks import lifecycle
from app.tasks.actions import bulk, bulk_cancellations
from app.tasks.pauses import pausing
from beat import redbeat_sync

COUNT = 12
CLAIM = uuid4()

WAITERS = text("SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))")


def in_transaction(step, begin=db.transaction):
    def call(sent):
        with begin() as session:
            step(session, db.now(session), sent)

    return call


def claim(sent):
    claims.claim([message.key for message in sent], "one@host", CLAIM)


def task_ids(sent):
    return [message.reference.task for message in sent]


def references(sent):
    return [message.reference for message in sent]


ON_WAITING_RUNS = {
    "claim": claim,
    "cancel": in_transaction(lambda session, now, _: bulk_cancellations.cancel(session, now)),
    "delete": in_transaction(lambda session, now, _: bulk.delete(session, now, {})),
    "supersede": in_transaction(lambda session, now, sent: cancelling.supersede(session, now, task_ids(sent))),
    "unsent": in_transaction(lambda session, _, sent: transitions.mark_unsent(session, references(sent)), db.lookups),
}
ON_RUNNING_RUNS = {
    "succeed": lambda sent: endings.finish([endings.Success(each) for each in references(sent)]),
    "requeue runs": lambda sent: claims.requeue_unstarted(CLAIM, references(sent)),
    "requeue claim": lambda _: claims.requeue_unstarted(CLAIM),
}


@contextmanager
def holding(model, row_id):
    with db.transaction() as session:
        session.execute(select(model.id).where(model.id == row_id).with_for_update())
        yield session


def wait_until_blocked(holder, future):
    while not holder.scalar(WAITERS):
        assert not future.done(), future.result()
        time.sleep(0.01)


def locked_beyond_first(model, step):
    """Hold the first row until the step waits for it. Return the number of other rows that the step has locked."""
    with db.transaction() as session:
        ids = session.scalars(select(model.id).order_by(model.id)).all()
    with ThreadPoolExecutor(1) as pool:
        with holding(model, ids[0]) as session:
            future = pool.submit(step)
            wait_until_blocked(session, future)
            free = session.scalars(select(model.id).with_for_update(skip_locked=True)).all()
        future.result()
    return len(ids) - len(free)


def store_first_last(model):
    """Write the first row again, so that a scan of the table finds it last."""
    with db.transaction() as session:
        first = session.scalar(select(model.id).order_by(model.id).limit(1))
        session.execute(update(model).where(model.id == first).values(queue="other"))
        session.execute(update(model).where(model.id == first).values(queue="default"))


@pytest.fixture
def tasks(database, fields):
    with db.transaction() as session:
        items = [fields(schedule={"type": "interval", "every": 60}) for _ in range(COUNT)]
        return sorted(lifecycle.create_many(session, db.now(session), items), key=lambda task: task.id)


@pytest.fixture
def sent(database, fields, postbox):
    """The messages of queued runs, against the order of their ids."""
    with db.transaction() as session:
        items = [fields(schedule={"type": "now"}) for _ in range(COUNT)]
        created = lifecycle.create_many(session, db.now(session), items)
    fire(postbox.publish, [task.id for task in created])
    return sorted(postbox.sent, key=lambda message: message.id, reverse=True)


def test_waiting_runs_are_locked_in_order(sent, subtests):
    for name, step in ON_WAITING_RUNS.items():
        with db.transaction() as session:
            session.execute(update(Run).values(state=RunState.QUEUED, finished_at=None, reason=None))
            session.execute(update(Task).values(state="completed"))
        store_first_last(Run)
        with subtests.test(name):
            assert locked_beyond_first(Run, lambda step=step: step(sent)) == 0


def test_running_runs_are_locked_in_order(sent, subtests):
    for name, step in ON_RUNNING_RUNS.items():
        with db.transaction() as session:
            session.execute(update(Run).values(state=RunState.RUNNING, finished_at=None, claim_id=CLAIM))
        store_first_last(Run)
        with subtests.test(name):
            assert locked_beyond_first(Run, lambda step=step: step(sent)) == 0


def test_a_change_of_a_task_locks_its_runs_in_order(tasks):
    with db.transaction() as session:
        task = session.get_one(Task, tasks[0].id)
        for _ in range(COUNT):
            transitions.record_manual(session, db.now(session), task, None, None)
    store_first_last(Run)
    change = in_transaction(lambda session, now, _: lifecycle.change(session, now, task.id, {"priority": 7}))
    assert locked_beyond_first(Run, lambda: change(None)) == 0


def test_a_maintenance_locks_active_tasks_and_timed_pauses_in_one_order(tasks):
    with db.transaction() as session:
        now = db.now(session)
        pausing.pause(session, now, tasks[0].id, None, until=now + timedelta(hours=1))
    pause = in_transaction(lambda session, now, _: bulk.pause(session, now, {}, "upgrade"))
    assert locked_beyond_first(Task, lambda: pause(None)) == 0


def test_a_deletion_in_batches_locks_no_task_before_it_has_chosen_its_batch(tasks, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_BULK", 2)
    with db.transaction() as session:
        for earlier, later in pairwise(tasks):
            session.execute(update(Task).where(Task.id == later.id).values(predecessor_id=earlier.id))
    with holding(Task, tasks[0].id), db.transaction() as session:
        assert bulk.delete(session, db.now(session), {}).tasks == 2


def test_a_rename_locks_a_task_and_its_followers_in_order(tasks, client):
    with db.transaction() as session:
        session.execute(update(Task).where(Task.id == tasks[0].id).values(predecessor_id=tasks[1].id))
    assert locked_beyond_first(Task, lambda: client.patch(f"/api/v1/tasks/{tasks[1].id}", json={"name": "new"})) == 0


def test_a_failure_locks_a_task_that_it_may_pause_before_its_run(sent):
    claim(sent)
    reference = sent[0].reference
    with db.transaction() as session:
        session.execute(update(Task).values(pause_after_failures=3, max_attempts=1))
    with ThreadPoolExecutor(1) as pool, holding(Task, reference.task) as session:
        future = pool.submit(failing, reference)
        wait_until_blocked(session, future)
        assert len(session.scalars(select(Run.id).with_for_update(skip_locked=True)).all()) == COUNT


def test_the_beat_waits_for_no_locked_task_and_syncs_it_later(tasks):
    unsynced = select(Task.id).where(Task.version != Task.synced_version)
    with holding(Task, tasks[0].id) as session:
        redbeat_sync._mark_synced(tasks)
        assert session.scalars(unsynced).all() == [tasks[0].id]
