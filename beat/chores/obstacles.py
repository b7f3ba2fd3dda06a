"""The chores for obstacles and timed-out waits. They have a thread, because they may read all tasks or other shards."""

from uuid import UUID

from app import clock, db
from app.broker import publisher
from app.dispatch import publishing
from app.monitoring import bursts
from app.notifications import contact_incidents, delivery_runs, obstacle_notices
from app.obstacles import files, predecessors, survey, waits
from app.pipelines import resuming
from app.problems import incidents
from beat.chores.turns import Chore, ChoreThread, TurnResult, batch_result

START_DELAY = 15.0
"""Seconds before the first check, in which the workers that start together with this beat announce themselves."""

MAX_SLOW_TURNS = 24
"""Turns that check only one batch because of a burst. Under a lasting load, the unchecked tasks would pile up."""


class ObstacleChores(ChoreThread):
    def __init__(self, publisher: publisher.Publisher) -> None:
        start = clock.monotonic() + START_DELAY
        chores = [
            Chore(name="recheck_files", interval=30, step=recheck_files, next_at=start),
            Chore(name="find_obstacles", interval=5, step=self.find_obstacles, max_share=0.5, next_at=start),
            Chore(name="check_predecessors", interval=10, step=check_predecessors, next_at=start),
            Chore(name="resume_waits", interval=5, step=self.resume_waits, max_share=0.1),
            Chore(name="notify_obstacles", interval=30, step=self.notify_obstacles, next_at=start),
            Chore(name="watch_contacts", interval=15, step=watch_contacts, max_share=0.1),
        ]
        super().__init__("obstacles", publisher, None, chores)
        self.slow_turns = 0
        self.checked_wait: UUID | None = None

    def resume_waits(self) -> TurnResult:
        count, self.checked_wait = resuming.resume_repaired(self.checked_wait)
        return TurnResult(count, more=self.checked_wait is not None)

    def find_obstacles(self) -> TurnResult:
        """Check a batch. During a burst the next one waits, because this thread slows the one that fires."""
        done = find_obstacles()
        if not done.more:
            self.slow_turns = 0
        elif self.slow_turns < MAX_SLOW_TURNS and _is_in_burst():
            self.slow_turns += 1
            return TurnResult(done.work)
        return done

    def notify_obstacles(self) -> TurnResult:
        notices = obstacle_notices.create()
        publishing.send(self.publisher.publish, notices)
        return batch_result(len(notices), delivery_runs.BATCH)


def find_obstacles() -> TurnResult:
    """Check the tasks that have changed, or whose workers or predecessors have."""
    with db.transaction() as session:
        state = survey.lock(session)
        if state is None:
            return TurnResult()
        now = db.now(session)
        checked, has_more = survey.advance(session, now, state)
        if not has_more:
            checked += predecessors.update_local(session, now, state)
        db.skip_flush(session)
    return TurnResult(checked, more=has_more)


def recheck_files() -> TurnResult:
    """Let `find_obstacles` look again for missing programs and directories."""
    if not files.are_shared():
        return TurnResult()
    with db.transaction() as session:
        return TurnResult(survey.recheck_files(session))


def check_predecessors() -> TurnResult:
    """Check the followers of tasks in other shards, and the tasks that waits name."""
    return TurnResult(predecessors.update_remote() + waits.update())


def watch_contacts() -> TurnResult:
    """Open and close the incidents about contacts whose notifications do not arrive."""
    return batch_result(contact_incidents.update_incidents(), incidents.BATCH)


def _is_in_burst() -> bool:
    with db.transaction() as session:
        return bursts.is_under_way(session, db.now(session))
