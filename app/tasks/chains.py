"""Chains of tasks: a follower has the schedule `after`, which names its predecessor.

The link is `predecessor_id`. The schedule holds the present name of that task, so that exports work in other systems.

Changes that add a link hold the lock CHAINS alone, and changes that could break one share it. Each takes the lock
after its own writes and then reads, so of two concurrent changes the second sees the first.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, Select, select, text
from sqlalchemy.orm import Session, aliased

from app import db, errors, models, queries, shards
from app.enums import TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Run, Task
from app.monitoring import nodes

MAX_NAMED = 5
"""Number of followers that an error names."""

MAX_LINKED = 20
"""Number of followers whose runs the page of a run links to."""


def is_follower(schedule: Mapping[str, Any]) -> bool:
    return schedule.get("type") == "after"


def link(session: Session, tasks: Sequence[Any], *, keeps_links: bool = False) -> dict[int, Any]:
    """Link the followers among these saved tasks with their predecessors. Return the errors by position.

    The predecessors may be among the tasks, in any order. After an error, the caller must roll back.
    With `keeps_links`, a follower stays with its predecessor, even if another task has taken that name.
    """
    positions = [index for index, task in enumerate(tasks) if is_follower(task.schedule)]
    if not positions:
        return {}
    if refusal := nodes.upgrade_refusal(session):
        return {index: {"schedule": {"type": [refusal]}} for index in positions}
    session.flush()
    db.lock(shards.coordinator(session), db.Lock.CHAINS)
    found = _find(session, {tasks[index].schedule["task"] for index in positions})
    linked_ids = [task.predecessor_id for task in tasks if task.predecessor_id]
    kept = _followable(session, linked_ids) if keeps_links else {}
    rows = {row.id: row for row in session.scalars(select(Task).where(Task.id.in_(tasks[i].id for i in positions)))}
    problems = {}
    for index in positions:
        task = tasks[index]
        predecessor = kept.get(task.predecessor_id) or found.get(task.schedule["task"])
        if predecessor is None:
            problems[index] = _problem(_unknown(task.schedule["task"]))
            continue
        for copy in (task, rows[task.id]):  # a task of a bulk request is no row of the ORM
            copy.predecessor_id, copy.schedule = predecessor.id, task.schedule | {"task": predecessor.name}
    if problems:
        return problems
    shards.note_followed({tasks[index].predecessor_id for index in positions})
    return _inherit_timezones(session, {index: tasks[index] for index in positions})


def link_one(session: Session, task: Task, *, keeps_link: bool = False) -> None:
    """Link a saved task with its predecessor, if it is a follower. May raise Invalid."""
    if problems := link(session, [task], keeps_links=keeps_link):
        raise errors.Invalid(errors=problems[0])


def find_predecessor(session: Session, key: str) -> Task:
    """Return the task with this name or id. May raise Invalid."""
    if predecessor := _find(session, {key}).get(key):
        return predecessor
    raise errors.Invalid(errors=_problem(_unknown(key)))


def pass_on(session: Session, task: Task) -> None:
    """Give the name of a changed task to its followers, and its time zone to the rest of its chain."""
    session.flush()
    db.lock(shards.coordinator(session), db.Lock.CHAINS, shared=True)
    inherit(session, task.id, task.name, models.timezone_of(task))


def inherit(session: Session, predecessor_id: UUID, name: str, zone: str) -> None:
    """Give the followers in this database the name and the time zone of their predecessor."""
    db.execute(session, _PASS_ON, {"id": predecessor_id, "name": name, "zone": zone})


@shards.reads_everywhere
def require_unfollowed(session: Session, task_ids: Collection[UUID] | Select[UUID], *, spared: Any = ()) -> None:
    """Raise Conflict if an active or paused task that is not among `spared` follows one of these tasks."""
    session.flush()
    db.lock(shards.coordinator(session), db.Lock.CHAINS, shared=True)
    follower = Task.__table__.alias("follower").c  # the plain table, because the ORM hides tasks from restricted keys
    query = select(follower.id).where(follower.predecessor_id.in_(task_ids), models.is_in_use(follower))
    blocking = session.scalars(query.where(follower.id.not_in(spared)).limit(MAX_NAMED)).all()
    if not blocking:
        return
    visible = session.scalars(select(Task).where(Task.id.in_(blocking)).order_by(Task.name)).all()
    facts = [f"{task.name} runs after {task.schedule['task']}" for task in visible]
    reason = ", ".join(facts) or "A task that this key cannot read runs after this one"
    raise errors.Conflict(f"Nothing was deleted. {reason}. Delete the follower too, or change its schedule first.")


def has_followers() -> ColumnElement[bool]:
    """Return the condition that an active or paused task follows a task."""
    follower = aliased(Task)
    return select(follower.id).where(follower.predecessor_id == Task.id, models.is_in_use(follower)).exists()


@shards.reads_everywhere
def followers(session: Session, task_id: UUID, limit: int) -> Sequence[Task]:
    """Return the active and paused followers of a task, by name."""
    query = select(Task).where(Task.predecessor_id == task_id, models.is_in_use(Task))
    return session.scalars(query.order_by(Task.name).limit(limit)).all()


@shards.reads_everywhere
def predecessors(session: Session, task: Task) -> list[Task]:
    """Return the tasks before a task in its chain, nearest first. The list ends before a task that is not visible."""
    found: dict[UUID, Task] = {}
    while task.predecessor_id and task.predecessor_id not in found:
        earlier = session.scalar(select(Task).where(Task.id == task.predecessor_id))
        if earlier is None:
            break
        found[earlier.id] = task = earlier
    return list(found.values())


def find_stranded(session: Session, tasks: Sequence[Task]) -> set[UUID]:
    """Return the followers among these tasks that come after a completed or deleted task in their chain."""
    ids = [task.id for task in tasks if task.predecessor_id]
    return set(db.execute(session, _STRANDED, {"ids": ids}).scalars()) if ids else set()


@shards.reads_everywhere
def neighbours(session: Session, run: Run) -> tuple[Run | None, Sequence[Run]]:
    """Return the run that caused a run, and the runs that it caused for its present followers."""
    of_slot = select(Run).where(Run.scheduled_for == run.scheduled_for)
    cause = session.scalar(of_slot.where(Run.id == run.caused_by)) if run.caused_by else None
    task_ids = [task.id for task in followers(session, run.task_id, MAX_LINKED)]
    caused = of_slot.where(Run.task_id.in_(task_ids), Run.caused_by == run.id).order_by(Run.task_name)
    return cause, session.scalars(caused).all() if task_ids else []


def followers_first(session: Session, task_ids: Sequence[UUID]) -> list[UUID]:
    """Return tasks in an order in which they can be deleted one by one."""
    tasks = session.scalars(select(Task).where(Task.id.in_(task_ids), Task.predecessor_id.is_not(None))).all()
    depths = {task.id: len(predecessors(session, task)) for task in tasks}
    return sorted(task_ids, key=lambda task_id: -depths.get(task_id, 0))


@shards.reads_everywhere
def _find(session: Session, keys: Collection[str]) -> dict[str, Task]:
    """Return the tasks that the actor may follow, by the name or id that was given."""
    ids = queries.ids_by_name(session, keys)
    for key in keys - ids.keys():
        with suppress(ValueError):
            ids[key] = UUID(key)
    tasks = _followable(session, ids.values())
    return {key: tasks[task_id] for key, task_id in ids.items() if task_id in tasks}


@shards.reads_everywhere
def _followable(session: Session, task_ids: Collection[UUID]) -> dict[UUID, Task]:
    query = select(Task).where(Task.id.in_(task_ids), Task.state != TaskState.DELETED)
    return {task.id: task for task in session.scalars(query) if not task.target.startswith(SYSTEM_PREFIX)}


def _inherit_timezones(session: Session, linked: Mapping[int, Any]) -> dict[int, Any]:
    """Give followers the time zone of the first task of their chain. Return the errors of chains without one."""
    with shards.everywhere(session):
        rows = db.execute(session, _EARLIER, {"ids": [task.id for task in linked.values()]})
        earlier = {row.id: row for row in rows}
    problems = {}
    changed_zones = {}
    for index, task in linked.items():
        seen, first = set(), earlier[task.id]
        while first.predecessor_id in earlier and first.id not in seen:
            seen.add(first.id)
            first = earlier[first.predecessor_id]
        if first.id in seen:
            problems[index] = _problem(_cycle(task))
        elif task.inherited_timezone != first.timezone:
            changed_zones[task.id] = task.inherited_timezone = first.timezone
    if changed_zones and not problems:
        db.execute(session, _INHERIT, db.table_values("changed", id=changed_zones, zone=changed_zones.values()))
    return problems


def _unknown(key: str) -> str:
    return f"There is no task {key!r}. Give the name or ID of a task that exists, and that your key can read."


def _cycle(task: Task) -> str:
    if task.predecessor_id == task.id:
        return "A task cannot run after itself. Choose another task."
    return f"With {task.schedule['task']}, the chain would be a circle that never starts. Choose another task."


def _problem(message: str) -> dict[str, Any]:
    return {"schedule": {"task": [message]}}


# SQL statements, built once at import. UNION ends the recursion in a cycle.
_EARLIER = text("""
    WITH RECURSIVE earlier AS (
        SELECT id, predecessor_id, schedule FROM tasks WHERE id = ANY (CAST(:ids AS uuid[]))
        UNION
        SELECT tasks.id, tasks.predecessor_id, tasks.schedule
        FROM earlier JOIN tasks ON tasks.id = earlier.predecessor_id
    )
    SELECT id, predecessor_id, coalesce(schedule ->> 'timezone', 'UTC') AS timezone FROM earlier
