"""A broker in memory. It is a transport of kombu, so Punctual's own publisher encodes and sends each message."""

import copy
import re
from collections import defaultdict, deque
from contextlib import contextmanager
from queue import Empty
from types import SimpleNamespace

import kombu.transport
from kombu.transport import virtual

from app.broker.celery_app import celery_app

PUNCTUAL = "punctual"
"""The client name of the beat and the workers of Punctual. Each app has another one."""

SHARD_PREFIX = re.compile(r"(shard\d+\.)?")
"""The start of the name of a further shard's queue."""


def url_of(client):
    return f"in-test://{client}/"


class Broker:
    """Delivers the messages of each queue in the order of their arrival. It ignores priorities."""

    current = None
    """The broker to which all connections lead."""

    def __init__(self, monkeypatch):
        self.queues = defaultdict(deque)
        self.is_available = True
        self.disconnected = set()
        """The clients that cannot reach the broker."""
        self.connection = kombu.Connection(transport=Transport, hostname="test")
        monkeypatch.setattr(Broker, "current", self)
        monkeypatch.setitem(kombu.transport.TRANSPORT_ALIASES, "in-test", f"{__name__}:Transport")
        for setting in ("broker_read_url", "broker_write_url"):
            monkeypatch.setattr(celery_app.conf, setting, url_of(PUNCTUAL))
        self.channel = self.connection.channel()

    def close(self):
        self.connection.close()

    def is_reachable(self, client):
        return self.is_available and client not in self.disconnected

    def receive(self, queue):
        """Remove the next message of a queue, and return it as a consumer gets it. Return None if there is none."""
        if not self.queues[queue]:
            return None
        return self.channel.message_to_python(self.queues[queue].popleft())

    def send(self, queue, content):
        kombu.Producer(self.channel, serializer="json").publish(content, routing_key=queue)

    # Faults. They hit a queue in all shards.

    def hold(self, queue):
        """Remove all messages of a queue, and return them for `deliver`."""
        names = [name for name in self.queues if SHARD_PREFIX.sub("", name, count=1) == queue]
        return [message for name in names for message in self.queues.pop(name)]

    def deliver(self, queue, messages):
        """Append held messages to a queue. A message may be delivered any number of times."""
        for message in messages:
            prefix = SHARD_PREFIX.match(message["properties"]["delivery_info"]["routing_key"]).group()
            self.queues[prefix + queue].append(copy.deepcopy(message))

    def lose(self, queue):
        """Delete all messages of a queue, and return their number."""
        return len(self.hold(queue))

    def double(self, queue):
        self.deliver(queue, self.hold(queue) * 2)

    @contextmanager
    def outage(self):
        """Refuse all clients. The queues keep their messages."""
        self.is_available = False
        try:
            yield
        finally:
            self.is_available = True


class Channel(virtual.Channel):
    do_restore = False

    client = SimpleNamespace(hscan_iter=lambda *_, **__: ())
    """Punctual asks the Redis client of a channel for unacknowledged messages. This broker keeps none."""

    def _queue(self, name):
        self.connection.check_link()
        return Broker.current.queues[name]

    def _put(self, queue, message, **_):
        self._queue(queue).append(message)

    def _get(self, queue, **_):
        if not self._queue(queue):
            raise Empty
        return self._queue(queue).popleft()

    def _size(self, queue):
        return len(self._queue(queue))

    def _purge(self, queue):
        return len(Broker.current.queues.pop(queue, ()))


class Transport(virtual.Transport):
    """Never waits, and raises ConnectionError while its client cannot reach the broker."""

    Channel = Channel
    driver_type = driver_name = "memory"

    def check_link(self):
        if not self.verify_connection(self):
            raise ConnectionError("the broker is unavailable")

    def verify_connection(self, _connection):
        return Broker.current.is_reachable(self.client.hostname)

    def establish_connection(self):
        self.check_link()
        return super().establish_connection()

    def drain_events(self, _connection, **_):
        self.check_link()
        try:
            self.cycle.get(self._deliver)
        except Empty:
            raise TimeoutError from None
