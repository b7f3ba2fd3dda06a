"""Sends runs as soon as their limits have room."""

import logging
import math
import threading
from collections.abc import Collection

from app import clock, db, settings
from app.broker.publisher import Publisher
from app.dispatch import outbox, publishing
from app.runs import admission
from app.telemetry import outages

INTERVAL = 0.04
"""Minimum number of seconds between two checks. Short, so that the next run starts soon after another has ended, and so
that `per_second` does not cause bursts."""

log = logging.getLogger(__name__)


class Admitter(threading.Thread):
    """Checks the limits in a separate thread, because other chores may take longer than a run may wait.

    It checks a limit only when it may have room, however many runs wait. The scheduler calls `check` when it has
    recorded a run with a limit. The chore `admit_limited` does so twice per second for all limits that runs wait for,
    because other processes change limits and record runs too.
    """

    def __init__(self, publisher: Publisher) -> None:
        super().__init__(name="admitter", daemon=True)
        self.publisher = publisher
        self.stopping = threading.Event()
        self.woken = threading.Event()
        self.outage = outages.Outage(log)
        self.next_checks: dict[str, float] = {}
        """When to check each limit that runs wait for, on the monotonic clock."""
        self.expects_room: set[str] = set()
        """The limits whose runs the next step need not count twice. In a burst, that count is a large part of it."""

    def check(self, names: Collection[str]) -> None:
        """Check these limits now. Thread-safe."""
        if names:
            self.next_checks.update(dict.fromkeys(names, 0.0))
            self.woken.set()

    def run(self) -> None:
        while not self.stopping.is_set():
            next_at = min(self.next_checks.copy().values(), default=math.inf)
            self.woken.wait(min(next_at - clock.monotonic(), threading.TIMEOUT_MAX))
            self.woken.clear()
            started = clock.monotonic()
            self.step()
            self.stopping.wait(started + INTERVAL - clock.monotonic())
        self.publisher.close()

    def stop(self) -> None:
        self.stopping.set()
        self.woken.set()

    def step(self) -> None:
        """Send the runs that may start now."""
        now = clock.monotonic()
        names = [name for name, next_at in self.next_checks.copy().items() if next_at <= now]
        for name in names:
            del self.next_checks[name]
        if not names:
            return
        with self.outage.log_errors("admitter"):  # after an error, the chore `admit_limited` calls `check` again
            ready = names if self.expects_room.issuperset(names) else self._find_ready(names)
            self.expects_room = set()
            # The others keep their place before the limits of this batch, which `_admit` appends.
            self.next_checks.update(dict.fromkeys(ready[admission.BATCH :], now))
            if ready:
                self._admit(ready[: admission.BATCH])

    def _find_ready(self, names: Collection[str]) -> list[str]:
        """Return the limits that have room, and plan the next checks of the others."""
        with db.statement() as session:
            delays = admission.read_delays(session, names)
        now = clock.monotonic()
        self.next_checks.update({name: now + delay for name, delay in delays.items() if delay})
        return [name for name in names if delays.get(name) == 0]

    def _admit(self, names: Collection[str]) -> None:
        # an open connection is not checked again, because each check takes as long as sending
        has_broker = self.publisher.connection is not None or self.publisher.is_connected()
        # Punctual's workers pull their runs from PostgreSQL, but a run of another app would only occupy its limit
        excluded_queues = () if has_broker else settings.load().external_queues
        now = clock.monotonic()
        with db.transaction() as session:
            if not admission.try_lock(session):  # another beat is admitting runs
                self.next_checks.update(dict.fromkeys(names, now))
                self.expects_room = set(names)
                return
            messages, waiting = outbox.reserve_limited(session, names, excluded_queues)
        self.next_checks.update({name: now + delay for name, delay in waiting.items()})
        if len(messages) >= admission.BATCH:
            self.expects_room = set(names)
        publishing.send_queued(self.publisher.publish, messages)
