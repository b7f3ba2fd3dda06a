"""Changes of tasks: no slot is lost or repeated."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support.firing import every, fire, make, make_due, now, recorded, reread

from app import db
from app.dispatch import planning
from app.models import Task
from app.tasks import lifecycle
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")
HOUR = timedelta(hours=1)


def change(task, **fields):
    with db.transaction() as session:
        return lifecycle.change(session, now(), task.id, fields)


def delayed(fields, **changed):
    """Create a daily task whose slot was half an hour ago, and whose jitter has not ended yet."""
    while True:  # the jitter depends on the random id
        task = make(fields, schedule=every(86_400, ago=1800), jitter=HOUR, **changed)
        if task.next_run_at < now() + HOUR:
            return task


def test_a_slot_that_is_delayed_by_jitter_runs_at_once_if_the_jitter_is_removed(fields, postbox):
    task = delayed(fields, catchup={"policy": "none", "window": None})
    change(task, jitter=timedelta(0))
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"]
    assert reread(task).next_run_at > now() + 23 * HOUR


def test_a_slot_that_ran_is_not_repeated_if_jitter_is_added(fields, postbox):
    tasks = [make(fields, schedule=every(86_400, ago=1)) for _ in range(10)]
    for task in tasks:
        make_due(task, ago=timedelta(seconds=1))
    fire(postbox.publish, [task.id for task in tasks])
    for task in tasks:
        assert change(task, jitter=HOUR).next_run_at > now() + 23 * HOUR
        assert change(task, max_runs=10).next_run_at > now() + 23 * HOUR


def test_a_task_starts_earlier_if_its_start_is_removed(fields):
    task = make(fields, schedule=every(3600, ago=1800), starts_at=now() + 48 * HOUR)
    assert task.next_run_at > now() + 47 * HOUR
    assert change(task, starts_at=None).next_run_at < now() + HOUR


@pytest.mark.parametrize("fields_", [{"max_runs": 10}, {"jitter": HOUR}, {"schedule": None}], ids=str)
def test_a_paused_task_keeps_its_missed_slots_when_it_is_changed(fields, postbox, fields_):
    task = make(fields, schedule=every(3600, ago=5 * 3600 + 60), catchup={"policy": "all", "window": None})
    slot = planning.timetable(task, now()).next_after(now() - 5 * HOUR - timedelta(minutes=2))
    with db.transaction() as session:
        session.execute(update(Task).values(next_run_at=slot))
        pausing.pause(session, now(), task.id, None)
    change(task, **{name: value or task.schedule for name, value in fields_.items()})
    with db.transaction() as session:
        pausing.resume(session, now(), task.id, "last")
    fire(postbox.publish, [task.id])
    assert len(recorded(task)) in {5, 6}  # jitter may delay the last one
