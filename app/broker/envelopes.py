"""The Celery messages for runs: their bodies, headers and properties."""

from collections.abc import Sequence
from typing import Any

from kombu.serialization import dumps
from sqlalchemy import func, select

from app import db, messages, settings
from app.broker import celery_app, deferred_calls, run_signatures
from app.messages import CALLS_QUEUE, BrokerMessage, Message
from app.models import Target
from app.telemetry import tracing

DEFAULT_PRIORITY = 5


class Envelopes:
    """Prepares the messages of one batch. Only runs of other apps need PostgreSQL for that."""

    def __init__(self, batch: Sequence[BrokerMessage], origin: str) -> None:
        external = [outgoing.messages[0] for outgoing in batch if _is_external(outgoing)]
        self.origin = origin
        self.calls = deferred_calls.load({message.reference.task for message in external})
        self.connected = _connected_targets({message.target for message in external})

    def prepare(self, channel: Any, outgoing: BrokerMessage) -> Any:
        """Return the message to publish. Raise EncodeError, TypeError or ValueError if it cannot be encoded."""
        body, headers = envelope(outgoing, self.origin)
        priority, first = broker_priority(outgoing.priority, is_external=_is_external(outgoing)), outgoing.messages[0]
        properties = {"delivery_mode": 2, "correlation_id": headers["id"], "reply_to": ""}
        call = self.calls.get(first.reference.task)
        if call and call.headers["task"] == first.target:  # somebody may have given the task another target
            body, headers = call.envelope(first, body, headers)
            properties = call.properties
            if celery_app.is_amqp() and first.priority == DEFAULT_PRIORITY:
                priority = call.priority
        elif celery_app.is_amqp() and _is_external(outgoing) and outgoing.target not in self.connected:
            # not Celery's `expires`, because a worker remembers an expired id and would refuse the next attempt too
            properties["expiration"] = str(int(messages.EXTERNAL_GRACE.total_seconds() * 1000))
        for message in outgoing.messages:
            tracing.sent(message.reference, outgoing.queue, headers)
        content_type, encoding, payload = dumps(body, serializer="json")
        return channel.prepare_message(payload, priority, content_type, encoding, headers, properties)


def _connected_targets(names: set[str]) -> set[str]:
    """Return those targets that a connected app has announced. Their messages keep their place in its queue."""
    if not names:
        return set()
    is_recent = Target.last_seen_at > func.now() - messages.MAX_APP_ABSENCE
    is_external = Target.queue.in_(settings.load().external_queues)
    with db.statement() as session:
        return set(session.scalars(select(Target.name).where(Target.name.in_(names), is_recent, is_external)))


def envelope(outgoing: BrokerMessage, origin: str) -> tuple[Any, dict[str, Any]]:
    """Return the body and headers of a Celery message. A single run has an ordinary one with a run reference."""
    if len(outgoing.messages) > 1:
        return _batch_envelope(outgoing, origin)
    [message] = outgoing.messages
    is_external = _is_external(message)
    limits = {
        "soft_time_limit": message.timeout.total_seconds(),
        "time_limit": (message.timeout + messages.HARD_LIMIT_GRACE).total_seconds(),
    }
    if is_external:
        message = message._replace(reference=run_signatures.sign(message.reference))
        if message.timeout == messages.MAX_TIMEOUT:  # the other app's own limits apply, which these would replace
            limits = {}
    task = celery_app.celery_app.amqp.as_task_v2(
        str(message.reference.run),
        message.target,
        message.args,
        message.kwargs,
        retries=message.reference.attempt - 1,
        expires=message.reference.expires_at if is_external else None,
        origin=origin,
        **limits,
        **_callbacks(message) if is_external else {"ignore_result": True},
    )
    return task.body, task.headers | {messages.HEADER: message.reference.encode()}


def broker_priority(priority: int, *, is_external: bool = False) -> int:
    """Convert a task's priority, from 0 to 9 with 5 as the default, to a message priority of the broker.

    Quorum queues of RabbitMQ 4.0 to 4.2 have two priorities: numbers above 4 are high. From 4.3 on, each number is a
    strict priority. On Redis lower numbers are delivered first, and 0 is the only priority that every app reads.
    """
    high = priority > DEFAULT_PRIORITY
    if celery_app.is_amqp():
        return priority if high else min(priority, 4)
    return 0 if high or is_external else 5


def _batch_envelope(batch: Any, origin: str) -> tuple[Any, dict[str, Any]]:
    """Return the body and headers of a Celery message with several runs.

    The worker enforces the timeout of each run. Celery's time limit applies to the whole message, and allows for a last
    run that begins START_TIMEOUT after the claim.
    """
    longest = messages.START_TIMEOUT + batch.timeout + messages.HARD_LIMIT_GRACE
    task = celery_app.celery_app.amqp.as_task_v2(
        str(batch.id),
        batch.target,
        [batch.encode()],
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
