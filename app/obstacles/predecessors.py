"""The obstacles of followers whose predecessor is failing, paused or deleted."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import select, text
from sqlalchemy.orm import Session

from app import db, errors, shards
from app.access import actors
from app.enums import Health, ObstacleKind, TaskState
from app.models import Survey, Task, TaskObstacle
from app.monitoring.incidents import CALL_FAILED_LAST
from app.monitoring.obstacle import Obstacle
from app.obstacles import survey as surveys
from app.queries.health import STATUS
from app.shards import availability, layout

REMEDIES = {
    ObstacleKind.PREDECESSOR_FAILING: "Repair the predecessor. This task runs after its next success.",
    ObstacleKind.PREDECESSOR_PAUSED: "Resume the predecessor.",
    ObstacleKind.PREDECESSOR_DELETED: "Restore the predecessor, or give this task another schedule.",
}


class Trouble(NamedTuple):
    """A predecessor that does not work."""

    name: str
    status: str
    queue: str
    labels: Mapping[str, str]

    def blocks(self, *, needs_success: bool) -> bool:
        return needs_success or self.status != Health.FAILING

    @property
    def obstacle(self) -> Obstacle:
        kind = ObstacleKind(f"predecessor_{self.status}")
        return Obstacle(kind=kind, message=f"The predecessor {self.name} is {self.status}.", remedy=REMEDIES[kind])


def update_local(session: Session, now: datetime, survey: Survey) -> int:
    """Check the predecessors in this shard, if a task has changed, failed or recovered. Return the changes."""
    failing_digest = session.scalar(_FAILING_DIGEST)
    if failing_digest == survey.failing_digest:
        return 0
    survey.failing_digest = failing_digest
    followed = set(session.scalars(_FOLLOWED))
    remote = {task_id for task_id in followed if layout.of_task(task_id) in shards.others()}
    return _replace(session, now, _find_troubles(session, followed - remote), unchecked=remote)


def update_remote(shard: int) -> int:
    """Check the predecessors in another shard, whose changes this one does not notice. Return the changes."""
    with db.statement() as session:
        chosen = {task_id for task_id in session.scalars(_FOLLOWED) if layout.of_task(task_id) == shard}
    if not chosen:
        return 0
    try:
        troubles = _find_remote_troubles(shard, chosen)
    except errors.Unavailable:  # the last findings stay
        return 0
    with db.transaction() as session:
        if surveys.lock(session) is None:
            return 0
        # read again, because another beat may have checked a new follower meanwhile
        unchecked = set(session.scalars(_FOLLOWED)) - chosen
        return _replace(session, db.now(session), troubles, unchecked=unchecked)


def of_tasks(session: Session, tasks: Sequence[Task]) -> dict[UUID, Obstacle]:
    """Return the obstacles of active followers, as far as the session's actor may see them. Store nothing."""
    followers = [
        (task, task.predecessor_id) for task in tasks if task.predecessor_id and task.state == TaskState.ACTIVE
    ]
    followed = {predecessor_id for _, predecessor_id in followers}
    troubles = _find_troubles(session, {each for each in followed if layout.of_task(each) not in shards.others()})
    for shard in shards.others():
        if chosen := {task_id for task_id in followed if layout.of_task(task_id) == shard}:
            with suppress(errors.Unavailable):
                troubles |= _find_remote_troubles(shard, chosen)
    actor = actors.current(session)
    found = {}
    for task, predecessor_id in followers:
        trouble = troubles.get(predecessor_id)
        if trouble is None or (actor and not actor.can_see(trouble.queue, trouble.labels)):
            continue
        if trouble.blocks(needs_success=task.schedule.get("on", "succeeded") == "succeeded"):
            found[task.id] = trouble.obstacle
    return found


def _find_remote_troubles(shard: int, ids: Collection[UUID]) -> dict[UUID, Trouble | None]:
    return availability.attempt(shard, lambda: db.run_in_transaction(lambda its: _find_troubles(its, ids)))


