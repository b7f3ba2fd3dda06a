"""Puts back the messages of another app whose queue has the same name as a queue of Punctual."""

import contextlib
import json
import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from kombu.exceptions import ContentDisallowed, DecodeError

from app import messages
from app.broker import celery_app, queue_names

PAUSE = 1.0
"""Seconds before a message is put back again, so that a worker does not spin while the other app is busy or down."""

WARNING_INTERVAL = 60.0
MAX_REMEMBERED = 10_000

SEPARATE_PROPERTIES = {"content_type", "content_encoding", "application_headers", "priority"}
"""Properties of a message that kombu passes as separate arguments."""

MAX_SEARCHED = 1_000
"""Number of the newest entries of a shared Redis list that a worker searches for its own before each pause."""

MOVE = "if redis.call('lrem', KEYS[1], 1, ARGV[1]) == 1 then redis.call('rpush', KEYS[2], ARGV[1]) end"
"""Moves an entry to the front of another list, unless a worker has taken it meanwhile."""

log = logging.getLogger(__name__)


class ForeignMessages:
    """Recognizes the messages of other apps for a consumer, and returns them to their queue."""

    def __init__(self, consumer: Any) -> None:
        self.consumer = consumer
        self.put_back_at: dict[str, float] = {}
        """When a message was last put back on RabbitMQ, by its id."""
        self.paused_until = 0.0
        """Until when this worker does not read the Redis lists that it shares with another app."""
        self.warned_at: dict[str, float] = {}

    def is_foreign(self, message: Any) -> bool:
        """Return whether a message is a Celery call for another app. No app shares a queue that has our prefix."""
        headers = message.headers or {}
        if _has_own_header(headers):
            return False
        if queue_names.prefix() or message.delivery_info.get("routing_key") == messages.CALLS_QUEUE:
            return False
        try:
            name = headers.get("task") or message.decode()["task"]  # in the body with Celery's first protocol
        except ContentDisallowed:
            return True
        except (DecodeError, LookupError, TypeError):
            return False
        return self._is_foreign_task(name)

    def _is_foreign_task(self, name: str) -> bool:
        # every app has Celery's own tasks, but they need that app's result backend
        return name.startswith("celery.") or name not in self.consumer.app.tasks

    def put_back(self, message: Any) -> None:
        """Return a message to its queue, and name the collision."""
        queue, now = self._queue_of(message), time.monotonic()
        if queue not in self.warned_at or now > self.warned_at[queue] + WARNING_INTERVAL:
            self.warned_at[queue] = now
            log.error(
                "queue %s has a message for %.200r, which is no target of this worker; putting it back. %s",
                queue,
                (message.headers or {}).get("task"),
                queue_names.COLLISION_ADVICE,
            )
        if celery_app.is_amqp():
            self._put_back_later(message, queue, now)
        else:
            self._put_back_in_front(message, now)
            self._move_own_aside(message.channel, queue)

    def _queue_of(self, message: Any) -> str:
        """Return the queue of a message. If the app uses an exchange, the routing key may be any text."""
        info = message.delivery_info
        if not info.get("exchange"):
            return str(info["routing_key"])
        tags = self.consumer.task_consumer._active_tags  # noqa: SLF001
        if celery_app.is_amqp():
            names = [name for name, tag in tags.items() if tag == info["consumer_tag"]]
        else:
            names = [name for name in message.channel._lookup(info["exchange"], info["routing_key"]) if name in tags]  # noqa: SLF001
        return str(next(iter(names), messages.DEFAULT_QUEUE))

    def _put_back_later(self, message: Any, queue: str, now: float) -> None:
        """Append a copy to the queue, because RabbitMQ dead-letters a message that is requeued too often."""
        if len(self.put_back_at) > MAX_REMEMBERED:
            self.put_back_at.clear()
        key = str(message.properties.get("correlation_id"))
        self.put_back_at[key] = max(now, self.put_back_at.get(key, 0) + PAUSE)
        self.consumer.timer.call_after(min(PAUSE, self.put_back_at[key] - now), self._move, (message, queue))

    def _move(self, message: Any, queue: str) -> None:
        with self.consumer.connection.channel() as channel:
            channel.basic_publish_confirm(copy(message), exchange="", routing_key=queue, mandatory=True, timeout=5)
        message.ack_log_error(log, self.consumer.connection_errors)

    def _put_back_in_front(self, message: Any, now: float) -> None:
        """Restore a message to its place on Redis, and leave its list alone for a moment.

        Runs wait in a list of lower priority, which Redis would never serve while the app's list has messages.
        """
        channel = message.channel
        self.paused_until = 0.0
        channel.qos.restore_by_tag(message.delivery_tag)
        message.ack()  # only frees its place in the prefetch
        self.paused_until = now + PAUSE

    def _move_own_aside(self, channel: Any, queue: str) -> None:
        """Move our calls and urgent runs out of the shared list, whose first message no app may ever take."""
        lists = queue, channel._q_for_pri(queue, celery_app.REDIS_PRIORITIES[-1])  # noqa: SLF001
        keys = [channel.global_keyprefix + name for name in lists]  # kombu does not prefix the keys of this script
        with channel.conn_or_acquire() as client:
            for entry in filter(self._is_own_entry, client.lrange(queue, 0, MAX_SEARCHED - 1)):
                client.eval(MOVE, 2, *keys, entry)

    def _is_own_entry(self, entry: bytes) -> bool:
        with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):  # anybody can send anything
            headers = json.loads(entry)["headers"]
            return _has_own_header(headers) or not self._is_foreign_task(headers["task"])
        return False

    def choose_lists(self, channel: Any) -> None:
        """Choose the lists that a channel of Redis reads."""
        channel.priority_steps = celery_app.REDIS_CALL_PRIORITIES
        channel._q_for_pri = partial(self._list_name, partial(type(channel)._q_for_pri, channel))  # noqa: SLF001

    def _list_name(self, original: Callable[[str, int], str], queue: str, priority: int) -> str:
        if queue == messages.CALLS_QUEUE:
            return original(queue, priority)
        high, low = celery_app.REDIS_PRIORITIES
        is_paused = queue in self.warned_at and time.monotonic() < self.paused_until
        return original(queue, low if is_paused or priority >= low else high)


def _has_own_header(headers: Any) -> bool:
    return messages.HEADER in headers or celery_app.OWN_CALL_HEADER in headers


def copy(message: Any) -> Any:
    """Return a message to publish with the content of a received one."""
    properties = {name: value for name, value in message.properties.items() if name not in SEPARATE_PROPERTIES}
    # kombu has already decompressed the body
    headers = {name: value for name, value in (message.headers or {}).items() if name != "compression"}
    priority = message.properties.get("priority", 0) if celery_app.is_amqp() else 0
    return message.channel.prepare_message(
        message.body, priority, message.content_type, message.content_encoding, headers, properties
    )
