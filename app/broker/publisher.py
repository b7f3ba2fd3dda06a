"""Confirmed publishing in batches: a run counts as sent only when the broker has confirmed it."""

import logging
import math
import os
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta
from functools import cached_property
from typing import Any
from uuid import UUID

from kombu import Connection
from kombu.exceptions import EncodeError, OperationalError
from kombu.transport.redis import PRIORITY_STEPS

from app import clock, messages, settings
from app.broker import alarms, celery_app, connections, envelopes, queue_names
from app.messages import CALLS_QUEUE, BrokerMessage
from app.process import failpoints, liveness
from app.telemetry import metrics, outages
from punctual.celery.shared import failover, sending
from punctual.execution import hosts

CONFIRM_TIMEOUT = 3.0
"""Seconds in which the broker must confirm a batch."""

CHECK_INTERVAL = 1.0
"""Seconds between two checks of a broker that does not answer."""

MAX_PAUSE = 5
"""The most seconds without publishing after a timeout. Each timeout in a row adds one second to the pause.

A node without a quorum accepts connections, but blocks declarations and confirms. Without a pause, the chores of a
thread would each wait for it in turn.
"""

WARNING_INTERVAL = 60.0
"""Seconds between two warnings about the same missing queue of another app."""

log = logging.getLogger(__name__)


