"""Hands calls with a distant `eta` or `countdown` to Punctual, so that they do not wait in a worker's memory.

Celery still routes the call, builds its message and sends its signals. Only the last step, publishing, is replaced.
"""

import json
import logging
from datetime import UTC, datetime
from functools import partial
from typing import Any
from uuid import uuid4

from celery import Celery
from celery.utils.imports import instantiate
from celery.utils.time import maybe_make_aware
from kombu.serialization import dumps

from punctual.celery.deferring.deferred_queue import MAX_BODY, MAX_HEADERS, Outbox, Undeferrable
from punctual.celery.execution import executions
from punctual.celery.shared.reports import HEADER, HIDDEN, OUTPUT_HEADER
from punctual.execution import unwrapping
from punctual.types import Json

POSITIONAL = tuple(unwrapping.read_signature(Celery.send_task, follow_wrapped=True).parameters)[1:]
DELAY_EXCHANGE = "celery_delayed_"
"""Start of the names of the exchanges through which Celery delays calls for quorum queues."""

ATTRIBUTE = "punctual_deferral"
"""The attribute of an app with its `Deferral`. Other libraries may wrap `send_task` once more."""

log = logging.getLogger(__name__)


def install(app: Celery, after: float) -> None:
    """Defer the calls of an app that are over this many seconds away."""
    if deferral := vars(app).get(ATTRIBUTE):
        deferral.after = after
    else:
        Deferral(app, after).install()


def threshold(app: Celery) -> float | None:
    """Return the `defer_after` of an app."""
    deferral = vars(app).get(ATTRIBUTE)
    return deferral.after if deferral else None


