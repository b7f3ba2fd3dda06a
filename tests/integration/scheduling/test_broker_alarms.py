"""An alarm of RabbitMQ piles up no connections, and publishing continues after it."""

import subprocess
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from amqp import Message as AmqpMessage
from support.stores import need, poll

from app.broker import celery_app, connections
from app.broker.alarms import alarm
from app.broker.publisher import Publisher
from app.messages import Message, RunReference
from drill import servers

pytestmark = [pytest.mark.real_clock, pytest.mark.real_timeouts, pytest.mark.rabbitmq]


@pytest.fixture(scope="module")
def own_node(tmp_path_factory):
    need("RabbitMQ's programs", there=servers.has_rabbitmq())
    with servers.rabbitmq(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def node(own_node, configure, monkeypatch):
    node, url = own_node
    configure(BROKER_URL=url)
    for setting in ("broker_read_url", "broker_write_url"):
        monkeypatch.setattr(celery_app.celery_app.conf, setting, url)
    yield node
    control(node, "set_vm_memory_high_watermark", "0.9")
    poll(lambda: not alarm.is_on)


def control(node, *words):
    command = [servers.RABBITMQ.with_name("rabbitmqctl"), "--node", node.program.env["RABBITMQ_NODENAME"], *words]
    return subprocess.run(command, env=node.program.env, capture_output=True, text=True, check=True).stdout


def count_blocked(node):
    return control(node, "list_connections", "state").count("blocked")


def batch(size=1):
    references = [RunReference(run=uuid4(), task=uuid4(), slot=datetime.now(UTC), attempt=1) for _ in range(size)]
    call = {"target": "debug.echo", "args": [], "kwargs": {}, "priority": 5, "timeout": timedelta(minutes=1)}
    return [Message(reference=reference, queue="test.alarms", **call) for reference in references]


@pytest.mark.parametrize("size", [1, 20_000], ids=["one message", "more than the sockets hold"])
def test_only_one_publisher_is_blocked_and_all_continue_after_the_alarm(node, size):
    with closing(Publisher()) as first, closing(Publisher()) as second:
        assert first.publish(batch())
        assert second.publish(batch())
        control(node, "set_vm_memory_high_watermark", "0")
        poll(lambda: not first.publish(batch(size)))
        poll(lambda: alarm.is_on)
        for _ in range(5):
            assert not first.publish(batch())
            assert not second.publish(batch())
            assert not second.is_connected()
            assert count_blocked(node) <= 2
        poll(lambda: connections.depth("test.alarms"))  # readers continue, because they end a memory alarm
        control(node, "set_vm_memory_high_watermark", "0.9")
        poll(lambda: first.publish(batch()) and second.publish(batch()))


def test_publishing_continues_if_a_restart_ends_a_disk_alarm(node):
    with closing(Publisher()) as publisher:
        control(node, "set_disk_free_limit", str(10**18))
        poll(lambda: not publisher.publish(batch()) and alarm.is_on, within=30)
        node.kill()
        node.start()
        poll(lambda: publisher.publish(batch()), within=30)


def test_rabbitmq_drops_a_short_connection_that_was_closed_during_an_alarm(node):
    control(node, "set_vm_memory_high_watermark", "0")
    with connections.open_connection() as connection, suppress(TimeoutError):
        channel = connection.channel()
        channel.basic_publish(AmqpMessage("marker"), routing_key="nowhere")
        channel.basic_qos(0, 0, a_global=False)
        pytest.fail("RabbitMQ has read from the connection")
    poll(lambda: not count_blocked(node), within=40)
