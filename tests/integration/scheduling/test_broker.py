"""Publishing with confirmation on RabbitMQ: the publisher returns exactly the messages that the broker has."""

import json
import os
import socket
import struct
import threading
from collections import Counter
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from amqp.abstract_channel import AbstractChannel
from support.timing import own_time

from app import settings
from app.broker import celery_app, connections
from app.broker import publisher as broker_publisher
from app.broker.apps import run_signatures
from app.messages import DEAD_LETTERS, MAX_TIMEOUT, Message, RunReference
from app.process import liveness
from drill import tcp_proxy

pytestmark = pytest.mark.real_clock

RUN_QUEUE_ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 20,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "punctual.dead",
    "x-dead-letter-strategy": "at-least-once",
    "x-overflow": "reject-publish",
    "x-consumer-timeout": 93_600_000,
}
ARGUMENTS = {
    "default": RUN_QUEUE_ARGUMENTS,
    "reports": RUN_QUEUE_ARGUMENTS,
    "punctual": {},
    "punctual.dead": {"x-queue-type": "quorum"},
}
"""The arguments with which all earlier releases declare their queues."""


@pytest.mark.parametrize("name", ARGUMENTS)
def test_the_arguments_of_queues_never_change(name):
    declared = celery_app.queue(name)
    assert (declared.queue_arguments or {}, declared.durable, declared.exclusive, declared.auto_delete) == (
        (ARGUMENTS[name], True, False, False)
    ), "RabbitMQ refuses changed arguments: see docs/guides/backlogs.md"


def message(queue="default", **changed):
    reference = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    fields = {
        "reference": reference,
        "target": "debug.echo",
        "queue": queue,
        "priority": 5,
        "args": [1],
        "kwargs": {"n": 2},
    }
    return Message(**fields | {"timeout": timedelta(seconds=300)} | changed)


def take(queue):
    """Return the next message of a queue, or None."""
    with celery_app.celery_app.connection_for_read() as connection:
        return connection.default_channel.basic_get(queue, no_ack=True)


def test_a_confirmed_batch_is_returned_and_counted(publisher, monkeypatch):
    monkeypatch.setattr(broker_publisher, "CONFIRM_TIMEOUT", 30)  # longer, because the disk may be busy
    batch = [message() for _ in range(1000)]
    assert publisher.publish(batch) == batch
    assert connections.depth("default") == 1000


def test_a_message_is_an_ordinary_celery_message_with_a_run_reference(publisher):
    sent = message()
    publisher.publish([sent])
    taken_message = take("default")
    assert json.loads(taken_message.body) == [
        [1],
        {"n": 2},
        {"callbacks": None, "errbacks": None, "chain": None, "chord": None},
    ]
    headers = taken_message.headers
    assert (headers["task"], headers["id"]) == ("debug.echo", str(sent.reference.run))
    assert headers["timelimit"] == [305, 300]
    assert headers["eta"] is headers["expires"] is None
    assert RunReference.decode(headers["punctual"]) == sent.reference
    assert taken_message.properties["delivery_mode"] == 2


@pytest.fixture
def marks_before_waits(monkeypatch):
    """The progress mark that precedes each wait for an answer of RabbitMQ."""
    marks = []

    def wait(channel, *args, **options):
        marks.append(liveness.latest(threading.current_thread()))
        return usual(channel, *args, **options)

    usual = AbstractChannel.wait
    monkeypatch.setattr(AbstractChannel, "wait", wait)
    return marks


def test_each_wait_for_the_broker_has_its_own_progress_mark(publisher, marks_before_waits):
    """The broker can stop answering at any point, and each wait may take nearly as long as the watchdog tolerates."""
    publisher.close()
    publisher.is_connected()
    publisher.is_connected()
    assert len(publisher.publish([message("test.new"), message()])) == 2
    depths = connections.depths(["default", "test.new", "test.none"])
    assert [name for name, depth in depths.items() if depth is None] == ["test.none"]
    publisher.close()
    connections.ping()
    assert len(marks_before_waits) > 15
    for mark, times in Counter(marks_before_waits).items():
        assert times * max(connections.SHORT_TIMEOUTS.values()) < mark.timeout, mark
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_delete("test.new")