class Deferral:
    """Stands in for `send_task` and `control.broadcast` of one app."""

    def __init__(self, app: Celery, after: float) -> None:
        self.app = app
        self.after = after
        self.outbox = Outbox(app)
        self.replaced = vars(app).get("send_task")
        self.warned: set[tuple[str, str]] = set()

    def install(self) -> None:
        """Replace the two methods without reading the app's settings, which Django may not have loaded yet."""
        app = self.app
        app.send_task = vars(app)[ATTRIBUTE] = self
        if "control" in vars(app):
            _extend(app.control)
        else:
            app.control_cls = partial(_create_control, app.control_cls)  # a spawned process gets it as a pickle

    def send_task(self, *args: Any, **options: Any) -> Any:
        """Call Celery's method as it is now, because libraries such as Sentry replace it at any time."""
        send = self.replaced or partial(type(self.app).send_task, self.app)
        return send(*args, **options)

    def __call__(self, *args: Any, **keywords: Any) -> Any:
        options = dict(zip(POSITIONAL, args, strict=False)) | keywords
        if not (options.get("eta") or options.get("countdown")) or self.app.conf.task_always_eager:
            return self.send_task(*args, **keywords)
        key = str(uuid4())  # the id of the task in Punctual, because an id that the caller chose need not be unique
        options["task_id"] = options.get("task_id") or key
        given = options.pop("producer", None) or options.pop("publisher", None)
        if connection := options.pop("connection", None):
            given = self.app.amqp.Producer(connection, auto_declare=False)
        with self.app.producer_or_acquire(given) as producer:
            deferring = _Producer(producer, partial(self._publish, producer, key, dict(options)))
            return self.send_task(options.pop("name"), **options, producer=deferring)

    def _publish(self, producer: Any, key: str, call: Json, /, body: Any, **options: Any) -> Any:
        """Defer a message if it is a distant call, otherwise publish it."""
        headers = options.get("headers") or {}
        is_call = options.get("correlation_id")  # otherwise an event
        if is_call and (HEADER not in headers or executions.may_hand_over(call["task_id"])):
            eta = headers.get("eta") if "task" in headers else body.get("eta")
            due = maybe_make_aware(datetime.fromisoformat(eta), self.app.timezone) if eta else None
            if due and (due - datetime.now(UTC)).total_seconds() > self.after:
                try:
                    message = self._message(producer, body, options) | {"queue": self._queue(producer, call, options)}
                    self.outbox.send({"key": key, "at": due.astimezone(UTC).isoformat(), **message})
                except Undeferrable as exc:
                    self._warn(call["name"], str(exc))
                else:
                    return executions.hand_over(call["task_id"], key)
        return producer.publish(body, **options)

    def _message(self, producer: Any, body: Any, options: Json) -> Json:
        if options.get("serializer") != "json" or "task" not in options["headers"]:
            raise Undeferrable("it does not use JSON and version 2 of Celery's protocol")
        own = self.app.producer_pool.connections.connection
        if producer.connection.as_uri() != own.as_uri() and not (own.alt and producer.connection.alt == own.alt):
            raise Undeferrable("it is sent to another broker")
        priority = options.get("priority") or 0
        if priority and own.transport.driver_type == "redis" and producer.channel.priority(priority):
            raise Undeferrable("Punctual cannot keep its priority on Redis")
        headers = {name: value for name, value in options["headers"].items() if name not in {HEADER, OUTPUT_HEADER}}
        try:
            headers_text = json.dumps(headers, allow_nan=False)
        except (TypeError, ValueError):
            raise Undeferrable("its headers are not plain JSON") from None
        _, _, text = dumps(body, serializer="json")
        if len(text) > MAX_BODY or len(headers_text) > MAX_HEADERS:
            raise Undeferrable("it is too large")
        return {
            "body": text,
            "headers": headers,
            "reply_to": options["reply_to"],
            "priority": priority,
            "hidden": self._hidden(body, options["headers"]),
            "follows_acks": True,  # a server of 0.9.0 needs it
        }

    def _hidden(self, body: Any, headers: Json) -> list[str]:
        """Return `args` and `kwargs` if the call shows another text in their place, or did before its retry."""
        args, kwargs, _ = body
        usual = self.app.amqp.as_task_v2(headers["id"], headers["task"], args, kwargs).headers
        replaced = [name for name in ("args", "kwargs") if headers.get(f"{name}repr") != usual[f"{name}repr"]]
        return sorted({*replaced, *headers.get(HEADER, {}).get(HIDDEN, ())})

    def _queue(self, producer: Any, call: Json, options: Json) -> str:
        """Declare the only queue that the message would reach, and return its name."""
        exchange = str(getattr(options["exchange"], "name", options["exchange"]) or "")
        routing_key = options["routing_key"]
        queue = next(iter(options.get("declare") or ()), None)
        if exchange.startswith(DELAY_EXCHANGE):
            destination = {"queue": call["queue"]} if call.get("queue") else {}
            arguments = (call.get(name) for name in ("name", "args", "kwargs", "task_type"))
            queue = self.app.amqp.router.route(destination, *arguments)["queue"]
            exchange, routing_key = queue.exchange.name, queue.routing_key
        if queue is None or (exchange and not self._is_only_receiver(queue, exchange, routing_key)):
            raise Undeferrable("an exchange decides which queues receive it")
        # before 5.5, kombu cannot retry the declaration of a queue that is not bound
        producer.maybe_declare(queue.bind(producer.channel), options["retry"], **options["retry_policy"])
        return str(queue.name if exchange else routing_key)

    def _is_only_receiver(self, queue: Any, exchange: str, routing_key: str) -> bool:
        others = [each for each in self.app.amqp.queues.values() if each.name != queue.name]
        keys = [each.routing_key for each in others if each.exchange and each.exchange.name == exchange]
        return (
            (queue.exchange.name, queue.routing_key) == (exchange, routing_key)
            and queue.exchange.type in {"direct", "topic"}
            and not any(key == routing_key or "*" in key or "#" in key for key in keys)
        )

    def _warn(self, name: str, reason: str) -> None:
        if (name, reason) not in self.warned:
            self.warned.add((name, reason))
            log.warning("%s is left to Celery instead of Punctual, because %s", name, reason)

    def revoke(self, task_id: Any) -> None:
        """Also revoke in Punctual, because workers forget a revocation when they restart."""
        ids = [str(each) for each in task_id] if isinstance(task_id, list | tuple | set) else [str(task_id)]
        if not self.app.conf.task_always_eager:
            try:
                self.outbox.send({"revoke": ids})
            except Undeferrable as exc:
                self._warn("revoke", str(exc))


def _create_control(control_class: Any, **options: Any) -> Any:
    return _extend(instantiate(control_class, **options))


def _extend(control: Any) -> Any:
    """Follow the revocations of `result.revoke()`, `control.revoke` and `celery control`, which all use `broadcast`."""
    if "broadcast" not in vars(control):  # the class of a spawned app is wrapped twice
        control.broadcast = partial(_broadcast, control)
    return control


def _broadcast(control: Any, command: str, arguments: Any = None, *others: Any, **options: Any) -> Any:
    deferral = vars(control.app).get(ATTRIBUTE)
    if deferral and command in {"revoke", "terminate"} and arguments and "task_id" in arguments:
        deferral.revoke(arguments["task_id"])
    return type(control).broadcast(control, command, arguments, *others, **options)


class _Producer:
    """A producer of kombu with another `publish`."""

    def __init__(self, producer: Any, publish: Any) -> None:
        self._producer = producer
        self.publish = publish

    def __getattr__(self, name: str) -> Any:
        return getattr(self._producer, name)
