"""PUNCTUAL_PING_URL is called only while canaries succeed."""

from datetime import timedelta

import pytest
from sqlalchemy import select
from support import receivers
from support.past_runs import add, past_run

from app import db
from app.enums import RunState
from app.messages import CANARY
from app.models import Task
from app.tasks.system import canary
from beat.routines.pinger import Pinger


def add_canary(queue, seconds_since_success):
    with db.transaction() as session:
        now = db.now(session)
        canary._register(session, now, CANARY, queue)
        task_id = session.scalars(select(Task.id).filter_by(queue=queue)).one()
    if seconds_since_success:
        add([past_run(now - timedelta(seconds=seconds_since_success), RunState.SUCCEEDED, task_id=task_id)])


@pytest.mark.parametrize(("ages", "pings"), [([], 0), ([None], 0), ([10], 1), ([10, None], 1), ([10, 90], 0)])
def test_a_beat_pings_only_while_the_canaries_of_all_queues_succeed(database, frozen_clock, ages, pings):
    for number, age in enumerate(ages):
        add_canary(f"queue{number}", age)
    with receivers.echo() as monitor:
        assert Pinger(f"{monitor.url}/T0KEN").step() == bool(pings)
    assert [path for path, *_ in monitor.seen] == ["/T0KEN"] * pings


def test_a_rejected_ping_is_logged_without_its_url(database, frozen_clock, caplog):
    add_canary("default", 10)
    with receivers.echo() as monitor:
        assert not Pinger(f"{monitor.url}/moved/T0KEN").step()
    assert "PUNCTUAL_PING_URL answered 302" in caplog.text
    assert "T0KEN" not in caplog.text
