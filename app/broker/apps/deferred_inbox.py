"""Reads the queue of deferred calls in batches. Only one worker reads at a time, which keeps messages in order."""

import contextlib
import json
import time
from collections.abc import Iterator
from typing import Any

from amqp.exceptions import MessageNacked
from kombu import Connection, Queue

from app import messages, settings
from app.broker import celery_app, connections
from app.broker.apps.deferred_calls import DeferredCall
from punctual.celery.deferring.deferred_queue import NAME, QUEUE, READ_KEY

BATCH = 200

PASSED_BATCHES = 5
"""The batches that the worker of a shard stores at once."""

WAIT = 0.25
"""Seconds for which messages are collected."""

IDLE_WAIT, IDLE_AFTER = 1.0, 60.0
"""Redis is polled only every IDLE_WAIT seconds if no message has arrived for IDLE_AFTER seconds. On RabbitMQ, the wait
for the first message of a batch takes up to IDLE_WAIT."""

HEARTBEAT = 10
"""Seconds after which the broker begins to treat a silent reader as dead, so that another one takes over."""


@contextlib.contextmanager
def connect(*, confirms: bool = True) -> Iterator[Connection]:
    """Open a connection with heartbeats. With `confirms`, the broker confirms the messages that it sends."""
    options = connections.SHORT_TIMEOUTS | {"confirm_publish": confirms}
    connection = celery_app.celery_app.connection_for_read(heartbeat=HEARTBEAT, transport_options=options)
    try:
        connections.connect(connection)
        yield connection
    finally:
        connections.close(connection)


def batches(connection: Connection, queue: Queue = QUEUE, size: int = BATCH) -> Iterator[list[Any]]:
    """Yield the bodies of the oldest messages, or none after a wait. Asking for the next batch deletes them."""
    if celery_app.is_amqp():
        return _from_rabbitmq(connection, queue, size)
    return _from_redis(connection.default_channel.client, queue.name, size)


def pass_on(connection: Connection, shard: int, bodies: list[str]) -> None:
    """Send a batch to the queue of a shard, as one message."""
    queue, content = _queue_of(shard), json.dumps(bodies)
    if celery_app.is_amqp():
        queue(connection.default_channel).declare()
        _publish(connection, queue.name, content, {}, {"delivery_mode": 2}, 0)
    else:
        connection.default_channel.client.lpush(queue.name, content)


def batches_of(connection: Connection, shard: int) -> Iterator[list[Any]]:
    """Yield the batches that `pass_on` has sent to a shard, like `batches`."""
    for received in batches(connection, _queue_of(shard), PASSED_BATCHES):
        yield [body for content in received for body in json.loads(content)]


def _queue_of(shard: int) -> Queue:
    name = f"{NAME}.shard{shard}"
    return Queue(name, exchange="", routing_key=name, queue_arguments=QUEUE.queue_arguments)


def _from_rabbitmq(connection: Connection, queue: Queue, size: int) -> Iterator[list[Any]]:
    channel = connection.default_channel
    received: list[Any] = []
    queue(channel).declare()
    channel.basic_qos(0, size, a_global=False)
    channel.basic_consume(queue.name, callback=received.append)
    while True:
        connection.heartbeat_check()
        with contextlib.suppress(TimeoutError):
            if not received:
                connection.drain_events(timeout=IDLE_WAIT)
            end = time.monotonic() + WAIT
            while len(received) < size and (remaining := end - time.monotonic()) > 0:
                connection.drain_events(timeout=remaining)
        batch, received[:] = received[:], []  # more may arrive while the caller publishes
        yield [message.body for message in batch]
        if batch:
            channel.basic_ack(batch[-1].delivery_tag, multiple=True)


def _from_redis(client: Any, name: str, size: int) -> Iterator[list[Any]]:
    """Leave messages in their list until they are stored. kombu would lose one if the worker dies as it takes it."""
    lock = client.lock(f"{name}:lock", timeout=HEARTBEAT, blocking=False)
    idle_at = time.monotonic() + IDLE_AFTER
    while True:
        if settings.load().PUNCTUAL_BROKER_KEY_PREFIX:
            client.sadd(READ_KEY, "yes")  # each time, because Redis may have been emptied
        if not (client.exists(name) and lock.acquire()):
            time.sleep(IDLE_WAIT if time.monotonic() > idle_at else WAIT)
            yield []
            continue
        idle_at = time.monotonic() + IDLE_AFTER
        batch = client.lrange(name, -size, -1)[::-1]
        yield batch
        with client.pipeline() as pipeline:
            for body in batch:
                pipeline.lrem(name, -1, body)  # by value, because another worker may have taken over meanwhile
            pipeline.execute()
        lock.release()
        if len(batch) < size:
            time.sleep(WAIT)


def hand_back(connection: Connection, call: DeferredCall) -> bool:
    """Send a call to its queue as its app would have, with its `eta`. Return False if the queue does not accept it."""
    try:
        _publish(connection, call.queue, call.body, call.headers, call.properties, call.priority)
    except (*connection.channel_errors, MessageNacked):
        return False
    return True


def dead_letter(connection: Connection, body: Any) -> None:
    _publish(connection, messages.DEAD_LETTERS, body, {}, {"delivery_mode": 2}, 0)


def _publish(connection: Connection, queue: str, body: Any, headers: Any, properties: Any, priority: int) -> None:
    with connections.channel_of(connection) as channel:
        priority = priority if celery_app.is_amqp() else 0
        message = channel.prepare_message(body, priority, "application/json", "utf-8", headers, properties)
        channel.basic_publish(message, exchange="", routing_key=queue, mandatory=True, timeout=HEARTBEAT)
