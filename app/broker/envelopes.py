"""The Celery messages for runs: their bodies, headers and properties."""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from kombu.serialization import dumps
from sqlalchemy import func, select

from app import db, messages, settings
from app.broker import celery_app, notices, queue_names
from app.broker.apps import deferred_calls, run_signatures, sent_calls
from app.messages import CALLS_QUEUE, DEFAULT_PRIORITY, BrokerMessage, Message
from app.models import Target
from app.telemetry import tracing
from punctual.celery.shared import sending

MAX_LIFETIME = messages.MAX_TIMEOUT / 2
"""Replaces EXTERNAL_GRACE for tasks with the longest timeout, as imported ones have, so that they outlast a deploy."""

BEAT_HEADERS = {"celery_beat_task": True}
"""The headers by which apps recognize the calls of `celery beat`."""


class Envelopes:
    """Prepares the messages of one batch. Only runs of other apps need PostgreSQL for that."""

    def __init__(self, batch: Sequence[BrokerMessage], origin: str) -> None:
        external = [outgoing.messages[0] for outgoing in batch if _is_external(outgoing)]
        self.origin = origin
        self.calls = deferred_calls.load({message.reference.task for message in external})
        self.sent = sent_calls.load([message.reference for message in external if _may_be_sent(message)])
        self.connected = _connected_targets({message.target for message in external})

    def routing_key(self, outgoing: BrokerMessage) -> str:
        """Return the broker's name for the queue of a message."""
        name = queue_names.on_broker(outgoing.route)
        if not self._is_request(outgoing):
            return name
        return (sending.find_scheduler_queue(outgoing.messages[0].headers) or name) + sending.SUFFIX

    def prepare(self, channel: Any, outgoing: BrokerMessage) -> Any:
        """Return the message to publish. Raise EncodeError, TypeError or ValueError if it cannot be encoded."""
        first = outgoing.messages[0]
        if self._is_request(outgoing):
            return _prepare_request(channel, first)
        if self.sent and first.reference in self.sent:
            return _prepare_repetition(channel, first, self.sent[first.reference])
        body, headers = envelope(outgoing, self.origin)
        priority = _external_priority(first) if _is_external(outgoing) else broker_priority(outgoing.priority)
        properties = {"delivery_mode": 2, "correlation_id": headers["id"], "reply_to": ""}
        call = self.calls.get(first.reference.task)
        if call and call.headers["task"] == first.target:  # somebody may have given the task another target
            body, headers = call.envelope(first, body, headers)
            headers |= first.headers
            properties = call.properties
            if celery_app.is_amqp() and app_priority(first) is None:
                priority = call.priority
        elif celery_app.is_amqp() and _is_external(outgoing) and outgoing.target not in self.connected:
            # not Celery's `expires`, because a worker remembers an expired id and would refuse the next attempt too
            lifetime = MAX_LIFETIME if first.timeout == messages.MAX_TIMEOUT else messages.EXTERNAL_GRACE
            properties["expiration"] = str(int(lifetime.total_seconds() * 1000))
        for message in outgoing.messages:
            tracing.sent(message.reference, outgoing.queue, headers)
        content_type, encoding, payload = dumps(body, serializer="json")
        return channel.prepare_message(payload, priority, content_type, encoding, headers, properties)

    def _is_request(self, outgoing: BrokerMessage) -> bool:
        """Return whether to ask the app for the call. It refuses that if it is sending the call already."""
        first = outgoing.messages[0]
        return first.is_sent_by_app and _is_external(outgoing) and first.reference not in self.sent


def _may_be_sent(message: Message) -> bool:
    """Return whether the app may have sent the call of this attempt. The task may have changed since."""
    return message.is_sent_by_app or message.reference.is_copy


def _prepare_request(channel: Any, message: Message) -> Any:
    reference = run_signatures.sign(message.reference).encode()
    content_type, encoding, payload = dumps({"run": reference}, serializer="json")
    headers = {messages.HEADER: reference}
    return channel.prepare_message(payload, 0, content_type, encoding, headers, {"delivery_mode": 2})


def _prepare_repetition(channel: Any, message: Message, call: sent_calls.SentCall) -> Any:
    reference = run_signatures.sign(replace(message.reference, is_copy=True, is_sent_by_app=True))
    headers = call.headers | {messages.HEADER: reference.encode()}
    if reference.expires_at:
        headers["expires"] = reference.expires_at.isoformat()
    priority = call.priority if celery_app.is_amqp() else 0
    properties = {"delivery_mode": 2, "correlation_id": headers["id"], "reply_to": call.reply_to}
    return channel.prepare_message(call.payload, priority, call.content_type, call.encoding, headers, properties)


def _connected_targets(names: set[str]) -> set[str]:
    """Return those targets that a connected app has announced. Their messages keep their place in its queue."""
    if not names:
        return set()
    is_recent = Target.last_seen_at > func.now() - messages.MAX_APP_ABSENCE
    is_external = Target.queue.in_(settings.load().external_queues)
    with db.statement() as session:
        query = select(Target.name).where(is_recent, is_external)
        connected = set(session.scalars(query.where(Target.name.in_(names))))
        if messages.CLEANUP in names and session.scalar(query.limit(1)):
            connected.add(messages.CLEANUP)
    return connected