def test_a_connection_to_an_unresponsive_broker_is_closed_quickly(publisher):
    link, url = tcp_proxy.server(os.environ["BROKER_URL"])
    connection = celery_app.celery_app.connection_for_write(url, transport_options=connections.SHORT_TIMEOUTS)
    connections.connect(connection)
    assert connection.default_channel.is_open
    with link.silent():
        started_at = own_time()
        connections.close(connection)
        assert own_time() - started_at < connections.SHORT_TIMEOUTS["read_timeout"]
    assert not connection.connected
    link.close()


def test_messages_for_a_deleted_queue_are_returned_and_the_queue_is_declared_again(publisher):
    publisher.publish([message()])
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_delete("default")
    lost, kept_message = message(), message("test.kept")
    assert publisher.publish([lost, kept_message]) == [kept_message]
    assert publisher.publish([lost]) == [lost]
    assert connections.depth("default") == 1
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_delete("test.kept")


def test_the_publisher_reads_returned_messages_while_it_sends_many_others(publisher, monkeypatch):
    monkeypatch.setattr(broker_publisher, "CONFIRM_TIMEOUT", 30)  # longer, because many messages are sent
    publisher.publish([message()])
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_delete("default")
    batch = [message(args=["x" * 32_768]) for _ in range(1_000)]
    assert publisher.publish(batch) == []
    assert publisher.connection is not None, "each was returned, none timed out"
    assert publisher.publish(batch[:10]) == batch[:10]


def test_a_queue_with_other_arguments_affects_only_its_own_messages(publisher):
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_declare("test.lost", durable=True, auto_delete=False)
    foreign, ours = message("test.lost"), message()
    assert publisher.publish([foreign, ours]) == [ours]
    with celery_app.celery_app.connection_for_write() as connection:
        connection.default_channel.queue_delete("test.lost")


def test_a_lost_connection_confirms_nothing_and_the_next_batch_uses_a_new_one(publisher):
    publisher.publish([message()])
    publisher.connection.connection.transport.sock.close()
    batch = [message() for _ in range(3)]
    assert publisher.publish(batch) == []
    assert publisher.publish(batch) == batch


def test_sending_to_a_broker_that_stops_reading_ends_before_the_watchdog_intervenes(publisher):
    publisher.publish([message()])
    transport = publisher.connection.connection.transport
    ours, theirs = socket.socketpair()
    with transport.sock, theirs:
        ours.setsockopt(
            socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", connections.SHORT_TIMEOUTS["write_timeout"], 0)
        )
        transport.sock, transport._write, transport._quick_recv = ours, ours.sendall, ours.recv
        started_at = own_time()
        assert publisher.publish([message(args=["x" * 32_768]) for _ in range(100)]) == []
    assert own_time() - started_at < connections.WAIT_LIMIT
    assert publisher.connection is None


def test_a_lost_or_unresponsive_connection_is_noticed_before_runs_are_claimed_for_sending(
    publisher, eventually, monkeypatch
):
    monkeypatch.setattr(broker_publisher, "CHECK_INTERVAL", 60)
    assert publisher.is_connected()
    publisher.connection.connection.transport.sock.shutdown(socket.SHUT_RDWR)
    assert not publisher.is_connected()
    assert not publisher.is_connected(), "it is not asked again at once"
    monkeypatch.setattr(broker_publisher, "CHECK_INTERVAL", 0)
    publisher.next_check_at = 1.0  # the next check is due
    assert eventually(publisher.is_connected), "it connects anew"
    transport = publisher.connection.connection.transport
    ours, theirs = socket.socketpair()
    with transport.sock, theirs:
        ours.setsockopt(
            socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", connections.SHORT_TIMEOUTS["read_timeout"], 0)
        )
        transport.sock, transport._write, transport._quick_recv = ours, ours.sendall, ours.recv
        assert not publisher.is_connected()
    assert publisher.publish([message()])


