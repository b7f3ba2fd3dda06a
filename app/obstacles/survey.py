"""Keeps the table `obstacles` current. A task is checked when it changes, or when the offers for its target do."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ARRAY, Uuid, any_, bindparam, false, func, select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import clock, db, models, settings
from app.enums import ObstacleKind
from app.messages import UPSTREAM_WAIT
from app.models import Survey, Task, TaskObstacle
from app.monitoring import broker_outages, offers
from app.monitoring.obstacle import Obstacle
from app.obstacles import changes, files, rules, task_groups
from app.obstacles.task_groups import FIRST_ID, Group

BATCH = 500

MAX_BATCH_SECONDS = 0.5
"""Time after which a batch leaves its other tasks to the next one, so that huge arguments cause no timeout."""

ABSENCE_GRACE = timedelta(seconds=10)
"""Time for which an offer still counts after its last worker has left, so that a quick restart changes nothing."""

LASTING = timedelta(minutes=5)
"""The age from which an obstacle is notified."""

MAX_GROUPS = 50
"""Maximum number of groups in a batch. Each needs a query."""

Absences = dict[str, float | None]
"""The digests of a queue's offers, each with None or the timestamp since which it is absent."""


class Progress(NamedTuple):
    checked: int
    has_more: bool


class _Pass(NamedTuple):
    """The ids of a group that remain to be checked. After the last id, it continues at the first, up to `until`.

    So frequent changes of the offers cannot keep the later tasks from being checked.
    """

    after: UUID
    until: UUID


def lock(session: Session) -> Survey | None:
    """Return the state of the survey, or None if another beat is using it. Each writer of obstacles needs it."""
    survey = session.scalar(_LOCK)
    if survey or session.scalar(select(Survey.id)):
        return survey
    first = insert(Survey).values(id=1, notified={})
    return session.scalar(first.on_conflict_do_nothing().returning(Survey))  # another beat may be first


def advance(session: Session, now: datetime, survey: Survey) -> Progress:
    """Check a batch of changed tasks, and a batch of the tasks whose workers have changed."""
    # before the offers are read, so that a task for a new target is not compared with earlier workers
    changed = list(session.scalars(_TAKE_CHANGED, {"limit": BATCH}))
    db.join_by_key(session, in_index_order=True)
    _update_offers(session, now, survey)
    if changed:
        survey.failing_digest = None
    ids = changed + _next_of_passes(session, survey)
    postponed = _check(session, now, survey, ids) if ids else []
    if postponed:
        db.execute(session, _POSTPONE, {"ids": postponed})
    return Progress(len(ids), len(changed) == BATCH or bool(postponed or survey.passes))


def settled_queues(survey: Survey) -> list[str]:
    """Return the queues whose workers are all still present."""
    return [queue for queue, absences in survey.known_offers.items() if not any(absences.values())]


def unfinished_groups(survey: Survey) -> set[Group]:
    """Return the groups whose obstacles may still describe earlier offers."""
    return set(_read_passes(survey))


def delete_ended(session: Session, _now: datetime) -> int:
    """Delete the obstacles of tasks that have completed by firing, which is no change. Return their number."""
    if lock(session) is None:
        return 0
    return db.execute(session, _DELETE_ENDED, {"limit": 10 * BATCH}).rowcount


def recheck_files(session: Session) -> int:
    """Mark a batch of the tasks that lack a file as changed, because nothing announces a new file."""
    return db.execute(session, _RECHECK, {"kind": str(ObstacleKind.MISSING_FILE), "limit": BATCH}).rowcount


def _update_offers(session: Session, now: datetime, survey: Survey) -> None:
    """Compare the present offers with the known ones, and begin a pass for each group that the difference concerns."""
    present = offers.digests_by_queue(session, now)
    used = set(task_groups.find_queues(session))
    known = {}
    unserved = set()
    for queue in used | present.keys():
        absences = _count_offers(survey.known_offers.get(queue, {}), present.get(queue, ()), now)
        if absences:
            known[queue] = absences
        if queue not in present and not any(_is_in_grace(since, now) for since in absences.values()):
            unserved.add(queue)
    newly_silent_apps = (unserved & settings.load().external_queues) - set(survey.unserved_queues)
    if newly_silent_apps and broker_outages.find(session, now).silences_apps:
        unserved -= newly_silent_apps
    changed = {
        queue for queue in used & known.keys() if known[queue].keys() != survey.known_offers.get(queue, {}).keys()
    }
    if changed:
        old = offers.load_by_queue(session, {queue: survey.known_offers.get(queue, ()) for queue in changed})
        new = offers.load_by_queue(session, {queue: known[queue] for queue in changed})
        passes = _read_passes(survey)
        for group in task_groups.find(session):
            queue = group.queue
            if queue in changed and (not old[queue] or changes.may_differ(group.target, old[queue], new[queue])):
                position = passes[group].after if group in passes else FIRST_ID
                passes[group] = _Pass(after=position, until=position)
        _write_passes(survey, passes)
    survey.known_offers = known
    survey.unserved_queues = sorted(unserved)


