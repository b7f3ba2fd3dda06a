"""Firing: due tasks become runs, exactly once."""

from datetime import timedelta
from threading import Barrier, Thread
from uuid import uuid4

import pytest
from sqlalchemy import func, select, update
from support.firing import every, fire, make, make_due, now, recorded, reread

from app import db, errors, queries
from app.dispatch import batching, firing, outbox, planning, publishing
from app.enums import RunState, TaskState
from app.messages import RunReference
from app.models import Run, Task
from app.runs import transitions
from app.tasks import lifecycle
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")


def test_a_due_task_is_recorded_sent_and_queued(fields, postbox):
    task = make(fields, kwargs={"n": 1}, schedule={"type": "now"})
    fire(postbox.publish, [task.id])
    [run] = recorded(task)
    assert (run.state, run.trigger, run.attempt, run.missed) == (RunState.QUEUED, "schedule", 1, 0)
    assert run.id == transitions.make_run_id(task.id, run.scheduled_for)
    [message] = postbox.sent
    assert (message.target, message.kwargs) == ("debug.echo", {"n": 1})
    assert message.reference == RunReference(task=task.id, run=run.id, slot=run.scheduled_for, attempt=1)


def test_a_task_that_is_not_due_is_not_fired_and_its_next_slot_is_returned(fields, postbox):
    task = make(fields, schedule={"type": "once", "at": (now() + timedelta(hours=1)).isoformat()})
    fired = fire(postbox.publish, [task.id])
    assert not postbox.sent
    assert fired.next_run_at == {task.id: task.next_run_at}


def test_firing_a_second_time_creates_no_run(fields, postbox):
    task = make(fields, schedule={"type": "now"})
    for _ in range(3):
        fire(postbox.publish, [task.id])
    assert len(recorded(task)) == len(postbox.sent) == 1


def test_a_slot_with_a_run_is_not_recorded_again(fields, postbox):
    task = make(fields, schedule=every(60, ago=5))
    slot = make_due(task)
    with db.transaction() as session:
        new = transitions.NewRun(id=transitions.make_run_id(task.id, slot), task=task, slot=slot, trigger="backfill")
        transitions.record(session, slot, [new])
    fire(postbox.publish, [task.id])
    assert len(recorded(task)) == 1
    assert not postbox.sent


