"""A worker returns its messages to a Redis broker unchanged, in their order, and only once."""

import os

import pytest
import redis
from kombu import Connection, Exchange, Producer, Queue

from workers.celery_internals import unacknowledged

QUEUE = "calls"


@pytest.fixture(params=["shop:", ""], ids=["prefix", "plain"])
def open_channel(request, redis_client):
    options = {"global_keyprefix": request.param, "priority_steps": [0, 5]}
    with Connection(os.environ["REDIS_URL"], transport_options=options) as connection:
        yield connection.channel


def send(channel, body, priority=0):
    Producer(channel).publish(body, routing_key=QUEUE, priority=priority)


def receive_all(channel):
    return list(iter(lambda: channel.basic_get(QUEUE), None))


def test_unacknowledged_messages_keep_their_content_order_and_priority(open_channel, monkeypatch):
    monkeypatch.setattr(unacknowledged, "BATCH_SIZE", 2)
    stopping, following = open_channel(), open_channel()
    send(stopping, "not urgent", priority=5)
    for body in ("done", "größer", b"\xff\0", {"number": 3}):
        send(stopping, body)
    receive_all(stopping)[0].ack()
    send(stopping, "later")

    unacknowledged._return_all(stopping.qos, stopping)

    bodies = [message.payload for message in receive_all(following)]
    assert bodies == ["größer", b"\xff\0", {"number": 3}, "later", "not urgent"]


def test_a_second_return_does_not_take_a_message_from_its_next_worker(open_channel):
    stopping, following = open_channel(), open_channel()
    send(stopping, "call")
    tags = [message.delivery_tag for message in receive_all(stopping)]
    unacknowledged._return_batch(stopping, tags)
    assert [message.payload for message in receive_all(following)] == ["call"]

    unacknowledged._return_batch(stopping, tags)

    assert receive_all(following) == []


def test_the_bindings_of_an_exchange_are_read_once(open_channel, redis_client):
    def reads():
        return redis_client.info("commandstats")["cmdstat_smembers"]["calls"]

    stopping = open_channel()
    queue = Queue(QUEUE, Exchange("shop"), routing_key="order")
    for number in range(20):
        Producer(stopping).publish(number, exchange="shop", routing_key="order", declare=[queue])
    receive_all(stopping)
    before = reads()

    unacknowledged._return_all(stopping.qos, stopping)

    assert reads() - before == 1
    assert [message.payload for message in receive_all(open_channel())] == list(range(20))


def test_a_failure_within_a_batch_doubles_no_message(open_channel):
    stopping = open_channel()
    Producer(stopping).publish("refused", routing_key="broken")
    send(stopping, "call")
    refused = stopping.basic_get("broken")
    receive_all(stopping)
    stopping.client.set("broken", "not a list")

    for _ in range(2):
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            unacknowledged._return_all(stopping.qos, stopping)

    stopping.client.delete("broken")
    assert [message.payload for message in receive_all(open_channel())] == ["call"]
    assert stopping.client.hget(stopping.unacked_key, refused.delivery_tag)


@pytest.fixture
def losing(open_channel):
    """A channel whose record a worker has taken over."""
    channel = open_channel()
    unacknowledged.watch(channel)
    return channel


def test_a_message_that_redis_could_not_record_returns_to_its_queue(open_channel, losing):
    send(losing, "call")
    losing.client.set(losing.unacked_key, "not a hash")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        losing.basic_get(QUEUE)
    losing.client.delete(losing.unacked_key)

    for _ in range(2):
        unacknowledged._make_missed_changes(open_channel())

    assert [message.payload for message in receive_all(open_channel())] == ["call"]


def test_a_failed_acknowledgement_is_repeated_and_a_failed_rejection_too(open_channel, losing):
    for body in ("done", "rejected", "held", "running"):
        send(losing, body)
    done, rejected, _, running = receive_all(losing)
    losing.client.rename(losing.global_keyprefix + losing.unacked_key, "aside")
    losing.client.set(losing.unacked_key, "not a hash")
    done.ack()
    rejected.requeue()
    losing.qos.note_loss()
    losing.qos.release({running.delivery_tag})
    losing.close()
    other = open_channel()
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        unacknowledged._make_missed_changes(other)
    other.client.rename("aside", other.global_keyprefix + other.unacked_key)
    running.ack()

    unacknowledged._make_missed_changes(other)

    assert other.client.hkeys(other.global_keyprefix + other.unacked_key) == []
    assert [message.payload for message in receive_all(other)] == ["rejected", "held"]
