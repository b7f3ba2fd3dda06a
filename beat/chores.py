"""Chores are small repeated repairs, one per concern. Every beat runs all of them.

Each chore is a function `step() -> TurnResult` that handles one bounded batch. `SKIP LOCKED` keeps the beats out of
each other's way. A chore that fails is logged and tried again at its next turn.

Most chores rarely have work. So one query, `work.find`, checks many kinds of work at once, and a chore that needs one
of them runs only if the query has found it.
"""

import logging
import threading
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from datetime import date, timedelta
from typing import NamedTuple
from uuid import UUID

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app import clock, db, settings
from app.access import audit_log
from app.broker import lost_attempts, publisher
from app.dispatch import firing, outbox
from app.enums import CLAIMABLE
from app.messages import CALLS_QUEUE, Message
from app.monitoring import clocks, durations, incidents, nodes, recovery, rollups
from app.notifications import clock_incident, sender
from app.runs import attempts, expiry, external, limits, retention
from app.tasks import canary
from app.telemetry import liveness, logs, metrics
from beat import work
from beat.contact import DatabaseContact

SWEEP_LIMIT = 100
"""The most tasks that the overdue sweep fires per second while its beat also fires tasks from Redis."""

FIND_INTERVAL, IDLE_INTERVAL = 0.5, 1.0
"""Seconds until the next search for work: FIND_INTERVAL if the last search found work, IDLE_INTERVAL if it found
none."""

RECONNECT_TIME = timedelta(seconds=2)
"""Time that workers need to notice that PostgreSQL is available again."""

log = logging.getLogger(__name__)


class TurnResult(NamedTuple):
    """The result of a chore's turn."""

    work: int = 0
    """The number of items, such as runs or incidents, that the turn handled."""
    more: bool = False
    """Whether there is more to do, so that the next turn does not wait for the chore's usual interval."""


@dataclass(kw_only=True)
class Chore:
    """A function that does the chore's work, and how often it runs."""

    name: str
    interval: float
    step: Callable[[], TurnResult]
    max_share: float = 1.0
    """The largest share of time that the chore may use while it has more to do. A low share keeps less urgent chores,
    such as reports about late runs, from delaying the others."""
    required_work: str | None = None
    """The kind of work, as returned by `work.find`, that must exist for the chore to run. A chore without it always
    runs."""
    next_at: float = 0.0
    outage: logs.Outage = field(default_factory=lambda: logs.Outage(log))


