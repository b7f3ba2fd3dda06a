"""The base of the two threads whose chores change runs: `beat.chores.rescue` and `beat.chores.repairs`."""

from collections.abc import Callable
from datetime import timedelta

from app import db, settings
from app.dispatch import outbox, publishing
from app.messages import CALLS_QUEUE, Message
from app.monitoring import canary_runs
from app.runs.attempts import external
from beat.chores.contact import DatabaseContact
from beat.chores.shard_chores import FirstCanary
from beat.chores.turns import ChoreThread, TurnResult, batch_result


class RunChores(ChoreThread):
    """Can send runs, and can tell whether a silence is the fault of a worker or an app."""

    contact: DatabaseContact

    def _has_read_reports(self, age: timedelta) -> bool:
        """Return whether workers have read all reports of other apps that are older than `age`.

        Reports wait in their queue while all worker processes are busy or no worker runs. Then a missing heartbeat or
        answer does not mean that a run is lost. Canaries wait in the same queue, so a recent one that has succeeded
        proves that the reports before it were read.
        """
        if not self.publisher.is_stable(external.ANSWER_GRACE):
            return False
        with db.transaction() as session:
            since = db.now(session) - age
            return FirstCanary.has_run(since) and canary_runs.has_run(session, CALLS_QUEUE, since)

    def _publish(
        self, reserve: Callable[..., list[Message]], without_broker: Callable[..., list[Message]] | None = None
    ) -> TurnResult:
        """Reserve and send runs. Without the broker, reserve only the runs that workers can pull from PostgreSQL."""
        if not self.publisher.is_connected():
            with db.transaction() as session:
                batch = (without_broker or reserve)(session, excluded_queues=settings.load().external_queues)
            return batch_result(len(batch), outbox.BATCH)
        with db.transaction() as session:
            batch = reserve(session)
        # counts only runs that the broker accepted: if it accepts none, the next batch must not follow at once
        return batch_result(publishing.send(self.publisher.publish, batch), outbox.BATCH)
