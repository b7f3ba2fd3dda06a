"""The next slots of tasks whose entries are due, but that a beat does not fire."""

from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import select
from support.firing import every, fire, make, make_due, recorded

from app import db
from app.models import Task
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")


def test_a_missing_or_paused_task_has_no_next_slot_and_a_later_one_keeps_its_own(fields, postbox):
    missing, paused, later = uuid4(), make(fields, schedule=every(3600, 1)), make(fields, schedule=every(3600, 1))
    make_due(paused, timedelta(seconds=1))
    with db.transaction() as session:
        pausing.pause(session, db.now(session), paused.id, None)
    fired = fire(postbox.publish, [missing, paused.id, later.id])
    assert (fired.runs, fired.next_run_at) == ([], {missing: None, paused.id: None, later.id: later.next_run_at})


def test_of_the_tasks_that_another_process_has_locked_only_a_due_one_must_be_tried_again(fields, postbox):
    due, later = make(fields, schedule=every(3600, 1)), make(fields, schedule=every(3600, 1))
    make_due(due, timedelta(seconds=1))
    with db.transaction() as other:
        other.execute(select(Task.id).with_for_update())
        assert fire(postbox.publish, [due.id, later.id]).next_run_at == {later.id: later.next_run_at}
    assert recorded(due) == []