def _count_offers(before: Absences, present: Collection[str], now: datetime) -> Absences:
    """Return the offers of a queue that count: new ones at once, and absent ones for ABSENCE_GRACE.

    A queue without a present offer keeps all of its last ones, so that the return of equal workers causes no check.
    """
    after: Absences = dict.fromkeys(present)
    for digest in before.keys() - after.keys():
        absent_since = before[digest] or now.timestamp()
        if not present or _is_in_grace(absent_since, now):
            after[digest] = absent_since
    return after


def _is_in_grace(absent_since: float | None, now: datetime) -> bool:
    # `abs`, because a time in the future was recorded while the clock was wrong
    return absent_since is None or abs(now.timestamp() - absent_since) < ABSENCE_GRACE.total_seconds()


def _next_of_passes(session: Session, survey: Survey) -> list[UUID]:
    """Return the next batch of the passes. They take turns, so that a large group does not delay a small one."""
    passes = _read_passes(survey)
    found: list[UUID] = []
    for group in list(passes)[:MAX_GROUPS]:
        limit = BATCH - len(found)
        if not limit:
            break
        after, until = passes.pop(group)
        ids = session.scalars(group.restrict(select(Task.id), after).limit(limit)).all()
        found += ids
        is_last_part = after < until
        if len(ids) == limit and not (is_last_part and ids[-1] >= until):
            passes[group] = _Pass(ids[-1], until)
        elif not is_last_part and until != FIRST_ID:
            passes[group] = _Pass(FIRST_ID, until)
    _write_passes(survey, passes)
    return found


def _read_passes(survey: Survey) -> dict[Group, _Pass]:
    return {Group(*group): _Pass(UUID(after), UUID(until)) for *group, after, until in survey.passes}


def _write_passes(survey: Survey, passes: Mapping[Group, _Pass]) -> None:
    survey.passes = [[*group, str(after), str(until)] for group, (after, until) in passes.items()]


@files.caching()
def _check(session: Session, now: datetime, survey: Survey, ids: Sequence[UUID]) -> list[UUID]:
    """Replace the obstacles of these tasks, keeping the age of those that stay. Return the postponed tasks."""
    by_queue = offers.load_by_queue(session, survey.known_offers)
    found: set[tuple[UUID, Obstacle]] = set()
    calls = db.execute(session, _CALLS_BY_ID, {"ids": ids}).all()
    rows = iter(calls)
    deadline = clock.monotonic() + MAX_BATCH_SECONDS
    for row in rows:
        call = rules.Call._make(row)
        for obstacle in rules.find(call, by_queue.get(call.queue, [offers.FITTING])):
            found.add((call.id, obstacle))
        if clock.monotonic() >= deadline:
            break
    postponed = [row.id for row in rows]
    stored = _stored(session, list(set(ids).difference(postponed)))
    ended = {(task_id, obstacle.kind) for task_id, obstacle in stored.keys() - found}
    # `app.obstacles.waits` keeps these current, as long as the task has this target
    remove(session, ended - {(call.id, ObstacleKind.AWAITED_TASK) for call in calls if call.target == UPSTREAM_WAIT})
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


_LOCK = select(Survey).with_for_update(skip_locked=True)
_ANY_ID = any_(bindparam("ids", type_=ARRAY(Uuid())))
_ALL_CALLS = select(*(getattr(Task, name) for name in rules.Call._fields))
_IS_CHECKED = models.is_in_use(Task) & ~models.is_system(Task)
CALLS = _ALL_CALLS.where(_IS_CHECKED)
# COALESCE keeps PostgreSQL from reading all of `ix_tasks_groups` for each batch of an import
_CALLS_BY_ID = _ALL_CALLS.where(Task.id == _ANY_ID, func.coalesce(_IS_CHECKED, false()))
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
    DELETE FROM obstacles WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM obstacles
        WHERE NOT EXISTS (SELECT FROM tasks WHERE id = task_id AND state IN ('active', 'paused') OFFSET 0)
        LIMIT :limit
    ))
""")