def envelope(outgoing: BrokerMessage, origin: str) -> tuple[Any, dict[str, Any]]:
    """Return the body and headers of a Celery message. A single run has an ordinary one with a run reference."""
    if len(outgoing.messages) > 1:
        return _batch_envelope(outgoing, origin)
    [message] = outgoing.messages
    is_external = _is_external(message)
    own_headers = dict(message.headers)
    if is_external:
        reference = replace(message.reference, headers_digest=headers_digest(message))
        message = message._replace(reference=run_signatures.sign(reference))
        own_headers = BEAT_HEADERS | own_headers
    task = celery_app.celery_app.amqp.as_task_v2(
        str(message.reference.run),
        message.target,
        message.args,
        message.kwargs,
        retries=message.reference.attempt - 1,
        expires=message.reference.expires_at if is_external else None,
        origin=origin,
        **time_limits(message),
        **_callbacks(message) if is_external else {"ignore_result": True},
    )
    header = message.reference.encode()
    if not is_external:  # the broker knows fewer priorities
        header["priority"] = message.priority
    return task.body, own_headers | task.headers | {messages.HEADER: header}


def time_limits(message: Message) -> dict[str, float]:
    """Return Celery's options for the timeout of a run."""
    if _is_external(message) and message.timeout == messages.MAX_TIMEOUT:
        return {}  # the other app's own limits apply, which these would replace
    return {
        "soft_time_limit": message.timeout.total_seconds(),
        "time_limit": (message.timeout + messages.HARD_LIMIT_GRACE).total_seconds(),
    }


def headers_digest(message: Message) -> str:
    """Return a text that changes with the headers of a task. It is empty without headers."""
    if not message.headers:
        return ""
    return hashlib.sha256(json.dumps(message.headers, sort_keys=True).encode()).hexdigest()[:16]


def app_priority(message: Message) -> int | None:
    """Return the priority of a call for another app, or None for that of a call without one.

    On Redis a task's `priority` has no effect, because an ordinary call already has the highest.
    """
    if message.message_priority is not None:
        return message.message_priority
    if not celery_app.is_amqp() or message.priority == DEFAULT_PRIORITY:
        return None
    # a classic queue reads no priority as 0, so 1 to 4 would overtake the default
    return message.priority if message.priority > DEFAULT_PRIORITY else 0


def _external_priority(message: Message) -> int | None:
    """Return the priority of a message for another app. On Redis a copy gets 0, which every app reads."""
    if celery_app.is_amqp():
        return app_priority(message)
    return 0 if message.reference.is_copy else app_priority(message) or 0


def broker_priority(priority: int) -> int:
    """Convert a task's priority, from 0 to 9 with 5 as the default, to a message priority of the broker.

    Quorum queues of RabbitMQ 4.0 to 4.2 have two priorities: numbers above 4 are high. From 4.3 on, each number is a
    strict priority. On Redis lower numbers are delivered first.
    """
    high = priority > DEFAULT_PRIORITY
    if celery_app.is_amqp():
        return priority if high else min(priority, 4)
    return 0 if high else 5


def _batch_envelope(batch: Any, origin: str) -> tuple[Any, dict[str, Any]]:
    """Return the body and headers of a Celery message with several runs.

    The worker enforces the timeout of each run. Celery's time limit applies to the whole message, and allows for a last
    run that begins START_TIMEOUT after the claim.
    """
    longest = messages.START_TIMEOUT + batch.timeout + messages.HARD_LIMIT_GRACE
    task = celery_app.celery_app.amqp.as_task_v2(
        str(batch.id),
        batch.target,
        [notices.encode(batch)],
        time_limit=longest.total_seconds(),
        ignore_result=True,
        origin=origin,
        argsrepr=f"{len(batch.messages)} runs",
        kwargsrepr="{}",
    )
    return task.body, task.headers | {messages.HEADER: len(batch.messages)}


def _is_external(outgoing: BrokerMessage) -> bool:
    return outgoing.queue in settings.load().external_queues


def _callbacks(message: Message) -> dict[str, Any]:
    """Return Celery callbacks that make the worker of another app report the result of a run."""
    is_amqp = celery_app.is_amqp()
    # With an exchange, the other app needs no permission to declare the queue. Redis loses bindings if it is emptied.
    destination = {"exchange": CALLS_QUEUE, "routing_key": CALLS_QUEUE} if is_amqp else {"queue": CALLS_QUEUE}
    return {
        "callbacks": [messages.result_callback(messages.RECORD_SUCCESS, message.reference, destination)],
        "errbacks": [messages.result_callback(messages.RECORD_FAILURE, message.reference, destination)],
        "ignore_result": None,  # the other app's setting applies
    }