""")

_STRANDED = text("""
    WITH RECURSIVE earlier (follower_id, id) AS (
        SELECT id, predecessor_id FROM tasks WHERE id = ANY (CAST(:ids AS uuid[]))
        UNION
        SELECT follower_id, predecessor_id FROM earlier JOIN tasks USING (id) WHERE predecessor_id IS NOT NULL
    )
    SELECT follower_id FROM earlier
    WHERE (SELECT state IN ('active', 'paused') FROM tasks WHERE id = earlier.id) IS NOT TRUE
""")

_INHERIT = text("""
    WITH RECURSIVE later (id, zone) AS (
        SELECT * FROM unnest(CAST(:changed_id AS uuid[]), CAST(:changed_zone AS text[]))
        UNION
        SELECT tasks.id, zone FROM later JOIN tasks ON predecessor_id = later.id AND state IN ('active', 'paused')
    )
    UPDATE tasks SET inherited_timezone = zone
    FROM later WHERE tasks.id = later.id AND inherited_timezone IS DISTINCT FROM zone
""")

# The version stays, because no client has changed the followers.
_PASS_ON = text("""
    WITH RECURSIVE later (id, is_next) AS (
        SELECT id, true FROM tasks WHERE predecessor_id = :id AND state IN ('active', 'paused')
        UNION
        SELECT tasks.id, false FROM later JOIN tasks ON predecessor_id = later.id AND state IN ('active', 'paused')
    )
    UPDATE tasks
    SET inherited_timezone = :zone,
        schedule = CASE WHEN is_next THEN schedule || jsonb_build_object('task', CAST(:name AS text)) ELSE schedule END
    FROM later WHERE tasks.id = later.id
""")
