"""Sends and takes messages on a stack's broker, without Punctual's publisher."""

import uuid
from contextlib import contextmanager

from kombu import Connection


@contextmanager
def channel(stack):
    with Connection(stack.env["BROKER_URL"], transport_options=options(stack)) as connection:
        yield connection.default_channel


def options(stack):
    # Without confirmation, RabbitMQ loses a few of ten thousand messages whose connection closes right afterwards.
    return {"confirm_publish": True} if is_amqp(stack) else {"priority_steps": [0, 5]}


def is_amqp(stack):
    return stack.env["BROKER_URL"].startswith("amqp")


def send(open_channel, body, content_type="application/json", headers=None, queue="default"):
    properties = {"delivery_mode": 2, "correlation_id": "x", "reply_to": ""}
    message = open_channel.prepare_message(body, 5, content_type, "utf-8", headers or {}, properties)
    open_channel.basic_publish(message, exchange="", routing_key=queue)


def take(stack, queue):
    with channel(stack) as from_:
        return from_.basic_get(queue, no_ack=True)


def purge_dead_letters(stack):
    """Delete the dead letters that earlier tests have left on the shared stack."""
    with channel(stack) as open_channel:
        open_channel.queue_purge("punctual.dead")


def headers(name="debug.echo", **changed):
    return {"lang": "py", "task": name, "id": str(uuid.uuid4()), "argsrepr": "()", "kwargsrepr": "{}"} | changed
