"""Keeps the messages that a worker cannot read, with their original bytes, up to a maximum."""

import logging
from typing import Any

from app.broker import celery_app
from app.messages import CALLS_QUEUE, DEAD_LETTERS
from workers.node.receiving import foreign_messages

MAX_DEAD_LETTERS = 10_000
"""Messages in the dead letter queue from which workers drop further ones. Its arguments cannot be changed."""

log = logging.getLogger(__name__)


def move(consumer: Any, message: Any, exc: Exception) -> None:
    """Move a message to the dead letter queue, or drop it if that is full."""
    if _count(consumer.connection) >= MAX_DEAD_LETTERS:
        log.error("dropped a message, because %s is full: %s: %s", DEAD_LETTERS, type(exc).__name__, exc)
        message.ack_log_error(log, consumer.connection_errors)
        return
    log.error("moved a message to %s: %s: %s", DEAD_LETTERS, type(exc).__name__, exc)
    if not celery_app.is_amqp() or message.delivery_info.get("routing_key") == CALLS_QUEUE:
        # these queues have no dead letter exchange; copied before the acknowledgement, so that nothing is lost
        message.channel.basic_publish(foreign_messages.copy(message), exchange="", routing_key=DEAD_LETTERS)
        message.ack_log_error(log, consumer.connection_errors)
    else:
        message.reject_log_error(log, consumer.connection_errors)


def _count(connection: Any) -> int:
    """Count on a separate channel, because a missing queue closes it."""
    try:
        with connection.channel() as channel:
            return int(channel.queue_declare(DEAD_LETTERS, passive=True).message_count)
    except connection.channel_errors:
        return 0
