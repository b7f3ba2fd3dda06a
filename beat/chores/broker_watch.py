"""The regular check of the broker. It has its own thread, because a silent broker blocks it for seconds."""

from app import clock, db, shards
from app.broker import publisher
from app.monitoring.broker_outages import Outage
from app.problems import broker_incident
from beat.chores.turns import Chore, ChoreThread, TurnResult

INTERVAL = 5.0

RETRY_INTERVAL = 2.0
"""Seconds until the next check after a failure, which may only have hit the connection to one node."""

CLOSING_DELAY = 20.0
"""Seconds without a report before the incident closes, because the reporting process may only have restarted.

A new beat notices an alarm with its next canary, and a new worker first tries to connect.
"""

ALL_QUEUES = "*"


class BrokerWatch(ChoreThread):
    def __init__(self, publisher: publisher.Publisher) -> None:
        self.chore = Chore(name="watch_broker", interval=INTERVAL, step=self.watch_broker)
        super().__init__("broker", publisher, None, [self.chore])
        self.failing_since: dict[str, float] = {}
        """The start of the outage of each queue, or of ALL_QUEUES, on the monotonic clock."""
        self.working_since: float | None = None
        self.closing_delay = CLOSING_DELAY

    def watch_broker(self) -> TurnResult:
        """Check the broker, and open or close its incident."""
        if not self.publisher.is_amqp:
            self.publisher.close()  # Redis is asked only by a new connection
        has_broker = self.publisher.is_connected()
        self.chore.interval = INTERVAL if has_broker else RETRY_INTERVAL
        if shards.current() != shards.FIRST:
            return TurnResult()
        # All beats judge the same reports. By their own checks, two beats would close and reopen the incident.
        outage = broker_incident.find_outage()
        self._note(outage)
        if self._has_failed_for_long():
            # Each beat checks by itself whether it reaches the broker, so no restart hides that cause.
            self.closing_delay = 0.0 if outage.is_unreachable else CLOSING_DELAY
        elif not (has_broker and self._has_recovered()):
            return TurnResult()
        with db.transaction() as session:
            return TurnResult(broker_incident.update_incident(session, outage))

    def _note(self, outage: Outage) -> None:
        now = clock.monotonic()
        failing = set(outage.queues)
        if outage.is_total:
            failing.add(ALL_QUEUES)
        self.failing_since = {name: self.failing_since.get(name, now) for name in failing}
        if failing:
            self.working_since = None
        elif self.working_since is None:
            self.working_since = now

    def _has_failed_for_long(self) -> bool:
        latest = clock.monotonic() - broker_incident.MIN_OUTAGE.total_seconds()
        if ALL_QUEUES in self.failing_since:  # a short alarm must not make the incident of a queue graver
            return self.failing_since[ALL_QUEUES] <= latest
        return any(since <= latest for since in self.failing_since.values())

    def _has_recovered(self) -> bool:
        return self.working_since is not None and clock.monotonic() - self.working_since >= self.closing_delay