class Chores:
    """Runs all chores in turn, in its own thread and with its own publisher."""

    def __init__(
        self,
        publisher: publisher.Publisher,
        announce: Callable[[], TurnResult],
        held_buckets: Callable[[], Collection[int]] = frozenset,
        check_limits: Callable[[Sequence[str]], None] = lambda _: None,
    ) -> None:
        self.publisher = publisher
        self.check_limits = check_limits
        """Send the runs for which these limits have room, in another thread."""
        self.held_buckets = held_buckets
        """Return the buckets whose tasks this beat fires from Redis."""
        self.contact = DatabaseContact()
        self.estimated_until = durations.FIRST_ID
        self.stopping = threading.Event()
        self.checked_incident: UUID | None = None
        """The open incident that was checked last."""
        self.work: set[str] = set()
        """The kinds of work that the last search found."""
        self.all = [
            Chore(name="find_work", interval=FIND_INTERVAL, step=self.find_work),
            Chore(name="make_partitions", interval=3600, step=make_partitions),
            Chore(name="recount_tables", interval=1, step=recount_tables),
            Chore(name="fire_overdue", interval=1, step=self.fire_overdue, required_work="overdue_tasks"),
            Chore(name="publish_pending", interval=1, step=self.publish_pending, required_work="unsent_runs"),
            Chore(name="publish_retries", interval=0.5, step=self.publish_retries, required_work="retries"),
            Chore(name="publish_held", interval=0.5, step=self.publish_held, required_work="held_runs"),
            Chore(name="admit_limited", interval=0.5, step=self.admit_limited, required_work="limited_runs"),
            Chore(name="requeue_stranded", interval=2, step=self.requeue_stranded, required_work="limited_runs"),
            Chore(name="rescue_lost", interval=0.5, step=self.rescue_lost, required_work="lost_runs"),
            Chore(name="end_unanswered", interval=1, step=self.end_unanswered, required_work="queued_runs"),
            Chore(name="end_expired", interval=0.5, step=self.end_expired, required_work="expired_runs"),
            Chore(name="watch_clock", interval=5, step=watch_clock),
            Chore(name="keep_canaries", interval=5, step=keep_canaries),
            Chore(name="find_late", interval=5, step=find_late, max_share=0.1),
            Chore(
                name="close_incidents",
                interval=2,
                step=self.close_incidents,
                max_share=0.1,
                required_work="open_incidents",
            ),
            Chore(name="notify", interval=1, step=self.notify, max_share=0.1, required_work="new_incidents"),
            Chore(name="seal_audit", interval=1, step=seal_audit, required_work="unsealed_entries"),
            Chore(name="update_rollups", interval=5, step=update_rollups),
            Chore(name="learn_durations", interval=5, step=self.learn_durations, max_share=0.01),
            Chore(name="announce", interval=1, step=announce),
        ]

    def run(self) -> None:
        """Run due chores until stopped."""
        while not self.stopping.is_set():
            liveness.mark("chores")
            for chore in self.all:
                if clock.monotonic() >= chore.next_at and self.has_work(chore) and not self.stopping.is_set():
                    self.turn(chore)
            next_at = min(chore.next_at for chore in self.all if self.has_work(chore))
            self.stopping.wait(max(0.0, next_at - clock.monotonic()))
        self.publisher.close()

    def has_work(self, chore: Chore) -> bool:
        return chore.required_work is None or chore.required_work in self.work

    def turn(self, chore: Chore) -> None:
        """Run a chore once and schedule its next turn: soon if there is more to do, else after its interval."""
        done, started = TurnResult(), clock.monotonic()
        liveness.mark(chore.name)
        with chore.outage.log_errors(f"chore {chore.name}"), metrics.measure_turn(chore.name):
            done = chore.step()
        metrics.CHORE_WORK.labels(chore.name).inc(done.work)
        now = clock.monotonic()
        chore.next_at = now + ((now - started) * (1 / chore.max_share - 1) if done.more else chore.interval)

    def find_work(self) -> TurnResult:
        """Find out which of the other chores have work."""
        self.work = set()  # stays empty if PostgreSQL is unavailable, because no chore can work then
        self.contact.check()
        with db.statement() as session:
            self.work = work.find(session)
        self.all[0].interval = FIND_INTERVAL if self.work else IDLE_INTERVAL
        return TurnResult()

    def fire_overdue(self) -> TurnResult:
        # If this beat holds buckets, its scheduler will soon fire most of the overdue tasks itself. A second thread
        # would not fire them faster, and the scheduler would then try to fire the same tasks again in vain. So this
        # chore fires only a few.
        holds_buckets = bool(self.held_buckets())
        limit = SWEEP_LIMIT if holds_buckets else firing.BATCH
        fired = firing.fire_overdue(self.publisher.publish, firing.OVERDUE_AFTER, limit)
        if fired.next_run_at:
            log.warning("the overdue sweep fired %d late tasks", len(fired.next_run_at))
        done = _batch_result(len(fired.next_run_at), limit)
        return done._replace(more=False) if holds_buckets else done

    def publish_pending(self) -> TurnResult:
        return self._publish(outbox.reserve_pending)

    def publish_retries(self) -> TurnResult:
        return self._publish(outbox.reserve_retries)

    def publish_held(self) -> TurnResult:
        return self._publish(outbox.reserve_held)

    def rescue_lost(self) -> TurnResult:
        """End attempts whose workers are gone. Runs of connected apps wait until their latest heartbeats were read."""
        contact = self.contact.check() - RECONNECT_TIME
        queues = settings.load().external_queues
        excluded_queues = () if not queues or self._has_read_reports(external.MAX_SILENCE / 2) else queues
        with db.transaction() as session:
            retried, failed, by_worker = attempts.rescue_lost(session, contact, excluded_queues)
        if by_worker and self.publisher.is_connected():
            lost_attempts.notify(by_worker)
        if retried or failed:
            log.warning("runs lost their worker: %d will be retried, %d have failed", retried, failed)
            self.publish_retries()  # at once, because these runs are already seconds late
        return _batch_result(retried + failed, attempts.BATCH)

    def admit_limited(self) -> TurnResult:
        with db.statement() as session:
            self.check_limits(limits.find_waiting(session))
        return TurnResult()

    def requeue_stranded(self) -> TurnResult:
        """Free the places in limits of runs that no worker can take. Their messages become invalid."""
        if self.contact.check() <= nodes.MAX_SILENCE:  # after an outage, workers seem to be gone
            return TurnResult()
        with db.transaction() as session:
            return TurnResult(attempts.requeue(session, limits.find_stranded(session), states=CLAIMABLE))

    def end_unanswered(self) -> TurnResult:
        """End attempts that another app never answered. After an outage of PostgreSQL or the broker, first leave time
        to record delayed answers."""
        if not settings.load().external_queues or self.contact.check() <= external.ANSWER_GRACE:
            return TurnResult()
        if not self._has_read_reports(external.ANSWER_GRACE):
            return TurnResult()
        with db.transaction() as session:
            retried, failed = external.fail_unanswered(session)
        if retried or failed:
            log.warning("other apps did not answer: %d runs will be retried, %d have failed", retried, failed)
        return _batch_result(retried + failed, external.BATCH)

    def end_expired(self) -> TurnResult:
        has_read_reports = bool(settings.load().external_queues) and self._has_read_reports(external.ANSWER_GRACE)
        with db.transaction() as session:
            return _batch_result(expiry.end_expired(session, has_read_reports=has_read_reports), expiry.BATCH)

    def _has_read_reports(self, age: timedelta) -> bool:
        """Return whether workers have read all reports of other apps that are older than `age`.

        Reports wait in their queue while all worker processes are busy or no worker runs. Then a missing heartbeat or
        answer does not mean that a run is lost. Canaries wait in the same queue, so a recent one that has succeeded
        proves that the reports before it were read.
        """
        if not self.publisher.is_stable(external.ANSWER_GRACE):
            return False
        with db.transaction() as session:
            return canary.has_run(session, CALLS_QUEUE, db.now(session) - age)

    def close_incidents(self) -> TurnResult:
        """Close incidents whose tasks work again. If there are many, the next turn follows soon."""
        with db.transaction() as session:
            self.checked_incident, closed = recovery.close(session, self.checked_incident)
        return TurnResult(closed, more=closed > 0 and self.checked_incident is not None)

    def notify(self) -> TurnResult:
        """Send notifications about incidents that opened or closed."""
        with db.transaction() as session:
            notices = sender.create_notifications(session, db.now(session))
        firing.send(self.publisher.publish, notices)
        return TurnResult(len(notices))

    def learn_durations(self) -> TurnResult:
        """Update the estimated run durations of one batch of tasks. The next turn continues with the next batch."""
        with db.transaction() as session:
            count, self.estimated_until = durations.update_estimates(session, db.now(session), self.estimated_until)
        return TurnResult(count, more=self.estimated_until != durations.FIRST_ID)

    def _publish(self, claim: Callable[[Session], list[Message]]) -> TurnResult:
        if not self.publisher.is_connected():
            return TurnResult()
        with db.transaction() as session:
            batch = claim(session)
        # counts only runs that the broker accepted: if it accepts none, the next batch must not follow at once
        return _batch_result(firing.send(self.publisher.publish, batch), outbox.BATCH)