class Publisher:
    """Sends messages and returns the confirmed ones. Only one thread may use it.

    This class counts delivery tags itself, because py-amqp accepts any ack as the confirmation of any message. All
    messages have the `mandatory` flag, because a broker also confirms messages that it could not route. With the flag,
    it returns an unroutable message before it confirms it.
    """

    def __init__(self) -> None:
        self.origin = f"{os.getpid()}@{socket.gethostname()}"
        self.connection: Connection | None = None
        self.host = hosts.Host()
        """The address of the connection. All threads of this process share its state."""
        self.timeouts = 0
        """The number of batches in a row that have timed out on an open connection."""
        self.paused_until = 0.0
        self.channel: Any = None
        self.declared: set[str] = set()
        self.delivery_tag = 0
        self.unconfirmed: dict[int, BrokerMessage] = {}
        self.refused: set[UUID] = set()
        self.next_check_at = 0.0
        """When to check again whether the broker answers, on the monotonic clock. 0 if it answered last time."""
        self.failed_at = -math.inf
        """When the broker last failed to answer, on the monotonic clock."""
        self.answered_at = -math.inf
        """When the broker last answered a check or a batch, on the monotonic clock."""
        self.outage = outages.Outage(log)
        self.next_warning: dict[str, float] = {}
        self.undeclared: dict[str, str] = {}
        """Queues that cannot be declared, with the error message. The runs of these queues stay pending."""

    @cached_property
    def is_amqp(self) -> bool:
        return celery_app.is_amqp()

    def is_connected(self) -> bool:
        """Return whether the broker answers. After a failure, check it again only after CHECK_INTERVAL.

        Call this before reserving the runs of other apps. A beat that cannot reach the broker must not reserve them,
        because other beats could not send them until the reservation expires. On Redis, this only checks that a
        connection was opened.
        """
        if clock.monotonic() < self.next_check_at or self._is_paused():
            return False
        was_unavailable = self.next_check_at > 0
        started_at = time.monotonic()
        try:
            self._open()
            connections.mark_wait("asking the broker")
            if self.is_amqp:
                self.channel.confirm_select()  # changes nothing, but the broker must answer it
        except Exception as exc:  # noqa: BLE001 - each transport raises other errors
            if not was_unavailable:
                log.warning("broker unavailable, leaving unsent runs to other beats and the workers: %r", exc)
            self._abandon(exc, started_at)
            self.failed_at = clock.monotonic()
            self.next_check_at = self.failed_at + CHECK_INTERVAL
            return False
        if was_unavailable:
            log.info("broker available again")
        self.next_check_at = 0.0
        if was_unavailable or self.is_amqp:  # Redis was asked only if the connection is new
            self.answered_at = clock.monotonic()
        return True

    def is_stable(self, within: timedelta) -> bool:
        """Return whether the broker answers, and has not failed to do so within this time."""
        return self.is_connected() and clock.monotonic() - self.failed_at > within.total_seconds()

    def publish(self, batch: Sequence[BrokerMessage]) -> list[BrokerMessage]:
        """Send messages, and return the confirmed ones. Never raise.

        Unconfirmed messages may have reached the broker or not. Their runs stay pending and are sent again.
        """
        sent: list[BrokerMessage] = []
        liveness.mark("publishing")
        if self._is_paused():
            self.close()  # the admitter takes an open connection for a working broker
            return []
        started_at = time.monotonic()
        try:
            envelopes_ = envelopes.Envelopes(batch, self.origin)
            self._open()
            is_declared = {name: self._declare(name) for name in {message.route for message in batch}}
            for message in batch:
                connections.mark_wait("publishing")
                if is_declared[message.route] and self._send(message, envelopes_):
                    sent.append(message)
            failpoints.check("published")
            self._confirm()
        except Exception as exc:  # noqa: BLE001 - the chore publish_pending sends pending runs again
            self.outage.begin("publishing failed, retrying with the next batch: %r", exc)
            unconfirmed = {message.id for message in self.unconfirmed.values()}
            refused = self.refused
            if self._abandon(exc, started_at):
                self.timeouts += 1
                self.paused_until = clock.monotonic() + min(self.timeouts, MAX_PAUSE)
            metrics.MESSAGES.labels("none").inc(len(unconfirmed))
            return _count_confirmed(message for message in sent if message.id not in unconfirmed | refused)
        self.outage.end("publishing works again")
        self.timeouts, self.answered_at = 0, clock.monotonic()
        return _count_confirmed(message for message in sent if message.id not in self.refused)

    def close(self) -> None:
        """Close the channel and its connection. After an error, a late ack could confirm the wrong message."""
        connection, self.connection, self.channel = self.connection, None, None
        self.declared.clear()
        self.unconfirmed.clear()
        if connection is not None:
            connections.close(connection)

    def _is_paused(self) -> bool:
        return alarms.alarm.is_on or clock.monotonic() < self.paused_until

    def _abandon(self, error: Exception, started_at: float) -> bool:
        """Close the connection after an error. Return whether it timed out; then all threads avoid its host."""
        has_timed_out = self.connection is not None and hosts.was_slow(started_at)
        if has_timed_out:
            failover.note_timeout(self.host, self.connection, error)
            if self.is_amqp:
                alarms.alarm.check(self.connection)
        self.close()
        return has_timed_out

    def _open(self) -> None:
        self.refused = set()
        if self.connection is not None and self.connection.connected and self.host.is_usable():
            return
        self.close()
        connection = celery_app.celery_app.connection_for_write(
            connect_timeout=connections.CONNECT_TIMEOUT, transport_options=connections.SHORT_TIMEOUTS
        )
        self.host = connections.connect(connection)
        self.connection = connection
        self.channel = self._open_channel()

    def _open_channel(self) -> Any:
        assert self.connection is not None
        connections.mark_wait("opening a channel")
        channel = self.connection.channel()
        self.delivery_tag = 0
        if self.is_amqp:
            connections.mark_wait("asking for confirms")
            channel.confirm_select()
            channel.events["basic_ack"].add(self._on_ack)
            channel.events["basic_nack"].add(self._on_nack)
            channel.events["basic_return"].add(self._on_return)
        return channel

    def _declare(self, name: str) -> bool:
        """Declare a queue, and return whether it exists. A failure affects only the messages for this queue."""
        if name in self.declared or _is_declared_by_consumer(name):
            return True
        assert self.connection is not None
        try:
            with connections.channel_of(self.connection) as channel:
                celery_app.queue(name)(channel).declare()
        except self.connection.channel_errors as exc:
            reason = f"{exc}. {queue_names.COLLISION_ADVICE}"
            if name not in self.undeclared:
                log.warning("cannot declare queue %s, its runs stay pending: %s", name, reason)
            self.undeclared[name] = reason
            return False
        if self.undeclared.pop(name, None) is not None:
            log.info("declared queue %s", name)
        self.declared.add(name)
        return True

    def _send(self, outgoing: BrokerMessage, envelopes_: envelopes.Envelopes) -> bool:
        """Send a message, and return whether that succeeded. A message that cannot be encoded is skipped."""
        try:
            prepared = envelopes_.prepare(self.channel, outgoing)
        except (EncodeError, TypeError, ValueError):
            log.exception("cannot encode message %s, its runs stay pending", outgoing.id)
            return False
        if not self.is_amqp:
            # each priority has a list of its own, and other apps read those of kombu's default
            is_external = outgoing.queue in settings.load().external_queues
            self.channel.priority_steps = PRIORITY_STEPS if is_external else celery_app.REDIS_PRIORITIES
            self.channel.basic_publish(prepared, exchange="", routing_key=envelopes_.routing_key(outgoing))
            return True
        self.delivery_tag += 1
        self.unconfirmed[self.delivery_tag] = outgoing
        self.channel.basic_publish(
            prepared,
            exchange="",
            routing_key=envelopes_.routing_key(outgoing),
            mandatory=True,
            timeout=connections.SHORT_TIMEOUTS["write_timeout"],
        )
        return True

    def _confirm(self) -> None:
        """Wait until the broker has confirmed or refused each message. Raise after CONFIRM_TIMEOUT."""
        connections.mark_wait("waiting for confirms")
        deadline = time.monotonic() + CONFIRM_TIMEOUT
        while self.unconfirmed:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise OperationalError(f"{len(self.unconfirmed)} messages were not confirmed")
            assert self.connection is not None
            self.connection.drain_events(timeout=remaining)

    def _pop_settled(self, tag: int, multiple: bool) -> Iterator[BrokerMessage]:  # noqa: FBT001 - the protocol's own word
        for settled in [t for t in self.unconfirmed if t <= tag] if multiple else [tag]:
            outgoing = self.unconfirmed.pop(settled, None)
            if outgoing is not None:
                yield outgoing

    def _on_ack(self, tag: int, multiple: bool) -> None:  # noqa: FBT001
        for _ in self._pop_settled(tag, multiple):
            pass

    def _on_nack(self, tag: int, multiple: bool) -> None:  # noqa: FBT001
        refused = {outgoing.id for outgoing in self._pop_settled(tag, multiple)}
        self.refused |= refused
        metrics.MESSAGES.labels("refused").inc(len(refused))
        log.warning("the broker refused %d messages, their runs stay pending", len(refused))

    def _on_return(self, _exc: Exception, _exchange: str, name: str, returned: Any) -> None:
        """Record that the queue of a message does not exist. The broker still confirms the message right afterwards."""
        reference = messages.RunReference.read(returned.headers[messages.HEADER])  # a deferred call has its own id
        self.refused.add(reference.run if reference else UUID(returned.headers["id"]))
        metrics.MESSAGES.labels("returned").inc()
        self.declared.discard(queue_names.plain(name))
        of_consumers = {queue_names.on_broker(queue) for queue in (CALLS_QUEUE, *settings.load().external_queues)}
        if of_consumers & {name, name.removesuffix(sending.SUFFIX)}:
            if clock.monotonic() > self.next_warning.get(name, 0):
                log.warning("queue %s does not exist, its runs stay pending until its consumer declares it", name)
                self.next_warning[name] = clock.monotonic() + WARNING_INTERVAL
        else:
            log.warning("queue %s was deleted, declaring it again with the next batch", name)


def _count_confirmed(sent: Iterable[BrokerMessage]) -> list[BrokerMessage]:
    """Count confirmed messages in the metrics, and return them as a list."""
    confirmed = list(sent)
    metrics.MESSAGES.labels("confirmed").inc(len(confirmed))
    return confirmed


def _is_declared_by_consumer(name: str) -> bool:
    """Return whether the consumer of a queue declares it, not this process.

    This applies to queues of other apps, and to CALLS_QUEUE, which a beat has no permission to declare.
    """
    return name == CALLS_QUEUE or name in settings.load().external_queues
