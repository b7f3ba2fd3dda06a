"""The regular check of the broker. It has its own thread, because a silent broker blocks it for seconds."""

from app import clock, db
from app.broker import publisher
from app.notifications import broker_incident
from beat.chores.turns import Chore, ChoreThread, TurnResult

INTERVAL = 5.0

RETRY_INTERVAL = 2.0
"""Seconds until the next check after a failure, which may only have hit the connection to one node."""


class BrokerWatch(ChoreThread):
    def __init__(self, publisher: publisher.Publisher) -> None:
        self.chore = Chore(name="watch_broker", interval=INTERVAL, step=self.watch_broker)
        super().__init__("broker", publisher, None, [self.chore])
        self.failing_since: float | None = None

    def watch_broker(self) -> TurnResult:
        """Check the broker, and open or close its incident."""
        if not self.publisher.is_amqp:
            self.publisher.close()  # Redis is asked only by a new connection
        has_broker = self.publisher.is_connected()
        self.chore.interval = INTERVAL if has_broker else RETRY_INTERVAL
        if has_broker:
            self.failing_since = None
        elif not self._is_lasting_failure():
            return TurnResult()
        with db.transaction() as session:
            return TurnResult(broker_incident.update_incident(session, db.now(session), has_broker=has_broker))

    def _is_lasting_failure(self) -> bool:
        if self.failing_since is None:
            self.failing_since = clock.monotonic()
        return clock.monotonic() - self.failing_since >= broker_incident.MIN_OUTAGE.total_seconds()
