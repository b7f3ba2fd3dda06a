"""What happens to a due slot while an earlier run of its task is open."""

from datetime import timedelta
from threading import Barrier, Thread

import pytest
from sqlalchemy import func, update
from support import executor
from support.firing import every, fire, make, make_due, now, recorded, reread

from app import db
from app.dispatch import outbox
from app.enums import Reason, TaskState
from app.models import Run, Task
from app.runs import transitions
from app.tasks.actions import extra_runs
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")


def test_a_slot_that_overlap_skipped_does_not_count_toward_max_runs(fields, postbox):
    task = make(fields, schedule=every(60, ago=30), overlap="skip", max_runs=2)
    for _ in range(3):
        make_due(task)
        fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued", "skipped", "skipped"]
    assert reread(task).state == TaskState.ACTIVE


def test_earlier_runs_count_toward_max_runs_when_several_slots_are_due(fields, postbox):
    task = make(fields, schedule=every(60, ago=3630), overlap="allow", catchup={"policy": "all"}, max_runs=3)
    make_due(task)
    fire(postbox.publish, [task.id])
    make_due(task, ago=timedelta(minutes=5))
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"] * 3
    assert reread(task).state == TaskState.COMPLETED


def test_each_of_several_due_slots_is_recorded_until_max_runs_is_reached(fields, postbox):
    task = make(fields, schedule=every(60, ago=30), overlap="skip", max_runs=2)
    make_due(task)
    fire(postbox.publish, [task.id])  # this run stays open
    with db.transaction() as session:
        session.execute(update(Task).values(schedule=every(4, ago=30)))
    make_due(task, ago=timedelta(seconds=6))
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)].count("skipped") >= 2
    assert reread(task).state == TaskState.ACTIVE


def test_a_slot_is_skipped_while_an_earlier_run_is_open(fields, postbox):
    task = make(fields, schedule=every(60, ago=30), overlap="skip")
    make_due(task)
    fire(postbox.publish, [task.id])
    make_due(task)
    fire(postbox.publish, [task.id])
    first, second = recorded(task)
    assert first.state == "queued"
    assert (second.state, second.reason) == ("skipped", Reason.OVERLAP)
    with db.transaction() as session:
        session.execute(update(Run).where(Run.id == first.id).values(state="succeeded", finished_at=func.now()))
    make_due(task)
    fire(postbox.publish, [task.id])
    assert recorded(task)[-1].state == "queued"


def held(fields, postbox, overlap, **changed):
    """A task with an open run, and the later run that the overlap policy holds."""
    task = make(fields, schedule=every(60, ago=30), overlap=overlap, **changed)
    for _ in range(2):
        make_due(task)
        fire(postbox.publish, [task.id])
    return task, *recorded(task)


def reserve_held():
    with db.transaction() as session:
        return [message.reference.run for message in outbox.reserve_held(session)]


def end(run):
    with db.transaction() as session:
        session.execute(update(Run).where(Run.id == run.id).values(state="succeeded", finished_at=func.now()))


def test_with_queue_one_slot_waits_for_the_end_of_the_earlier_run(fields, postbox):
    task, first, second = held(fields, postbox, "queue")
    assert ((first.state, first.waits_for), (second.state, second.waits_for)) == (("queued", None), ("pending", "run"))
    assert postbox.runs == [first.id]
    make_due(task)
    fire(postbox.publish, [task.id])
    assert [run.reason for run in recorded(task)] == [None, None, Reason.OVERLAP]
    with db.transaction() as session:
        session.execute(update(Run).values(fired_at=Run.fired_at - timedelta(minutes=1)))
        assert second.id not in {message.reference.run for message in outbox.reserve_pending(session)}
    assert reserve_held() == []
    end(first)
    assert reserve_held() == [second.id]
    assert reserve_held() == []
    assert recorded(task)[1].waits_for is None


