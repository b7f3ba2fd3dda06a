"""Runs whose messages a queue has lost are sent again."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support import executor
from support.firing import fire

from app import db
from app.broker import celery_app
from app.models import Node, Run
from app.tasks import lifecycle
from beat.chores import Chores, TurnResult

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def send(fields, postbox):
    """Sends a run of a new task and returns its reference."""

    def call():
        with db.transaction() as session:
            task = lifecycle.create(session, db.now(session), fields(schedule={"type": "now"}))
        fire(postbox.publish, [task.id])
        return postbox.sent[-1].reference

    return call


@pytest.fixture
def turn(postbox, monkeypatch):
    """Returns how many runs a beat sends again because their queue is empty."""
    monkeypatch.setattr(celery_app, "depth", lambda _queue: 0)
    beat = Chores(postbox, TurnResult)
    return lambda: beat.resend_vanished().work + beat.resend_stalled().work


def make_older(reference):
    with db.transaction() as session:
        session.execute(
            update(Run).where(Run.id == reference.run).values(published_at=Run.published_at - timedelta(hours=1))
        )


def test_a_run_whose_queue_is_empty_is_sent_again_at_the_second_turn(send, turn):
    make_older(send())
    assert [turn(), turn(), turn()] == [0, 1, 0]


def test_runs_are_not_sent_again_while_workers_start_older_ones(send, turn):
    first, second = send(), send()
    make_older(first)
    make_older(first)
    make_older(second)
    assert turn() == 0
    executor.claim(first, "one@host")
    assert [turn(), turn()] == [0, 1]


@pytest.mark.parametrize(
    ("queue", "silence", "sent"), [("default", 3, 1), ("default", 2, 0), ("default", 61, 0), ("other", 3, 0)]
)
def test_runs_are_sent_again_at_once_if_a_worker_of_their_queue_has_stalled(
    frozen_clock, send, turn, postbox, queue, silence, sent
):
    make_older(send())
    with db.transaction() as session:
        seen_at = db.now(session) - timedelta(seconds=silence)
        session.add(Node(name="w@h", kind="worker", started_at=seen_at, seen_at=seen_at, details={"queues": [queue]}))
    assert (turn(), len(postbox.sent)) == (sent, 1 + 2 * sent)


@pytest.mark.parametrize("blocked", [0, 1])
def test_runs_are_sent_again_at_once_if_an_event_loop_is_blocked(frozen_clock, send, turn, blocked):
    make_older(send())
    with db.transaction() as session:
        now, details = db.now(session), {"queues": ["default"], "blocked_loops": blocked}
        session.add(Node(name="w@h", kind="worker", started_at=now, seen_at=now, details=details))
    assert turn() == blocked