def test_a_message_without_a_confirmation_does_not_count_as_sent(publisher, monkeypatch):
    publisher.publish([message()])
    publisher.channel.events["basic_ack"].clear()  # the broker's confirmation is lost
    batch = [message() for _ in range(3)]
    with monkeypatch.context() as impatient:
        impatient.setattr(broker_publisher, "CONFIRM_TIMEOUT", 0.2)
        assert publisher.publish(batch) == []
    assert publisher.connection is None
    assert publisher.publish(batch) == batch


def test_a_rejected_message_is_moved_unchanged_to_the_dead_letter_queue(publisher, eventually):
    celery_app.declare_queues()
    publisher.publish([message()])
    with celery_app.celery_app.connection_for_read() as connection:
        taken_message = connection.default_channel.basic_get("default")
        connection.default_channel.basic_reject(taken_message.delivery_tag, requeue=False)
        body = taken_message.body
    dead_letter = eventually(lambda: take(DEAD_LETTERS))
    assert dead_letter.body == body
    assert dead_letter.headers["punctual"]


@pytest.mark.parametrize(("priority", "sent"), [(0, 0), (4, 4), (5, 4), (6, 6), (9, 9)])
def test_on_rabbitmq_only_priorities_above_the_default_are_high(publisher, priority, sent):
    publisher.publish([message(priority=priority)])
    assert take("default").properties["priority"] == sent


@pytest.fixture
def billing(publisher, monkeypatch):
    """A queue of another app with its own arguments."""
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "billing.*@test.billing")
    settings.load.cache_clear()
    with celery_app.celery_app.connection_for_write() as connection:
        open_channel = connection.default_channel
        open_channel.queue_delete("test.billing")
        open_channel.queue_declare("test.billing", durable=True, auto_delete=False, arguments={"x-max-length": 9})
        yield open_channel
        open_channel.queue_delete("test.billing")
    monkeypatch.undo()
    settings.load.cache_clear()


def test_an_external_queue_is_used_without_declaring_it(publisher, billing):
    sent = message("test.billing", target="billing.charge")
    assert publisher.publish([sent]) == [sent]
    taken_message = take("test.billing")
    _, _, embedded = json.loads(taken_message.body)
    [success], [failure] = embedded["callbacks"], embedded["errbacks"]
    assert (success["task"], failure["task"]) == ("punctual.record_success", "punctual.record_failure")
    for signed in (taken_message.headers["punctual"], success["kwargs"]["reference"], failure["kwargs"]["reference"]):
        assert run_signatures.verify(signed) == sent.reference
    assert taken_message.headers["ignore_result"] is None
    assert taken_message.properties["expiration"] == "30000"
    assert "priority" not in taken_message.properties


def test_the_message_of_an_imported_task_outlasts_a_deploy_of_its_app(publisher, billing):
    sent = message("test.billing", target="billing.charge")._replace(timeout=MAX_TIMEOUT)
    assert publisher.publish([sent]) == [sent]
    assert take("test.billing").properties["expiration"] == str(12 * 3600 * 1000)


def test_the_longest_timeout_leaves_the_time_limits_to_the_other_app(publisher, billing):
    for timeout in (timedelta(hours=1), timedelta(days=1)):
        publisher.publish([message("test.billing", target="billing.charge", timeout=timeout)])
    assert [take("test.billing").headers["timelimit"] for _ in range(2)] == [[3605, 3600], [None, None]]


def test_runs_for_a_missing_external_queue_stay_pending_and_this_is_logged(publisher, billing, caplog):
    billing.queue_delete("test.billing")
    theirs, ours = message("test.billing", target="billing.charge"), message()
    assert publisher.publish([theirs, ours]) == [ours]
    assert "queue test.billing does not exist" in caplog.text
    assert connections.depth("test.billing") is None