def test_two_beats_send_a_held_run_once(fields, postbox):
    _, first, second = held(fields, postbox, "queue")
    end(first)
    claimed_ids, barrier = [], Barrier(4)

    def release():
        barrier.wait()
        claimed_ids.extend(reserve_held())

    threads = [Thread(target=release) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert claimed_ids == [second.id]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_missed_slots_run_one_after_the_other(fields, postbox, overlap):
    task = make(fields, schedule=every(60, ago=210), overlap=overlap, catchup={"policy": "all", "window": None})
    make_due(task, ago=timedelta(seconds=210))
    fire(postbox.publish, [task.id])
    first, *others = recorded(task)
    assert postbox.runs == [first.id]
    assert len(others) == 3
    for run, following in zip([first, *others], others, strict=False):
        assert reserve_held() == []
        end(run)
        assert reserve_held() == [following.id]


def test_a_held_run_counts_toward_max_runs(fields, postbox):
    task, _, _ = held(fields, postbox, "queue", max_runs=2)
    assert reread(task).state == TaskState.COMPLETED


def test_with_cancel_a_waiting_run_is_cancelled_immediately(fields, postbox):
    _, first, second = held(fields, postbox, "cancel")
    assert (first.state, first.reason) == ("cancelled", Reason.OVERLAP)
    assert (second.state, second.waits_for) == ("queued", None)
    assert postbox.runs == [first.id, second.id]


def test_with_cancel_a_missed_slot_that_is_skipped_cancels_no_run(fields, postbox):
    task = make(fields, schedule=every(60, ago=90), overlap="cancel", catchup={"policy": "none", "window": None})
    make_due(task, ago=timedelta(seconds=80))
    with db.transaction() as session:
        transitions.record_manual(session, now(), task, None, None)
    fire(postbox.publish, [task.id])
    missed, *_, manual = recorded(task)
    assert (missed.state, missed.reason) == ("skipped", Reason.MISSED)
    assert (manual.state, manual.reason) == ("pending", None)


def test_with_cancel_the_newest_slot_waits_until_the_running_run_has_ended(fields, postbox):
    task = make(fields, schedule=every(60, ago=30), overlap="cancel")
    make_due(task)
    fire(postbox.publish, [task.id])
    reference = postbox.sent[0].reference
    assert executor.claim(reference, "one@host")
    for _ in range(2):
        make_due(task)
        fire(postbox.publish, [task.id])
    first, second, third = recorded(task)
    assert (first.state, first.cancel_reason) == ("running", Reason.OVERLAP)
    assert (second.state, second.reason, second.waits_for) == ("cancelled", Reason.OVERLAP, None)
    assert (third.state, third.waits_for) == ("pending", "run")
    assert reserve_held() == []
    with db.transaction() as session:
        executor.fail(session, reference, Reason.ERROR, {"type": "Cancelled"})
    first = recorded(task)[0]
    assert (first.state, first.reason) == ("cancelled", Reason.OVERLAP)
    assert reserve_held() == [third.id]


@pytest.mark.parametrize("overlap", ["skip", "queue", "cancel"])
def test_a_due_slot_and_a_backfill_do_not_affect_each_other(fields, postbox, overlap):
    task = make(fields, schedule=every(60, ago=30), overlap=overlap)
    with db.transaction() as session:
        extra_runs.backfill(session, now(), task.id, [now() - timedelta(hours=hours) for hours in (3, 2)])
    make_due(task)
    fire(postbox.publish, [task.id])
    assert [(run.trigger, run.state, run.waits_for) for run in recorded(task)] == [
        ("backfill", "pending", None),
        ("backfill", "pending", None),
        ("schedule", "queued", None),
    ]


def test_resuming_from_the_last_slot_fires_the_slots_of_the_pause(fields, postbox):
    task = make(fields, schedule=every(60, ago=300), catchup={"policy": "all", "window": None})
    make_due(task, ago=timedelta(seconds=300))
    with db.transaction() as session:
        pausing.pause(session, now(), task.id, None)
        pausing.resume(session, now(), task.id, "last")
    fire(postbox.publish, [task.id])
    assert len(recorded(task)) == 6
