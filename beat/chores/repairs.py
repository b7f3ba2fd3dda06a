"""The chores that fire, send and end waiting runs. They have their own thread, so that statistics never delay them."""

import logging
from collections.abc import Callable, Collection, Sequence

from app import db, settings
from app.broker import publisher
from app.dispatch import firing, followers, outbox, publishing
from app.enums import CLAIMABLE, NodeKind
from app.monitoring import clocks, nodes
from app.runs import admission, attempts, expiry
from app.runs.attempts import external
from app.tasks.actions import timed_pauses
from app.tasks.pauses import restored_runs
from beat.chores import work
from beat.chores.contact import DatabaseContact
from beat.chores.run_chores import RunChores
from beat.chores.turns import Chore, TurnResult, batch_result

SWEEP_LIMIT = 100
"""The most tasks that the overdue sweep fires per second while its beat also fires tasks from Redis."""

log = logging.getLogger(__name__)


class Repairs(RunChores):
    """The second paths for firing and sending, and the ends of runs that have waited in vain."""

    def __init__(
        self,
        publisher: publisher.Publisher,
        held_buckets: Callable[[], Collection[int]] = frozenset,
        check_limits: Callable[[Sequence[str]], None] = lambda _: None,
        contact: DatabaseContact | None = None,
    ) -> None:
        repairs = [
            Chore(name="fire_overdue", interval=1, step=self.fire_overdue, required_work="overdue_tasks"),
            Chore(name="fire_followers", interval=0.25, step=self.fire_followers, required_work="due_followers"),
            Chore(name="resume_paused", interval=0.5, step=self.resume_paused, required_work="ended_pauses"),
            Chore(name="release_restored", interval=1, step=self.release_restored, required_work="restored_runs"),
            Chore(name="publish_pending", interval=1, step=self.publish_pending, required_work="unsent_runs"),
            Chore(name="publish_held", interval=0.5, step=self.publish_held, required_work="held_runs"),
            Chore(name="admit_limited", interval=0.5, step=self.admit_limited, required_work="limited_runs"),
            Chore(name="requeue_stranded", interval=2, step=self.requeue_stranded, required_work="limited_runs"),
            Chore(name="end_unanswered", interval=1, step=self.end_unanswered, required_work="queued_runs"),
            Chore(name="end_expired", interval=0.5, step=self.end_expired, required_work="expired_runs"),
        ]
        super().__init__("repairs", publisher, work.find_repairs, repairs)
        self.check_limits = check_limits
        """Send the runs for which these limits have room, in another thread."""
        self.held_buckets = held_buckets
        """Return the buckets whose tasks this beat fires from Redis."""
        self.contact = contact or DatabaseContact()

    def fire_overdue(self) -> TurnResult:
        # If this beat holds buckets, its scheduler will soon fire most of the overdue tasks itself. A second thread
        # would not fire them faster, and the scheduler would then try to fire the same tasks again in vain. So this
        # chore fires only a few.
        holds_buckets = bool(self.held_buckets())
        limit = SWEEP_LIMIT if holds_buckets else firing.BATCH
        fired = firing.fire_overdue(self.publisher.publish, firing.OVERDUE_AFTER, limit)
        if fired.next_run_at:
            log.warning("the overdue sweep fired %d late tasks", len(fired.next_run_at))
        done = batch_result(len(fired.next_run_at), limit)
        return done._replace(more=False) if holds_buckets else done

    def fire_followers(self) -> TurnResult:
        with db.transaction() as session:
            fired = followers.record_due(session, db.now(session))
        if self.publisher.is_connected():  # otherwise the workers' sweep takes the runs
            publishing.send(self.publisher.publish, fired.messages)
        if fired.limits:
            self.check_limits(fired.limits)
        return batch_result(fired.slots, followers.BATCH)

    def resume_paused(self) -> TurnResult:
        with db.transaction() as session:
            clocks.require_agreement(session, db.now(session))
            return TurnResult(*timed_pauses.resume_due(session))

    def release_restored(self) -> TurnResult:
        return batch_result(db.run_in_transaction(restored_runs.release), restored_runs.BATCH)

    def publish_pending(self) -> TurnResult:
        return self._publish(outbox.reserve_pending, without_broker=outbox.reserve_left_behind)

    def publish_held(self) -> TurnResult:
        return self._publish(outbox.reserve_held)

    def admit_limited(self) -> TurnResult:
        with db.statement() as session:
            self.check_limits(admission.find_waiting(session))
        return TurnResult()

    def requeue_stranded(self) -> TurnResult:
        """Free the places in limits of runs that no worker can take. Their messages become invalid."""
        now = self.contact.time_for(nodes.MAX_SILENCE)
        if now is None:
            return TurnResult()
        with db.transaction() as session:
            actual_time = db.now(session)
            if not all(nodes.is_present(each, actual_time) for each in nodes.present(session, NodeKind.WORKER, now)):
                return TurnResult()  # after an outage, workers seem to be gone
            return TurnResult(attempts.requeue(session, admission.find_stranded(session), states=CLAIMABLE))

    def end_unanswered(self) -> TurnResult:
        """End attempts that another app never answered. After an outage of PostgreSQL or the broker, first leave time
        to record delayed answers."""
        if not settings.load().external_queues:
            return TurnResult()
        now = self.contact.time_for(external.ANSWER_GRACE)
        if now is None or not self._has_read_reports(external.ANSWER_GRACE):
            return TurnResult()
        with db.transaction() as session:
            retried, failed = external.fail_unanswered(session, now)
        if retried or failed:
            log.warning("other apps did not answer: %d runs will be retried, %d have failed", retried, failed)
        return batch_result(retried + failed, external.BATCH)

    def end_expired(self) -> TurnResult:
        has_read_reports = bool(settings.load().external_queues) and self._has_read_reports(external.ANSWER_GRACE)
        with db.transaction() as session:
            return batch_result(expiry.end_expired(session, has_read_reports=has_read_reports), expiry.BATCH)
