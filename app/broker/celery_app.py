"""The Celery app and its queues.

On RabbitMQ, the queues are quorum queues with a dead-letter queue. With Redis as the broker, the same code runs
without the features that only AMQP has.
"""

import contextlib
import logging
import re
import sys
from typing import Any

import click
from celery import Celery
from celery.app.amqp import AMQP, Queues
from celery.exceptions import Retry
from kombu import Connection, Exchange, Queue
from kombu.transport.redis import PRIORITY_STEPS, GlobalKeyPrefixMixin

import punctual
from app import settings
from app.broker import queue_names, tls
from app.broker.registry import Registry
from app.messages import CALLS_QUEUE, DEAD_LETTERS, DEFAULT_QUEUE
from punctual.celery.shared import failover

HEARTBEAT = 10
"""Seconds between two heartbeats. Without them, RabbitMQ keeps a closed connection until its alarm ends."""

CONSUMER_TIMEOUT_MS = 26 * 3600 * 1000
"""Time after which RabbitMQ redelivers an unacknowledged message. Longer than the longest timeout of a task, so that no
run is redelivered while a worker is still running it."""

REDIS_REDELIVERY = 6 * 3600
"""Seconds after which the Redis transport redelivers an unacknowledged message, even if a worker is still running it.

If a worker dies, chores resend its runs within seconds. Its ordinary Celery calls are only redelivered after this time.
"""

REDIS_PRIORITIES = (0, 5)
"""The priorities that have a list of their own on Redis."""

REDIS_CALL_PRIORITIES = sorted({*REDIS_PRIORITIES, *PRIORITY_STEPS})
"""The same for CALLS_QUEUE. Other apps put their calls into the lists of kombu's default."""

UNPREFIXED_COMMANDS = ("EXISTS", "HSCAN", "LRANGE", "LREM")
"""The commands of Redis that we use, and to whose key kombu does not add its `global_keyprefix`."""

OWN_CALL_HEADER = "punctual_own"
"""The header of ordinary Celery calls that targets send."""

log = logging.getLogger(__name__)


def is_amqp() -> bool:
    return settings.load().BROKER_URL.get_secret_value().startswith("amqp")


def queue(name: str) -> Queue:
    """Return a queue with its arguments. RabbitMQ refuses a process that declares it with other arguments."""
    if name == DEAD_LETTERS:
        return Queue(name, exchange="", routing_key=name, queue_arguments={"x-queue-type": "quorum"})
    if queue_names.own(name) == CALLS_QUEUE:
        # without arguments, because other apps declare it by its name: see docs/explanation/decisions/other-apps.md
        return Queue(name, Exchange(name, type="direct"), routing_key=name)
    return Queue(
        queue_names.own(name),
        alias=name,
        exchange="",
        routing_key=queue_names.own(name),
        queue_arguments={
            "x-queue-type": "quorum",
            "x-delivery-limit": 20,  # a message that is returned more often goes to the dead-letter queue
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": DEAD_LETTERS,
            "x-dead-letter-strategy": "at-least-once",
            "x-overflow": "reject-publish",  # required by at-least-once dead lettering
            "x-consumer-timeout": CONSUMER_TIMEOUT_MS,
        },
    )


def calls_consumer_arguments(connection: Connection) -> dict[str, int] | None:
    """Return the arguments that give the existing queue of calls our consumer timeout, even without a policy.

    RabbitMQ reads them from 4.3 on, but rejects them for a classic queue. Only a declaration reveals the queue's type.
    """
    version = connection.connection.server_properties.get("version", "") if is_amqp() else ""
    if [int(number) for number in re.findall(r"\d+", version)] < [4, 3]:
        return None
    try:
        with connection.channel() as channel:
            channel.queue_declare(CALLS_QUEUE, durable=True, auto_delete=False, arguments={"x-queue-type": "quorum"})
    except connection.channel_errors:
        return None
    return {"x-consumer-timeout": CONSUMER_TIMEOUT_MS}


class _Queues(Queues):  # type: ignore[misc]
    """Declares unknown queues with the arguments from `queue`, so that all processes use the same ones."""

    def new_missing(self, name: str) -> Queue:
        if queue_names.prefix() and name in settings.load().external_queues:
            return Queue(queue_names.on_broker(name), no_declare=True)  # a target calls a task of that app
        return queue(name)

    @property
    def consume_from(self) -> dict[str, Queue]:
        """The queues that this worker consumes, by their plain names."""
        return {queue_.alias or queue_.name: queue_ for queue_ in tuple(super().consume_from.values())}


class _AMQP(AMQP):  # type: ignore[misc]
    queues_cls = _Queues