def test_two_simultaneous_firings_record_each_slot_once(fields, postbox):
    tasks = [make(fields, schedule={"type": "now"}) for _ in range(50)]
    ids = [task.id for task in tasks]
    barrier = Barrier(2)

    def repeatedly():
        barrier.wait()
        for _ in range(5):
            fire(postbox.publish, ids)

    threads = [Thread(target=repeatedly) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(postbox.runs) == sorted(recorded(task)[0].id for task in tasks)
    assert all(len(recorded(task)) == 1 for task in tasks)


def test_a_run_that_the_broker_rejected_stays_pending_and_is_sent_again(fields, postbox, frozen_clock):
    task = make(fields, schedule={"type": "now"})
    postbox.takes = False
    fire(postbox.publish, [task.id])
    [run] = recorded(task)
    assert run.state == RunState.PENDING
    with db.transaction() as session:
        assert outbox.reserve_pending(session) == []  # the message may still be on its way
        session.execute(update(Run).values(fired_at=Run.fired_at - 2 * outbox.SEND_TIMEOUT))
        [message] = outbox.reserve_pending(session)
    with db.transaction() as session:
        assert outbox.reserve_pending(session) == []  # another process is sending it now
    postbox.takes = True
    publishing.send(postbox.publish, [message])
    assert recorded(task)[0].state == RunState.QUEUED


def test_a_one_time_task_is_completed_after_it_is_fired(fields, postbox):
    task = make(fields, schedule={"type": "now"})
    fired = fire(postbox.publish, [task.id])
    assert fired.next_run_at == {task.id: None}
    task = reread(task)
    assert (task.state, task.next_run_at, task.run_count) == (TaskState.COMPLETED, None, 1)


def test_a_recurring_task_gets_its_next_slot(fields, postbox):
    task = make(fields, schedule=every(60, ago=5))
    slot = make_due(task, ago=timedelta(seconds=5))
    fire(postbox.publish, [task.id])
    task = reread(task)
    assert task.last_run_at == slot
    assert timedelta(seconds=50) < task.next_run_at - slot <= timedelta(seconds=60)


def test_a_task_is_completed_after_max_runs(fields, postbox):
    task = make(fields, schedule=every(1, ago=5), max_runs=2)
    make_due(task, ago=timedelta(seconds=5))
    fire(postbox.publish, [task.id])
    assert len(recorded(task)) == 2
    assert reread(task).state == TaskState.COMPLETED


@pytest.mark.parametrize("change", [pausing.pause, lambda s, n, i, _: lifecycle.delete(s, n, i)])
def test_paused_and_deleted_tasks_are_not_fired(fields, postbox, change):
    task = make(fields, schedule={"type": "now"})
    with db.transaction() as session:
        change(session, now(), task.id, None)
    fired = fire(postbox.publish, [task.id])
    assert not postbox.sent
    assert fired.next_run_at == {task.id: None}


def test_an_entry_without_a_task_is_to_be_deleted(postbox):
    anonymous = uuid4()
    assert fire(postbox.publish, [anonymous]).next_run_at == {anonymous: None}


def test_a_task_that_another_beat_is_firing_is_skipped(fields, postbox):
    task = make(fields, schedule={"type": "now"})
    with db.transaction() as session:
        session.scalars(select(Task).where(Task.id == task.id).with_for_update()).one()
        fired = fire(postbox.publish, [task.id])
    assert fired.next_run_at == {}
    assert not postbox.sent


def test_the_overdue_sweep_fires_tasks_without_an_entry_and_requests_a_new_one(fields, postbox):
    late, fresh = make(fields, schedule=every(60, ago=30)), make(fields, schedule=every(60, ago=30))
    make_due(late, ago=timedelta(seconds=29))
    make_due(fresh, ago=timedelta(seconds=1))
    with db.transaction() as session:
        session.execute(update(Task).values(synced_version=Task.version))
    firing.fire_overdue(postbox.publish, timedelta(seconds=20))
    assert [message.reference.task for message in postbox.sent] == [late.id]
    assert reread(late).synced_version == 0
    assert reread(fresh).synced_version == reread(fresh).version


def test_tasks_that_a_batch_has_no_time_to_plan_stay_due(fields, postbox, monkeypatch):
    monkeypatch.setattr(planning, "BATCH_TIME", -1.0)
    task = make(fields, schedule={"type": "now"})
    assert fire(postbox.publish, [task.id]).next_run_at == {task.id: task.next_run_at}
    monkeypatch.undo()
    fire(postbox.publish, [task.id])
    assert len(postbox.sent) == 1


def test_the_name_of_a_completed_task_is_available_and_means_the_newest_one(fields, postbox):
    once = {"name": "reminder", "schedule": {"type": "now"}}
    tasks = []
    for _ in range(3):
        tasks.append(make(fields, **once))
        with db.transaction() as session:
            assert queries.id_by_key(session, "reminder") == tasks[-1].id
        fire(postbox.publish, [tasks[-1].id])
    with db.transaction() as session:
        assert queries.id_by_key(session, "reminder") == tasks[-1].id
        with pytest.raises(errors.Conflict):
            lifecycle.create_many(session, now(), [fields(**once), fields(**once)])
    make(fields, **once)
    with pytest.raises(errors.Conflict), db.transaction() as session:  # the completed task would become active again
        lifecycle.change(session, now(), tasks[0].id, {"schedule": every(60, ago=0)})


def test_a_task_whose_slots_cannot_be_computed_is_paused_and_the_others_are_fired(fields, postbox):
    poison, sound = make(fields, schedule={"type": "now"}), make(fields, schedule={"type": "now"})
    with db.transaction() as session:
        session.execute(update(Task).where(Task.id == poison.id).values(schedule={"type": "riddle"}))
    fired = fire(postbox.publish, [poison.id, sound.id])
    assert [message.reference.task for message in postbox.sent] == [sound.id]
    assert fired.next_run_at == {poison.id: None, sound.id: None}
    paused = reread(poison)
    assert paused.state == TaskState.PAUSED
    assert paused.note.startswith("Paused by Punctual: its slots cannot be computed")


@pytest.mark.usefixtures("frozen_clock")  # a late slot costs a further statement
def test_firing_many_tasks_needs_as_many_statements_as_firing_one(fields, postbox, statements, monkeypatch):
    monkeypatch.setattr(batching, "THROUGHPUT_TTL", 3600)
    monkeypatch.setattr(batching._Cached, "last", (batching.throughput(), 0.0))
    tasks = [make(fields, schedule={"type": "now"}) for _ in range(100)]
    batching.throughput()  # this is read every few seconds, independent of the number of tasks
    with statements() as executed:
        fire(postbox.publish, [tasks[0].id])
    with statements() as many:
        fire(postbox.publish, [task.id for task in tasks[1:]])
    assert any("INSERT INTO runs" in each for each in executed)
    assert len(many) == len(executed)
    with db.transaction() as session:
        assert session.scalar(select(func.count()).select_from(Run)) == 100
