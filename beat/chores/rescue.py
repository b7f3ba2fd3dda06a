"""The chores that end lost and overrun attempts, and send the next ones. No other work can delay them."""

import logging

from app import db, settings
from app.broker import lost_attempts, publisher
from app.dispatch import outbox
from app.runs import attempts
from app.runs.attempts import backstop, cut_lines, external
from app.schedule_sync import gates
from beat.chores import work
from beat.chores.contact import RECONNECT_TIME, DatabaseContact
from beat.chores.run_chores import RunChores
from beat.chores.turns import Chore, TurnResult, batch_result

log = logging.getLogger(__name__)


class Rescue(RunChores):
    """Needs the routine of its `contact` to run too, or else every pause counts as an outage of PostgreSQL."""

    def __init__(self, publisher: publisher.Publisher) -> None:
        chores = [
            Chore(name="rescue_lost", interval=0.5, step=self.rescue_lost, required_work="lost_runs"),
            Chore(name="end_overrun", interval=1, step=self.end_overrun, required_work="overrun_runs"),
            Chore(name="publish_retries", interval=0.5, step=self.publish_retries, required_work="retries"),
            Chore(name="watch_gates", interval=2, step=self.watch_gates, required_work="gates"),
        ]
        super().__init__("rescue", publisher, work.find_rescues, chores)
        self.contact = DatabaseContact()
        self.cut_lines = cut_lines.CutLines()

    def rescue_lost(self) -> TurnResult:
        """End attempts whose workers are gone. Runs of connected apps wait until their latest heartbeats were read."""
        contact = self.contact.check() - RECONNECT_TIME
        queues = settings.load().external_queues
        excluded_queues = () if not queues or self._has_read_reports(external.MAX_SILENCE / 2) else queues
        with db.transaction() as session:
            abandoned = self.cut_lines.find_abandoned(session)
            rescue = attempts.rescue_lost(session, contact, excluded_queues, self.contact.earlier, abandoned)
        retried, failed, by_worker = rescue
        if by_worker and self.publisher.is_connected():
            lost_attempts.notify(by_worker)
        if retried or failed:
            log.warning("runs lost their worker: %d will be retried, %d have failed", retried, failed)
            self.publish_retries()  # at once, because these runs are already seconds late
        return batch_result(retried + failed, attempts.BATCH)

    def end_overrun(self) -> TurnResult:
        """End attempts that have outlived their timeout, although their workers send heartbeats."""
        now = self.contact.time_for(backstop.GRACE)  # after an outage, workers still hold outcomes
        if now is None:
            return TurnResult()
        queues = settings.load().external_queues
        excluded_queues = () if not queues or self._has_read_reports(external.ANSWER_GRACE) else queues
        with db.transaction() as session:
            ended = backstop.end_overrun(session, excluded_queues, now)
        if ended:
            log.warning("%d attempts outlived their timeout, and were ended without their workers", ended)
        return batch_result(ended, attempts.BATCH)

    def watch_gates(self) -> TurnResult:
        """Runs in this thread, because a long delay would count as an outage, and hold the tasks of apps."""
        with db.transaction() as session:
            return TurnResult(gates.watch(session, db.now(session)))

    def publish_retries(self) -> TurnResult:
        return self._publish(outbox.reserve_retries)