class _App(Celery):  # type: ignore[misc]
    """Ignores variables such as CELERY_BROKER_URL, which are meant for another app. Targets still see them.

    Celery's settings prefer these variables if they are read as attributes, but not if they are read as keys.
    """

    registry_cls = Registry

    def connection_for_write(self, url: str | None = None, **options: Any) -> Any:
        url = url or self.conf.first("broker_write_url", "broker_url")
        return failover.avoid_failed(super().connection_for_write(url, **options))

    def connection_for_read(self, url: str | None = None, **options: Any) -> Any:
        url = url or self.conf.first("broker_read_url", "broker_url")
        return failover.avoid_failed(super().connection_for_read(url, **options))

    def connection(self, hostname: str | None = None, **options: Any) -> Any:
        return self.connection_for_write(hostname, **options)

    def _get_backend(self) -> Any:
        self.backend_cls = self.conf["result_backend"] or "disabled"
        return super()._get_backend()

    def send_task(self, name: str, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Send a call. Do nothing if `self.retry` calls this in a run, because Punctual starts the next attempt."""
        with contextlib.suppress(RuntimeError):  # not called by a run
            if options.get("retries") and options.get("task_id") == punctual.current_run().id:
                # for a function that catches this exception, or has `throw=False`
                when = options.get("eta") or options.get("countdown")
                self.tasks[name].request.punctual_retry = Retry(when=when, sig=self.signature(name, args, kwargs))
                return None
        options["headers"] = (options.get("headers") or {}) | {OWN_CALL_HEADER: True}
        return super().send_task(name, args, kwargs, **options)


def transport_options_for(url: str) -> dict[str, Any]:
    if url.startswith("amqp"):
        # Do not enable publisher confirms here, because a worker's event loop would wait for a confirmation each time
        # it sends events. `Publisher` enables them on its own channel.
        return {"read_timeout": 30, "write_timeout": 5}
    return {
        "visibility_timeout": REDIS_REDELIVERY,
        # With the default keys, each app on this Redis would apply its own timeout to the messages of all others.
        "unacked_key": "punctual:unacked",
        "unacked_index_key": "punctual:unacked_index",
        "unacked_mutex_key": "punctual:unacked_mutex",
        "priority_steps": list(REDIS_PRIORITIES),
        "queue_order_strategy": "priority",
        "socket_timeout": 10,
        "socket_connect_timeout": 2,
        "socket_keepalive": True,
    }


def _use_key_prefix(prefix: str) -> dict[str, str]:
    """Let kombu put a prefix before all our keys on Redis. Return the transport options for that."""
    commands = GlobalKeyPrefixMixin.PREFIXED_SIMPLE_COMMANDS
    commands.extend([command for command in UNPREFIXED_COMMANDS if command not in commands])
    return {"global_keyprefix": prefix}


def _configure(config: settings.Settings) -> dict[str, Any]:
    url = config.BROKER_URL.get_secret_value()
    options = transport_options_for(url) | {tls.OWN_OPTION: True}
    if config.PUNCTUAL_BROKER_KEY_PREFIX:
        options |= _use_key_prefix(config.PUNCTUAL_BROKER_KEY_PREFIX)
    return {
        "broker_url": url,
        "broker_use_ssl": tls.celery_setting(url),
        "broker_transport_options": options,
        "broker_connection_timeout": 3,
        "broker_heartbeat": HEARTBEAT,
        "broker_connection_retry": True,
        "broker_connection_retry_on_startup": True,
        "broker_connection_max_retries": None,
        "broker_channel_error_retry": True,
        "task_queues": [queue(DEFAULT_QUEUE), queue(CALLS_QUEUE)],
        "task_default_queue": DEFAULT_QUEUE,
        "task_default_exchange": "",
        "task_default_queue_type": "quorum",
        "task_create_missing_queues": True,
        "task_serializer": "json",
        "accept_content": ["json"],
        "result_accept_content": ["json"],
        "event_serializer": "json",
        # own names, so that other apps on this broker cannot command Punctual's workers with Celery's default ones
        "control_exchange": "punctual",
        "event_exchange": "punctual.events",
        "event_queue_prefix": "punctual.events",
        "enable_utc": True,
        "timezone": "UTC",
        # PostgreSQL records the results
        "task_ignore_result": True,
        "task_acks_late": True,
        "task_reject_on_worker_lost": True,
        "task_acks_on_failure": True,
        "task_acks_on_timeout": True,
        "worker_prefetch_multiplier": 1,
        "worker_lost_wait": 2,
        "worker_proc_alive_timeout": 15,
        "worker_detect_quorum_queues": True,
        "worker_cancel_long_running_tasks_on_connection_loss": False,
        # Flower enables events while it runs; without it they only cost time
        "worker_send_task_events": False,
        "task_send_sent_event": False,
        "worker_hijack_root_logger": False,
        "worker_redirect_stdouts": False,
    }


def ignore_option_variables() -> None:
    """Keep the running `celery` command from reading its options from another app's variables.

    The main modules call this too, because this module may have been imported before the command began.
    """
    command = click.get_current_context(silent=True)
    if command and command.auto_envvar_prefix == "CELERY":
        command.auto_envvar_prefix = None  # `celery beat` would read its options from CELERY_BEAT_SCHEDULER and so on


def _make_app() -> Celery:
    ignore_option_variables()
    app = _App("punctual", loader="app", amqp=_AMQP, set_as_current=True)
    app.config_from_object(_configure(settings.load()))
    return app


celery_app = _make_app()


def declare_queues() -> None:
    """Declare the dead-letter queue. It has no consumer that would declare it."""
    reasons: set[type[Exception]] = set()

    def on_error(exc: Exception, _interval: float) -> None:
        _refuse_cluster(exc)
        if type(exc) not in reasons:
            log.warning("cannot connect to BROKER_URL, retrying: %s", exc)
        reasons.add(type(exc))

    with celery_app.connection_for_write() as connection:
        connection.ensure_connection(on_error, interval_start=0.1, interval_step=0.2, interval_max=1)
        if not is_amqp():
            with contextlib.suppress(*connection.channel_errors):  # some proxies lack the command
                _refuse_cluster(connection.default_channel.client.execute_command("HELLO"))
        try:
            queue(DEAD_LETTERS)(connection.default_channel).declare()
        except connection.channel_errors as exc:
            log.error("cannot declare queue %s, using the existing one: %s", DEAD_LETTERS, exc)  # noqa: TRY400


def _refuse_cluster(answer: object) -> None:
    """End the process if the answer to HELLO, or the error for a selected database, comes from a Redis Cluster."""
    if "'cluster'" in str(answer) or "cluster mode" in str(answer):
        sys.exit("punctual: BROKER_URL: a Redis Cluster cannot be the broker. Use RabbitMQ or a single Redis")