def _find_troubles(session: Session, ids: Collection[UUID]) -> dict[UUID, Trouble | None]:
    """Return the predecessors that do not work. None stands for a missing row, as after the restore of one shard."""
    if not ids:
        return {}
    rows = db.execute(session, _TROUBLES, {"ids": list(ids)})
    return {row.id: Trouble(row.name, row.status, row.queue, row.labels) if row.status else None for row in rows}


def _replace(
    session: Session, now: datetime, troubles: Mapping[UUID, Trouble | None], unchecked: Collection[UUID]
) -> int:
    """Store the obstacles of all followers, except those of the `unchecked` predecessors."""
    stored = {row.task_id: row._asdict() for row in session.execute(_STORED)}
    wanted: dict[UUID, dict[str, Any]] = {}
    for follower in db.execute(session, _FOLLOWERS, {"ids": [*troubles, *unchecked]}):
        if follower.predecessor_id not in troubles:
            stored.pop(follower.id, None)
            continue
        trouble = troubles[follower.predecessor_id]
        if trouble is None:  # each key that sees the follower may know that
            trouble = Trouble(follower.predecessor, TaskState.DELETED, follower.queue, follower.labels)
        if trouble.blocks(needs_success=follower.needs_success):
            access = {"predecessor_queue": trouble.queue, "predecessor_labels": trouble.labels}
            wanted[follower.id] = {"task_id": follower.id, **vars(trouble.obstacle), **access}
    ended = [(task_id, row["kind"]) for task_id, row in stored.items() if row != wanted.get(task_id)]
    begun = [row | {"since": now} for task_id, row in wanted.items() if row != stored.get(task_id)]
    surveys.remove(session, ended)
    surveys.add(session, begun)
    return len(ended) + len(begun)


_STORED = select(*(column for column in TaskObstacle.__table__.columns if column.name != "since")).where(
    TaskObstacle.predecessor_queue.is_not(None)
)
# A failed call does not fail its run, so the followers still run.
_RUNS_FAIL = f"""(NOT {CALL_FAILED_LAST} OR (
    SELECT state FROM runs WHERE task_id = incidents.task_id AND scheduled_for = incidents.last_slot
) = 'failed')"""  # noqa: S608 - a constant
_FAILING_DIGEST = text(f"""
    SELECT concat(sum(uuid_hash_extended(task_id, 0))) FROM incidents
    WHERE closed_at IS NULL AND kind = 'failed' AND {_RUNS_FAIL}
""")  # noqa: S608 - a constant
_FOLLOWED = text("""
    SELECT DISTINCT predecessor_id FROM tasks WHERE predecessor_id IS NOT NULL AND state IN ('active', 'paused')
""")
_FOLLOWERS = text("""
    SELECT id, queue, labels, predecessor_id, schedule ->> 'task' AS predecessor,
        coalesce(schedule ->> 'on', 'succeeded') = 'succeeded' AS needs_success
    FROM tasks
    WHERE predecessor_id = ANY (CAST(:ids AS uuid[])) AND predecessor_id IS NOT NULL AND state IN ('active', 'paused')
""")
_TROUBLES = text(f"""
    SELECT * FROM unnest(CAST(:ids AS uuid[])) AS followed (id)
    LEFT JOIN LATERAL (
        SELECT name, queue, labels, CASE state WHEN 'deleted' THEN state ELSE {STATUS} END AS status
        FROM tasks WHERE tasks.id = followed.id OFFSET 0
    ) AS predecessors ON true
    WHERE status IS NULL OR status IN ('{Health.PAUSED}', '{TaskState.DELETED}') OR status = '{Health.FAILING}' AND (
        SELECT {_RUNS_FAIL} FROM incidents WHERE task_id = followed.id AND kind = 'failed' AND closed_at IS NULL
    )
""")  # noqa: S608 - constants
