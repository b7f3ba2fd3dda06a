"""Notifies workers of their lost attempts over the broker, because a worker without PostgreSQL cannot find out."""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any

from app.broker import celery_app, connections
from app.messages import RunReference

COMMAND = "stop_attempts"
"""The command of Celery's remote control."""

log = logging.getLogger(__name__)


def notify(by_worker: Mapping[str, Sequence[RunReference]]) -> None:
    """Send each worker its lost attempts. Never raise: its next renewal has the same effect."""
    try:
        with connections.open_connection() as connection, connections.channel_of(connection) as channel:
            for worker, references in by_worker.items():
                connections.mark_wait("notifying a worker", 2)
                _send(channel, worker, [reference.encode() for reference in references])
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("cannot notify workers of their lost attempts: %r", exc)


def _send(channel: Any, worker: str, references: list[dict[str, Any]]) -> None:
    mailbox = celery_app.celery_app.control.mailbox
    command = {"method": COMMAND, "arguments": {"references": references}, "destination": [worker]}
    message = channel.prepare_message(json.dumps(command), 0, "application/json", "utf-8", {}, {})
    if celery_app.is_amqp():  # a beat has no permission for the exchange of commands
        channel.basic_publish(message, exchange="", routing_key=mailbox.get_queue(worker).name)
    else:
        mailbox.exchange(channel).declare()
        channel.basic_publish(message, exchange=mailbox.exchange.name, routing_key="")
