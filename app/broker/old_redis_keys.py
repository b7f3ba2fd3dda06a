"""Serves the keys that earlier releases used with Redis as the broker.

Apps written for the first release put KEY_PREFIX before all keys. Workers of the second kept their unacknowledged
messages under Celery's default keys, among those of other apps.
"""

import json
import logging
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from app import messages, settings
from app.broker import celery_app, queue_names
from app.telemetry import outages

KEY_PREFIX = "punctual:broker:"
POLL_INTERVAL = 1.0

RESTORE_INTERVAL = 600.0
"""Seconds between two searches for unacknowledged messages."""

log = logging.getLogger(__name__)


class OldRedisKeys(threading.Thread):
    """Moves messages between the old keys and today's. Each move is a transaction, so all workers may do this."""

    def __init__(self) -> None:
        super().__init__(name="old-redis-keys", daemon=True)
        self.stopping = threading.Event()

    def run(self) -> None:
        if settings.load().PUNCTUAL_BROKER_KEY_PREFIX:  # earlier releases had no such setting
            return
        outage = outages.Outage(log)
        while not celery_app.is_amqp() and not self.stopping.wait(POLL_INTERVAL):
            try:
                self._serve()
            except Exception as exc:  # noqa: BLE001 - the messages stay where they are
                outage.begin("cannot read the Redis keys of earlier releases, retrying: %r", exc)

    def _serve(self) -> None:
        restore_at = 0.0
        with celery_app.open_connection() as connection:
            client = connection.default_channel.client
            while not self.stopping.is_set():
                forward(client)
                if time.monotonic() >= restore_at:
                    restore(client)
                    restore_at = time.monotonic() + RESTORE_INTERVAL
                self.stopping.wait(POLL_INTERVAL)


def forward(client: Any) -> None:
    """Move calls from apps with KEY_PREFIX to our queues, and runs for such apps to theirs."""
    queues = tuple(celery_app.celery_app.amqp.queues.consume_from)
    if queues and client.exists(*(KEY_PREFIX + queue for queue in queues)):  # usually none does
        for queue in queues:
            _move_all(client, KEY_PREFIX + queue, queue_names.own(queue), partial(_readdress, queue, KEY_PREFIX))
    for queue in map(queue_names.on_broker, settings.load().external_queues):
        binding = f"_kombu.binding.{queue}"  # an app creates it when it declares its queue
        if client.exists(KEY_PREFIX + binding) and not client.exists(binding):
            _move_all(client, queue, KEY_PREFIX + queue, lambda raw: raw if _is_run(json.loads(raw)) else None)


def _move_all(client: Any, source: str, destination: str, convert: Callable[[bytes], bytes | None]) -> None:
    """Move messages until `convert` returns None. Drop those for which it returns no bytes."""

    def move(pipeline: Any) -> bool:
        raw = pipeline.lindex(source, -1)
        if raw is None or (converted := convert(raw)) is None:
            return False
        pipeline.multi()
        pipeline.rpop(source)
        if converted:
            pipeline.lpush(destination, converted)
        return True

    while client.exists(source) and client.transaction(move, source, value_from_callable=True):
        pass


def _readdress(queue: str, prefix: str, raw: bytes) -> bytes:
    """Return a call whose answer goes to a key with this prefix. Drop runs, because beats send them again."""
    try:
        message = json.loads(raw)
        properties = message["properties"]
        properties["delivery_info"] = {"exchange": "", "routing_key": queue_names.own(queue)}
        if properties.get("reply_to"):
            properties["reply_to"] = prefix + properties["reply_to"]
        return b"" if _is_run(message) else json.dumps(message).encode()
    except (ValueError, LookupError, TypeError, AttributeError):
        log.warning("dropping an entry of %s%s that is not a message", prefix, queue)
        return b""


def _is_run(message: dict[str, Any]) -> bool:
    return messages.HEADER in message["headers"] or message["headers"].get("task") == "punctual.pack"


def restore(client: Any) -> None:
    """Redeliver our own messages that earlier workers never acknowledged, as late as those workers would have."""
    before = time.time() - celery_app.REDIS_REDELIVERY
    for prefix in ("", KEY_PREFIX):
        for tag, delivered_at in client.zscan_iter(f"{prefix}unacked_index", count=1_000):
            # checked before the transaction too, which restarts whenever another app acknowledges a message
            if delivered_at < before and _own_entry(client, prefix, tag):
                client.transaction(partial(_restore, prefix, tag), f"{prefix}unacked")


def _restore(prefix: str, tag: bytes, pipeline: Any) -> None:
    if entry := _own_entry(pipeline, prefix, tag):
        queue, raw = entry
        pipeline.multi()
        pipeline.hdel(f"{prefix}unacked", tag).zrem(f"{prefix}unacked_index", tag)
        if call := _readdress(queue, prefix, raw):
            pipeline.rpush(queue_names.own(queue), call)


def _own_entry(client: Any, prefix: str, tag: bytes) -> tuple[str, bytes] | None:
    """Return the queue and content of an unacknowledged message, unless it may belong to another app."""
    if (entry := client.hget(f"{prefix}unacked", tag)) is None:
        return None
    message, _, queue = json.loads(entry)
    app, name = celery_app.celery_app, str(message["headers"].get("task"))
    is_consumed = str(queue).removesuffix(messages.ASYNC_SUFFIX) in app.amqp.queues.consume_from
    is_own = queue == messages.CALLS_QUEUE or (is_consumed and name in app.tasks and not name.startswith("celery."))
    return (queue, json.dumps(message).encode()) if is_own else None
