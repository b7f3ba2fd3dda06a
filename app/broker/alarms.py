"""RabbitMQ's memory and disk alarms, during which it stops reading from each connection that publishes.

RabbitMQ keeps such a connection until the alarm ends, even if the client has closed it, unless it has heartbeats. So
one connection of a process waits for the end, and no other one tries to publish meanwhile.
"""

import contextlib
import logging
import threading
import time

from amqp import Message
from kombu import Connection

HEARTBEAT = 5
"""Seconds between two heartbeats. If they stop, the node is dead, and will not announce the end of its alarm."""

ANSWER_TIMEOUT = 3.0
"""Seconds in which RabbitMQ reports an alarm to a connection that has published."""

POLL_INTERVAL = 1.0

PROBE_KEY = "punctual.alarm-probe"
"""A routing key without a queue. RabbitMQ reports an alarm only to publishers, and drops this message."""

log = logging.getLogger(__name__)


class Alarm:
    """The alarm as this process knows it. One alarm blocks all nodes of a cluster."""

    def __init__(self) -> None:
        self.is_on = False
        self._watching = threading.Lock()

    def check(self, timed_out: Connection) -> None:
        """Find out in the background whether an alarm has caused a timeout, and then wait for its end."""
        connection = timed_out.clone(heartbeat=HEARTBEAT)
        if self._watching.acquire(blocking=False):  # several threads may time out at once
            threading.Thread(target=self._watch, args=[connection], name="broker-alarm", daemon=True).start()

    def _watch(self, connection: Connection) -> None:
        try:
            self._wait(connection)
        except Exception as exc:  # noqa: BLE001 - the publishers log the outage, and check again after a timeout
            log.debug("cannot watch for an alarm of RabbitMQ: %r", exc)
        finally:
            self.is_on = False
            self._watching.release()
        with contextlib.suppress(Exception):
            connection.collect()

    def _wait(self, connection: Connection) -> None:
        connection.ensure_connection(max_retries=0)
        connection.connection.on_blocked = self._begin
        connection.connection.on_unblocked = self._end
        connection.channel().basic_publish(Message("probe"), routing_key=PROBE_KEY)
        deadline = time.monotonic() + ANSWER_TIMEOUT
        while self.is_on or time.monotonic() < deadline:
            connection.heartbeat_check()
            with contextlib.suppress(TimeoutError):
                connection.drain_events(timeout=POLL_INTERVAL)

    def _begin(self, _reason: str) -> None:
        log.warning("RabbitMQ has a memory or disk alarm, publishing nothing until it ends")
        self.is_on = True

    def _end(self) -> None:
        log.info("the alarm of RabbitMQ has ended")
        self.is_on = False


alarm = Alarm()
