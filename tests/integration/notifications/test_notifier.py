"""Notifications that no worker claims: a beat sends them itself, to a real receiver on this machine."""

import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import select, text
from support import executor
from support.stores import poll

from app import db
from app.enums import IncidentKind
from app.models import Heartbeat, Run
from app.monitoring import incidents
from app.monitoring.incidents import Problem
from app.notifications import sender
from beat.routines.notifier import Notifier


@pytest.fixture
def sink(sink, database, configure):
    configure(PUNCTUAL_NOTIFY_WEBHOOK=f"{sink.url}/T0KEN")
    return sink


@pytest.fixture
def notify(sink, create):
    """Return a function that creates a notification which has waited for some seconds without any worker."""

    def call(seconds=31):
        task = create()
        with db.transaction() as session:
            now = db.now(session)
            incidents.report(session, IncidentKind.LATE, [Problem(task_id=task.id, run_id=uuid4(), slot=now)])
        with db.transaction() as session:
            [message] = sender.create_notifications(session, db.now(session) + timedelta(minutes=10))
            session.execute(text("UPDATE runs SET fired_at = now() - make_interval(secs => :s)"), {"s": seconds})
        return message

    return call


def step():
    """Let a new beat send the unclaimed notifications. Return whether there were any."""
    threads = Notifier().step()
    for thread in threads:
        thread.join()
    return bool(threads)


def notification():
    """Return the run of the only notification."""
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.target == "punctual.webhook")).one()


def test_a_notification_waits_30_s_for_a_worker_before_a_beat_sends_it(notify, sink):
    notify(seconds=25)
    assert not step()
    assert sink.posts == []


def test_many_beats_send_an_unclaimed_notification_once(notify, sink):
    message = notify()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: step(), range(4)))
    assert not step()
    [(_, headers, _)] = sink.posts
    run = notification()
    assert (run.state, run.attempt, run.result) == ("succeeded", 1, {"sent": True, "status": 204})
    assert headers["idempotency-key"] == str(run.id)
    assert not executor.claim(message.reference, "a worker that comes back")


def test_a_beat_leaves_a_notification_alone_that_a_worker_has_claimed(notify, sink):
    assert executor.claim(notify().reference, "celery@a")
    assert not step()
    assert sink.posts == []


@pytest.mark.parametrize(
    ("status", "state", "error"), [(503, "retrying", "DeliveryFailed"), (410, "failed", "Undeliverable")]
)
def test_a_notification_that_a_beat_could_not_deliver_is_retried_unless_it_never_can_be(
    notify, sink, status, state, error
):
    notify()
    sink.statuses = [status]
    assert step()
    run = notification()
    assert (run.state, run.error["type"]) == (state, error)
    assert "T0KEN" not in str(run.error)


def test_a_beat_renews_the_heartbeat_of_a_notification_while_its_receiver_is_slow(notify, configure):
    notify()
    with socket.create_server(("127.0.0.1", 0)) as receiver, ThreadPoolExecutor() as pool:
        configure(PUNCTUAL_NOTIFY_WEBHOOK=f"http://127.0.0.1:{receiver.getsockname()[1]}/")
        future = pool.submit(step)
        connection, _ = receiver.accept()
        with connection:
            poll(lambda: db.run_in_transaction(lambda session: session.get(Heartbeat, notification().worker)))
            connection.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
            assert future.result(timeout=10)
    assert notification().state == "succeeded"
