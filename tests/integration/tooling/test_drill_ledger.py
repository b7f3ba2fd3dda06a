"""The drill's functions that read the tables `runs` and `attempts`."""

from datetime import timedelta

import pytest
from support import executor
from support.firing import fire

from app import db
from app.dispatch import outbox
from app.enums import Reason
from app.tasks import lifecycle
from drill import run_records

pytestmark = pytest.mark.usefixtures("database")

RETRY = {"max_attempts": 3, "backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}


def fire_one(fields, postbox, name):
    with db.transaction() as session:
        task = lifecycle.create(session, db.now(session), fields(name=name, retry=RETRY, schedule={"type": "now"}))
    fire(postbox.publish, [task.id])
    return task, postbox.sent.pop().reference


def test_only_the_tasks_of_the_drill_are_read(database, fields, postbox):
    _, reference = fire_one(fields, postbox, "drill-1")
    fire_one(fields, postbox, "other-drill-1")
    fire_one(fields, postbox, "drillx1")
    [row] = run_records.read(database, "drill-")
    assert (row.run, row.task, row.slot) == (str(reference.run), "drill-1", reference.slot)
    assert (row.state, row.trigger, row.missed, row.attempt, row.claims) == ("queued", "schedule", 0, 1, 0)
    assert row.fired_at <= row.published_at


def test_all_attempts_that_a_worker_claimed_are_counted(database, fields, postbox):
    _, reference = fire_one(fields, postbox, "drill-1")
    error = {"type": "E", "message": "", "traceback": None}

    def claims():
        [row] = run_records.read(database, "drill-")
        return row.state, row.claims, len(row.attempts)

    assert executor.claim(reference, "w")
    assert claims() == ("running", 1, 0)
    with db.transaction() as session:
        executor.fail(session, reference, Reason.ERROR, error)
    assert claims() == ("retrying", 1, 1)
    with db.transaction() as session:
        [message] = outbox.reserve_retries(session)
    assert claims() == ("pending", 1, 1)
    assert executor.claim(message.reference, "w")
    assert claims() == ("running", 2, 1)
    assert executor.succeed(message.reference, None)
    assert claims() == ("succeeded", 2, 1)
