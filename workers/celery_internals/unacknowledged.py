"""Returns the messages that a stopping worker still holds, such as calls with an ETA, to a Redis broker.

RabbitMQ does that by itself. Redis keeps them for `REDIS_REDELIVERY`, unless the worker puts them back into their
queues. kombu needs three round trips for each message, but a stopping worker has only seconds. kombu also tries again
at the exit of the process, and a silent Redis would then hold the worker until it is ended by force.
"""

import logging
from functools import cache, partial
from multiprocessing import util
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from kombu.transport.redis import QoS
from kombu.utils import json

from app.broker import celery_app

ANSWER_TIMEOUT = 1.0
"""Seconds to wait for each answer of Redis. With `DISCONNECT_TIMEOUT`, it must fit into `deadline.FORCE_AFTER`."""

BATCH_SIZE = 500

RETURN = """
for i = 3, #KEYS do
    local tag, message, next_tag = ARGV[2 * i - 5], ARGV[2 * i - 4], ARGV[2 * i - 3]
    if redis.call('HEXISTS', KEYS[1], tag) == 1 then redis.call('RPUSH', KEYS[i], message) end
    if next_tag ~= tag then -- an exchange may route one message to several lists
        redis.call('HDEL', KEYS[1], tag)
        redis.call('ZREM', KEYS[2], tag)
    end
end
"""
"""Takes the hash and the index of unacknowledged messages. Each further key is a list, with a tag and its message."""

log = logging.getLogger(__name__)

_holders: dict[Any, Any] = {}
"""kombu's record of the unacknowledged messages of each channel, by its finalizer for the exit of the process."""


def prepare() -> None:
    """Find the channels that kombu has not closed. Call this before the broker thread closes its own."""
    own_key = celery_app.celery_app.conf.broker_transport_options.get("unacked_key")
    for finalizer in list(util._finalizer_registry.values()):  # type: ignore[attr-defined]  # noqa: SLF001
        holder = getattr(finalizer._callback, "__self__", None)  # noqa: SLF001
        if isinstance(holder, QoS) and holder.unacked_key == own_key:
            holder.restore_unacked = partial(_return_all, holder, holder.channel)
            _holders[finalizer] = holder


def return_remaining() -> None:
    """Return the messages that the broker thread has left. Its connection may be dead, so use a new one."""
    for finalizer in _holders:
        finalizer.cancel()
    if not _count():
        return
    try:
        with celery_app.open_connection(timeout=ANSWER_TIMEOUT) as connection:
            for holder in _holders.values():
                _return_all(holder, connection.default_channel)
    except Exception as exc:  # noqa: BLE001 - kombu and redis-py raise their own errors
        if count := _count():
            hours = celery_app.REDIS_REDELIVERY // 3600
            log.warning("cannot return %d messages; Redis redelivers them after %d hours: %r", count, hours, exc)


def _count() -> int:
    return sum(len(_tags(holder)) for holder in _holders.values())


def _tags(holder: Any) -> list[str]:
    settled = holder._dirty.copy()  # noqa: SLF001 - first, because the other thread may move tags out of both
    return [tag for tag in list(holder._delivered) if tag not in settled]  # noqa: SLF001


def _return_all(holder: Any, channel: Any) -> None:
    channel.get_table = cache(channel.get_table)  # kombu would read an exchange's bindings for each message
    while tags := _tags(holder)[-BATCH_SIZE:]:
        _return_batch(channel, tags[::-1])  # the oldest message last, because Redis delivers from that end
        for tag in tags:
            holder._delivered.pop(tag, None)  # noqa: SLF001


def _return_batch(channel: Any, tags: list[str]) -> None:
    """Both threads may do this at once. Each message gets a new tag, so neither takes it from its next worker."""
    prefix = channel.global_keyprefix  # kombu does not prefix the keys of these commands
    keys = [prefix + channel.unacked_key, prefix + channel.unacked_index_key]
    arguments: list[str] = []

    def collect(tag: str, queue: str, message: str) -> None:
        keys.append(prefix + queue)
        arguments.extend([tag, message])

    with channel.conn_or_acquire() as client:
        for tag, entry in zip(tags, client.hmget(keys[0], tags), strict=True):
            if entry is not None:
                message, exchange, routing_key = json.loads(entry)
                message["properties"]["delivery_tag"] = str(uuid4())
                pipeline = SimpleNamespace(rpush=partial(collect, tag))
                channel._do_restore_message(message, exchange, routing_key, pipeline)  # noqa: SLF001
        client.eval(RETURN, len(keys), *keys, *arguments)
