"""Keeps the table `obstacles` current. A task is checked when it changes, or when the offers of its queue change."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ARRAY, Uuid, any_, bindparam, select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import clock, db, models
from app.enums import ObstacleKind, TaskState
from app.models import Survey, Task, TaskObstacle
from app.monitoring import offers
from app.monitoring.obstacle import Obstacle
from app.monitoring.offers import Offer
from app.obstacles import files, rules
from app.queries.obstacles import MAX_EXAMPLES, Cause, Example

BATCH = 500

MAX_BATCH_SECONDS = 0.5
"""Time after which a batch leaves its other tasks to the next one, so that huge arguments cause no timeout."""

ABSENCE_GRACE = timedelta(seconds=10)
"""Time for which an offer still counts after its last worker has left, so that a quick restart changes nothing."""

LASTING = timedelta(minutes=5)
"""The age from which an obstacle is notified."""

EVERY_QUEUE = "*"


class Progress(NamedTuple):
    checked: int
    has_more: bool


def lock(session: Session) -> Survey | None:
    """Return the state of the survey, or None if another beat is using it. Each writer of obstacles needs it."""
    survey = session.scalar(select(Survey).with_for_update(skip_locked=True))
    if survey or session.scalar(select(Survey.id)):
        return survey
    first = insert(Survey).values(id=1, offers={}, stale_queues=[EVERY_QUEUE], checked_name="", notified={})
    return session.scalar(first.on_conflict_do_nothing().returning(Survey))  # another beat may be first


def advance(session: Session, now: datetime, survey: Survey) -> Progress:
    """Check a batch of changed tasks, and a batch of the tasks whose workers have changed."""
    # before the offers are read, so that a task for a new target is not compared with earlier workers
    changed = list(session.scalars(_TAKE_CHANGED, {"limit": BATCH}))
    _update_offers(survey, offers.digests_by_queue(session, now), now)
    if changed or survey.stale_queues:
        db.join_by_key(session)
    postponed = []
    if changed:
        survey.failing_digest = None
        postponed += _check(session, now, survey, changed, are_changed=True)
    stale = _next_stale(session, survey)
    if stale:
        postponed += _check(session, now, survey, stale, are_changed=False)
    if postponed:
        db.execute(session, _POSTPONE, {"ids": postponed})
    return Progress(len(changed) + len(stale), len(changed) == BATCH or bool(postponed or survey.stale_queues))


def settled_queues(survey: Survey) -> list[str]:
    """Return the queues whose tasks were checked against workers that are all still present."""
    settled = []
    for queue, absences in survey.offers.items():
        if not _is_stale(survey, queue) and not any(absences.values()):
            settled.append(queue)
    return settled


def delete_ended(session: Session, _now: datetime) -> int:
    """Delete the obstacles of tasks that have completed by firing, which is no change. Return their number."""
    if lock(session) is None:
        return 0
    return db.execute(session, _DELETE_ENDED, {"limit": 10 * BATCH}).rowcount


def recheck_files(session: Session) -> int:
    """Mark a batch of the tasks that lack a file as changed, because nothing announces a new file."""
    return db.execute(session, _RECHECK, {"kind": str(ObstacleKind.MISSING_FILE), "limit": BATCH}).rowcount


def judge_stored(session: Session, given: Sequence[Offer], channels: Collection[str] | None = None) -> list[Cause]:
    """Return the obstacles and risks that this shard's active tasks would have with these offers, and store nothing.

    A queue without an offer is assumed to have a fitting worker.
    """
    tasks: dict[Obstacle, list[Example]] = defaultdict(list)
    query = _CALLS.where(Task.state == TaskState.ACTIVE).order_by(Task.name).limit(BATCH)
    last_name = ""
    while calls := [rules.Call._make(row) for row in session.execute(query.where(Task.name > last_name))]:
        last_name = calls[-1].name
        for call in calls:
            serving = [offer for offer in given if offer.queues is None or call.queue in offer.queues]
            for obstacle in rules.judge(call, serving or [offers.FITTING], channels):
                tasks[obstacle].append(Example(call.id, call.name))
    causes = [Cause(obstacle=key, count=len(each), examples=each[:MAX_EXAMPLES]) for key, each in tasks.items()]
    return sorted(causes, key=lambda cause: (-cause.count, cause.obstacle.message))


def _update_offers(survey: Survey, present: Mapping[str, set[str]], now: datetime) -> None:
    """Accept new offers at once, and drop absent ones after ABSENCE_GRACE. Mark the affected queues as stale."""
    updated = {}
    changed_queues = set()
    for queue in present.keys() | survey.offers.keys():
        before = survey.offers.get(queue, {})
        after: dict[str, float | None] = dict.fromkeys(present.get(queue, ()))
        awaits_offer = queue in present and not after
        for digest in before.keys() - after.keys():
            absent_since = before[digest] or now.timestamp()
            # `abs`, because a time in the future was recorded while the clock was wrong
            if awaits_offer or abs(now.timestamp() - absent_since) < ABSENCE_GRACE.total_seconds():
                after[digest] = absent_since
        if after:
            updated[queue] = after
        if after.keys() != before.keys():
            changed_queues.add(queue)
    survey.offers = updated
    if changed_queues:
        survey.stale_queues = sorted(changed_queues.union(survey.stale_queues))
        survey.checked_name = ""


def _is_stale(survey: Survey, queue: str) -> bool:
    return queue in survey.stale_queues or EVERY_QUEUE in survey.stale_queues


def _next_stale(session: Session, survey: Survey) -> list[UUID]:
    """Move on by one batch of names. A task that is renamed meanwhile is checked as a changed one."""
    if not survey.stale_queues:
        return []
    query = select(Task.id, Task.name, Task.queue).where(models.is_in_use(Task), Task.name > survey.checked_name)
    rows = session.execute(query.order_by(Task.name).limit(BATCH)).all()
    stale = [row.id for row in rows if _is_stale(survey, row.queue)]
    if len(rows) == BATCH:
        survey.checked_name = rows[-1].name
    else:
        survey.stale_queues = []
    return stale


@files.caching()
def _check(session: Session, now: datetime, survey: Survey, ids: Sequence[UUID], *, are_changed: bool) -> list[UUID]:
    """Replace the obstacles of these tasks, keeping the age of those that stay. Return the postponed tasks."""
    loaded = offers.load(session, {digest for digests in survey.offers.values() for digest in digests})
    by_queue = {queue: [loaded[digest] for digest in sorted(digests)] for queue, digests in survey.offers.items()}
    found: set[tuple[UUID, Obstacle]] = set()
    rows = iter(db.execute(session, _CALLS.where(Task.id == _ANY_ID), {"ids": ids}).all())
    deadline = clock.monotonic() + MAX_BATCH_SECONDS
    for row in rows:
        call = rules.Call._make(row)
        found.update((call.id, obstacle) for obstacle in rules.find(call, by_queue.get(call.queue, ())))
        if clock.monotonic() >= deadline:
            break
    postponed = [row.id for row in rows]
    stored = _stored(session, list(set(ids).difference(postponed)))
    if not are_changed:
        # Nothing shows a repair while a queue has no worker. If the obstacle ended now, it would be notified twice.
        unserved = {task_id for task_id, obstacle in found if obstacle.kind == ObstacleKind.NO_WORKER}
        for (task_id, obstacle), since in stored.items():
            if task_id in unserved and obstacle.kind != ObstacleKind.NO_WORKER and now - since >= LASTING:
                found.add((task_id, obstacle))
    remove(session, [(task_id, obstacle.kind) for task_id, obstacle in stored.keys() - found])
    add(session, [{"task_id": task_id, "since": now, **vars(obstacle)} for task_id, obstacle in found - stored.keys()])
    return postponed


def add(session: Session, rows: Sequence[Mapping[str, Any]]) -> None:
    if rows:
        db.copy_rows(session, TaskObstacle.__table__, rows)


def remove(session: Session, keys: Collection[tuple[UUID, str]]) -> None:
    """Delete obstacles by their task and kind."""
    if keys:
        ids, kinds = zip(*keys, strict=True)
        db.execute(session, _REMOVE, {"ids": list(ids), "kinds": list(kinds)})


def _stored(session: Session, ids: Sequence[UUID]) -> dict[tuple[UUID, Obstacle], datetime]:
    """Return since when these tasks have each obstacle, except those of `app.obstacles.predecessors`."""
    stored = {}
    for row in db.execute(session, _STORED, {"ids": ids}):
        stored[row.task_id, Obstacle(kind=row.kind, message=row.message, remedy=row.remedy)] = row.since
    return stored


_ANY_ID = any_(bindparam("ids", type_=ARRAY(Uuid())))
_CALLS = select(*(getattr(Task, name) for name in rules.Call._fields)).where(
    models.is_in_use(Task), ~models.is_system(Task)
)
_STORED = select(TaskObstacle.__table__).where(
    TaskObstacle.task_id == _ANY_ID, TaskObstacle.predecessor_queue.is_(None)
)
_TAKE_CHANGED = text("""
    DELETE FROM unchecked_tasks WHERE ctid = ANY (ARRAY(SELECT ctid FROM unchecked_tasks LIMIT :limit))
    RETURNING task_id
""")
_POSTPONE = text("INSERT INTO unchecked_tasks SELECT unnest(CAST(:ids AS uuid[])), gen_random_uuid()")
_RECHECK = text("""
    INSERT INTO unchecked_tasks SELECT task_id, gen_random_uuid() AS change FROM obstacles
    WHERE kind = :kind ORDER BY change LIMIT :limit
""")
_REMOVE = text("""
    DELETE FROM obstacles USING unnest(CAST(:ids AS uuid[]), CAST(:kinds AS text[])) AS ended (task_id, kind)
    WHERE obstacles.task_id = ended.task_id AND obstacles.kind = ended.kind
""")
_DELETE_ENDED = text("""
    DELETE FROM obstacles WHERE task_id = ANY (ARRAY(
        SELECT task_id FROM obstacles
        WHERE NOT EXISTS (SELECT FROM tasks WHERE id = task_id AND state IN ('active', 'paused'))
        LIMIT :limit
    ))
""")