def make_partitions() -> TurnResult:
    """Create the partitions of the coming months. If a table is in use, its partition is created in a later turn."""
    with db.transaction() as session:
        months = retention.coming_months(db.now(session))
    return TurnResult(
        sum(_make_partition(table, month) for month in months for table in ("runs", "attempts", "output"))
    )


def recount_tables() -> TurnResult:
    """Correct PostgreSQL's row counts of `tasks` and `runs` if they would cause slow plans for a burst."""
    with db.statement() as session:
        return TurnResult(session.execute(select(func.recount_tables())).scalar_one())


def watch_clock() -> TurnResult:
    """Record PostgreSQL's clock, report it if it is wrong, and repair the next slots of tasks after it was ahead."""
    with db.transaction() as session:
        now = db.now(session)
        clocks.record_time(session, now)
        has_changed = clock_incident.update_incident(session, now)
        restored = 0 if clocks.is_wrong(session, now) else firing.restore_slots(session, now)
    if restored:
        log.warning("the clock was ahead: restored the next slots of %d tasks", restored)
    return TurnResult(has_changed + restored, more=restored >= firing.BATCH)


def keep_canaries() -> TurnResult:
    """Create a canary for each queue."""
    with db.transaction() as session:
        return TurnResult(canary.sync(session, db.now(session)))


def find_late() -> TurnResult:
    """Open incidents for tasks whose runs are late."""
    with db.transaction() as session:
        return TurnResult(*incidents.find_late(session, db.now(session)))


def seal_audit() -> TurnResult:
    """Append new entries of the audit log to its hash chain."""
    return _batch_result(db.run_in_transaction(audit_log.seal), audit_log.BATCH)


def update_rollups() -> TurnResult:
    """Update the rollups of minutes whose runs may have changed."""
    with db.transaction() as session:
        return TurnResult(*rollups.update(session, db.now(session)))


def _batch_result(work: int, limit: int) -> TurnResult:
    """Return the result of a batch that could hold `limit` items. If the batch was full, there may be more to do."""
    return TurnResult(work, more=work >= limit)


def _make_partition(table: str, month: date) -> bool:
    """Call the schema owner's function that creates the partition: a beat itself may not create tables."""
    with db.transaction() as session:
        made = session.scalar(select(func.make_partition(table, month)))
    if made:
        log.info("made partition %s_%s", table, f"{month:%Y_%m}")
    return bool(made)
