"""The queue on which apps hand deferred calls to Punctual, and confirmed sending to it."""

import contextlib
import json
import os
from collections import defaultdict
from typing import Any

from celery import Celery
from kombu import Connection, Exchange, Producer, Queue
from kombu.exceptions import OperationalError

from punctual.celery.shared import failover
from punctual.types import Json

NAME = "punctual.deferred"

READ_KEY = f"{NAME}:is_read"
"""A set on Redis, which exists if Punctual reads the queue with this key prefix."""

QUEUE = Queue(
    NAME,
    Exchange("punctual", type="direct"),
    routing_key=NAME,
    queue_arguments={
        "x-queue-type": "quorum",
        "x-single-active-consumer": True,  # so that a revocation never overtakes its call
        "x-delivery-limit": 1_000_000,  # RabbitMQ 4 would drop a call after 20 deliveries
    },
)

MAX_BODY, MAX_HEADERS = 32 * 1024, 16 * 1024
"""Characters of the body and of the headers of a call, as JSON."""

TIMEOUT = 10
"""Seconds to wait for the broker."""

TRIES = 3


class Undeferrable(Exception):
    """Raised with the reason why Punctual cannot keep a call. Then it has not received it."""


class Outbox:
    """Sends to the queue over its own connections, because those of the app usually wait for no confirmation."""

    def __init__(self, app: Celery) -> None:
        self.app = app
        self.idle: dict[int, list[Connection]] = defaultdict(list)
        """Connections by process id. A forked process must neither use nor close those of its parent."""

    def send(self, content: Json) -> None:
        """Return when the broker has stored the message. Raise Undeferrable, or OperationalError as Celery does.

        A message may arrive twice, which Punctual detects.
        """
        idle = self.idle[os.getpid()]
        for number in range(TRIES):
            connection = self._connection(idle if number == 0 else [])
            try:
                _publish(connection, content, declare=number > 0)
            except Undeferrable:
                idle.append(connection)
                raise
            except Exception as exc:  # each transport raises other errors
                with contextlib.suppress(Exception):
                    connection.collect()
                if number < TRIES - 1:
                    continue
                if connection.transport.driver_type == "amqp" and isinstance(exc, connection.channel_errors):
                    raise Undeferrable(f"the broker refuses the queue {NAME}: {exc}") from exc
                raise OperationalError(f"the broker has not confirmed the call: {exc!r}") from exc
            idle.append(connection)
            return

    def _connection(self, idle: list[Connection]) -> Connection:
        with contextlib.suppress(IndexError):  # another thread may take the last one
            return idle.pop()
        timeouts = dict.fromkeys(("read_timeout", "write_timeout", "socket_timeout"), TIMEOUT)
        connection = self.app.connection_for_write(transport_options={"confirm_publish": True, **timeouts})
        if connection.transport.driver_type not in {"amqp", "redis"}:
            raise Undeferrable("its broker is neither RabbitMQ nor Redis")
        return connection


def _publish(connection: Connection, content: Json, *, declare: bool) -> None:
    failover.connect_app(connection)
    connection.ensure_connection(max_retries=max(1, len(connection.alt)), interval_start=0.2, interval_step=0)
    channel: Any = connection.default_channel
    if connection.transport.driver_type == "redis":
        if (prefix := channel.global_keyprefix) and not channel.client.smembers(READ_KEY):
            raise Undeferrable(f"no worker of Punctual has started with PUNCTUAL_BROKER_KEY_PREFIX={prefix}")
        channel.client.lpush(NAME, json.dumps(content))
        return
    if declare:  # an app without this permission can still send, once a worker of Punctual has declared the queue
        with contextlib.suppress(*connection.channel_errors), connection.channel() as other:
            QUEUE(other).declare()
    Producer(channel, auto_declare=False).publish(
        json.dumps(content),
        content_type="application/json",
        exchange=QUEUE.exchange.name,
        routing_key=NAME,
        delivery_mode=2,
        mandatory=True,  # py-amqp raises an error if the message is returned
        timeout=TIMEOUT,
    )
