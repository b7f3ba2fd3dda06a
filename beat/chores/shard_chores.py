"""The chores that involve another shard. Each other shard has a thread, so that one that hangs delays nothing else."""

from datetime import UTC, datetime, timedelta

from app import db, settings, shards
from app.across_shards import copies
from app.broker import publisher
from app.messages import CALLS_QUEUE
from app.monitoring import canary_runs
from app.shards import followers, sessions
from beat.chores.turns import Chore, ChoreThread, TurnResult, batch_result

LOOK_BACK = timedelta(minutes=5)


class FirstCanary:
    """The last canary of the queue `punctual`. Reports for all shards wait there for the workers of the first one."""

    slot = datetime.min.replace(tzinfo=UTC)

    @classmethod
    def has_run(cls, since: datetime) -> bool:
        """Return whether the first shard's workers have read the reports from before this time."""
        return shards.current() == shards.FIRST or cls.slot >= since


class ShardChores(ChoreThread):
    """Delivers outcomes to one other shard, and copies its changes."""

    def __init__(self, other: int) -> None:
        self.other = other
        chores = [
            Chore(name="deliver_outcomes", interval=0.25, step=self.deliver_outcomes),
            Chore(name="copy_predecessors", interval=2, step=self.copy_predecessors),
        ]
        if other == shards.FIRST:
            chores.append(Chore(name="copy_definitions", interval=2, step=copy_definitions))
        if other == shards.FIRST and settings.load().external_queues:
            chores.append(Chore(name="watch_reports", interval=1, step=watch_reports))
        super().__init__(f"shard-{other}", publisher.Publisher(), None, chores)

    def deliver_outcomes(self) -> TurnResult:
        return batch_result(followers.deliver(self.other), followers.BATCH)

    def copy_predecessors(self) -> TurnResult:
        return TurnResult(copies.update_predecessors(self.other))


def copy_definitions() -> TurnResult:
    return TurnResult(copies.update_limits() + copies.update_calendars())


def watch_reports() -> TurnResult:
    with sessions.transaction(shards.FIRST) as session:
        FirstCanary.slot = canary_runs.last_slot(session, CALLS_QUEUE, db.now(session) - LOOK_BACK) or FirstCanary.slot
    return TurnResult()
