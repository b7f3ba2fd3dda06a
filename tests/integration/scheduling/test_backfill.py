"""Backfills: which past slots get a run."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support.firing import every, fire, make, make_due, recorded

from app import db, errors
from app.enums import RunState
from app.models import Run, Task
from app.tasks.actions import bulk_retries, extra_runs
from app.tasks.timing import upcoming

pytestmark = pytest.mark.usefixtures("database")


def backfill(task, since, until=0):
    """Backfill the slots between `since` and `until` hours ago. Return the number of runs."""
    with db.transaction() as session:
        at = db.now(session)
        period = at - timedelta(hours=since), at - timedelta(hours=until)
        slots = upcoming.slots_without_runs(session, at, session.get_one(Task, task.id), *period)
        return extra_runs.backfill(session, at, task.id, slots)


def test_a_backfill_executes_skipped_runs_under_their_ids(fields, postbox):
    task = make(fields, schedule=every(3600, ago=4 * 3600 + 60), catchup={"policy": "none", "window": None})
    make_due(task, ago=timedelta(hours=4, minutes=1))
    fire(postbox.publish, [task.id])
    skipped = recorded(task)
    assert {run.state for run in skipped} == {RunState.SKIPPED}
    assert backfill(task, since=12) == len(skipped) == 5
    runs = recorded(task)
    assert [run.id for run in runs] == [run.id for run in skipped]
    assert {(run.state, run.trigger, run.reason, run.finished_at) for run in runs} == {
        ("pending", "backfill", None, None)
    }
    assert backfill(task, since=12) == 0


@pytest.mark.parametrize(("before", "after"), [(0, 3600), (3600, 0), (3600, 600)])
def test_after_a_change_of_jitter_each_slot_still_has_one_run(fields, before, after):
    task = make(fields, schedule=every(3600, ago=20 * 3600), jitter=timedelta(seconds=before))
    assert backfill(task, since=12) >= 10
    ids = [run.id for run in recorded(task)]
    with db.transaction() as session:
        session.execute(update(Task).values(jitter=timedelta(seconds=after)))
    assert backfill(task, since=10, until=2) == 0
    with db.transaction() as session:
        session.execute(update(Run).values(state=RunState.SKIPPED, finished_at=Run.fired_at))
    assert backfill(task, since=10, until=2) >= 7
    assert [run.id for run in recorded(task)] == ids


def test_a_single_skipped_run_can_be_executed(fields, postbox):
    task = make(fields, schedule=every(3600, ago=2 * 3600 + 60), catchup={"policy": "none", "window": None})
    make_due(task, ago=timedelta(hours=2, minutes=1))
    fire(postbox.publish, [task.id])
    first, *others = recorded(task)
    with db.transaction() as session:
        run = bulk_retries.retry_one(session, db.now(session), first.id)
        assert (run.id, run.state, run.attempt) == (first.id, RunState.PENDING, 1)
    assert {run.state for run in recorded(task)[1:]} == {run.state for run in others} == {RunState.SKIPPED}
    with db.transaction() as session, pytest.raises(errors.Conflict):  # it is already waiting
        bulk_retries.retry_one(session, db.now(session), first.id)
