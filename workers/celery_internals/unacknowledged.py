"""Returns the messages that a worker holds, such as calls with an ETA, to a Redis broker after a stop or an outage.

RabbitMQ does that by itself. Redis keeps them for `REDIS_REDELIVERY`, unless the worker puts them back into their
queues. kombu needs three round trips for each message, but a stopping worker has only seconds. kombu also tries again
at the exit of the process, and a silent Redis would then hold the worker until it is ended by force.

After a lost connection, kombu would return the running calls too, or no call at all if Redis is still unavailable.
"""

import contextlib
import logging
from collections.abc import Callable, Collection
from functools import cache, partial
from multiprocessing import util
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from kombu.transport.redis import QoS
from kombu.utils import json

from app.broker import celery_app, connections
from app.telemetry import outages

ANSWER_TIMEOUT = 1.0
"""Seconds to wait for each answer of Redis. With `DISCONNECT_TIMEOUT`, it must fit into `deadline.FORCE_AFTER`."""

BATCH_SIZE = 500

CATCH_UP_INTERVAL = 1.0
"""Seconds between two attempts to make the changes that Redis has missed."""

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

_finished: set[str] = set()
"""The tags of acknowledged messages that Redis may still have."""
_returning: dict[str, None] = {}
"""The tags of messages that must return to their queues, oldest first."""
_unrecorded: dict[str, Any] = {}
"""The messages that had just left their queues when the connection failed, by tag. Only this process has them."""

_outage = outages.Outage(log)


class Holder(QoS):  # type: ignore[misc]
    """kombu's record of a channel's unacknowledged messages. It leaves the changes that fail to `catch_up`.

    Redis binds no message to a connection, so a call that outlives its connection can still be acknowledged.
    """

    is_lost = False

    def append(self, message: Any, delivery_tag: str) -> None:
        try:
            super().append(message, delivery_tag)
        except Exception:
            _unrecorded[delivery_tag] = message
            raise

    def ack(self, delivery_tag: str) -> None:
        # First, because the main thread of a stopping worker must not return it while Redis is slow to answer.
        _finished.add(delivery_tag)
        self._quick_ack(delivery_tag)
        if not self.is_lost:
            with contextlib.suppress(Exception):
                super().ack(delivery_tag)
                _finished.discard(delivery_tag)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:  # noqa: FBT001, FBT002 - kombu's own
        if not requeue:
            self.ack(delivery_tag)
            return
        if not self.is_lost:
            with contextlib.suppress(Exception):
                super().reject(delivery_tag, requeue=True)
                return
        _returning[delivery_tag] = None
        self._quick_ack(delivery_tag)

    def note_loss(self) -> None:
        """Keep kombu from returning any message. Call this before the lost connection is closed."""
        self.is_lost, self.restore_at_shutdown = True, False
        self._on_collect.cancel()
        _holders[self._on_collect] = self

    def release(self, running: Collection[str]) -> None:
        """Let all messages of a lost connection return, except those with these tags."""
        for tag in _tags(self):
            if tag not in running:
                self.reject(tag, requeue=True)


def watch(channel: Any) -> Holder | None:
    """Take over the record of a channel. Return None for RabbitMQ."""
    holder: Any = getattr(channel, "qos", None)
    if type(holder) is not QoS:
        return None
    holder.__class__ = Holder  # in place, because the channel and its finalizer refer to it
    return holder  # type: ignore[no-any-return]


def catch_up() -> None:
    """Make the changes that Redis has missed. They can be repeated, so a further outage does no harm."""
    for finalizer, holder in tuple(_holders.items()):
        if getattr(holder, "is_lost", False) and not _tags(holder):
            del _holders[finalizer]
    if not _count_missed():
        return
    try:
        with connections.open_connection() as connection:
            _make_missed_changes(connection.default_channel)
    except Exception as exc:  # noqa: BLE001 - kombu and redis-py raise their own errors
        _outage.begin("cannot return or acknowledge %d messages, retrying: %r", _count_missed(), exc)
    else:
        _outage.end("the remaining messages are returned or acknowledged")


def _count_missed() -> int:
    return len(_finished) + len(_returning) + len(_unrecorded)


def _make_missed_changes(channel: Any) -> None:
    """At a stop, both threads may do this at once."""
    channel.get_table = cache(channel.get_table)
    while tags := list(_finished)[:BATCH_SIZE]:
        with channel.conn_or_acquire() as client:
            client.pipeline().zrem(channel.unacked_index_key, *tags).hdel(channel.unacked_key, *tags).execute()
        _finished.difference_update(tags)
    for tag, message in tuple(_unrecorded.items()):
        channel.qos.append(message, tag)
        channel.qos._delivered.clear()  # noqa: SLF001 - or kombu would return it too
        _returning[tag] = None
        _unrecorded.pop(tag, None)
    _return_tags(channel, lambda: list(_returning), _returning)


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
    for finalizer in tuple(_holders):
        finalizer.cancel()
    if not _count():
        return
    try:
        with connections.open_connection(timeout=ANSWER_TIMEOUT) as connection:
            _make_missed_changes(connection.default_channel)
            for holder in tuple(_holders.values()):
                _return_all(holder, connection.default_channel)
    except Exception as exc:  # noqa: BLE001 - kombu and redis-py raise their own errors
        if count := _count():
            hours = celery_app.REDIS_REDELIVERY // 3600
            log.warning("cannot return %d messages; Redis redelivers them after %d hours: %r", count, hours, exc)


def _count() -> int:
    return _count_missed() + sum(len(_tags(holder)) for holder in tuple(_holders.values()))


def _tags(holder: Any) -> list[str]:
    settled = holder._dirty.copy()  # noqa: SLF001 - first, because the other thread may move tags out of both
    return [tag for tag in list(holder._delivered) if tag not in settled]  # noqa: SLF001


def _return_all(holder: Any, channel: Any) -> None:
    channel.get_table = cache(channel.get_table)  # kombu would read an exchange's bindings for each message
    _return_tags(channel, lambda: _tags(holder), holder._delivered)  # noqa: SLF001


def _return_tags(channel: Any, read_tags: Callable[[], list[str]], record: dict[str, Any]) -> None:
    """Return messages in batches, and remove them from a record. The other thread may change it meanwhile."""
    while tags := read_tags()[-BATCH_SIZE:]:
        _return_batch(channel, tags[::-1])  # the oldest message last, because Redis delivers from that end
        for tag in tags:
            record.pop(tag, None)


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
