"""Chains of tasks: a follower has the schedule `after`, which names its predecessor.

The link is `predecessor_id`. The schedule holds the present name of that task, so that exports work in other systems.
A name is looked up only when `schedule.task` changes, because another team may have taken it since.

Changes that add a link hold the lock CHAINS alone, and changes that could break one share it. Each takes the lock
after its own writes and then reads, so of two concurrent changes the second sees the first.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile
from typing import Any
from uuid import UUID

from sqlalchemy import ARRAY, ColumnElement, Select, Uuid, any_, delete, literal, select, text, update
from sqlalchemy.orm import Session, aliased

from app import db, errors, json_values, models, queries, shards
from app.access import actors
from app.db import run_conditions
from app.enums import IN_USE, RunState, TaskState
from app.messages import SYSTEM_PREFIX, UPSTREAM_WAIT
from app.models import DueFollower, Run, Task
from app.pipelines import awaited
from app.tasks.checks import waits as wait_checks
from app.tasks.timing import one_time
from punctual import chain_order, schedule_types

MAX_LENGTH = 5_000
"""Maximum number of tasks from the first of a chain to a new follower. The page of a follower reads all of them."""

MAX_NAMED = 5
"""Number of followers that an error names."""

MAX_LINKED = 20
"""Number of followers whose runs the page of a run links to."""


def is_follower(schedule: Mapping[str, Any]) -> bool:
    return schedule_types.of(schedule).has_upstream


def link(session: Session, tasks: Sequence[Any]) -> dict[int, Any]:
    """Link the followers among these saved tasks with their predecessors. Return the errors by position.

    The predecessors may be among the tasks, in any order. After an error, the caller must roll back.
    A follower that has a link keeps it. The actor must be able to read each predecessor, and each task of a wait.
    """
    if problems := wait_checks.approve(session, tasks) or _link_followers(session, tasks):
        return problems
    wait_checks.fit_timeouts(session, tasks)
    return _find_waiting_cycles(session, tasks)


def _find_waiting_cycles(session: Session, tasks: Sequence[Any]) -> dict[int, Any]:
    """Check the waits among linked tasks, and the followers that come after a wait."""
    after_wait: set[UUID] = set()
    followers_ = [task.id for task in tasks if task.predecessor_id]
    for row in find_earlier(session, followers_).values() if followers_ else ():
        if row.target == UPSTREAM_WAIT or row.predecessor_id in after_wait:
            after_wait.add(row.id)
    chosen = {i: task for i, task in enumerate(tasks) if task.target == UPSTREAM_WAIT or task.id in after_wait}
    return wait_checks.find_cycles(session, chosen)


def _link_followers(session: Session, tasks: Sequence[Any]) -> dict[int, Any]:
    positions = [index for index, task in enumerate(tasks) if is_follower(task.schedule)]
    if not positions:
        return {}
    session.flush()
    db.lock(shards.coordinator(session), db.Lock.CHAINS)
    found = _find(session, {tasks[index].schedule["task"] for index in positions if not tasks[index].predecessor_id})
    linked_ids = [task.predecessor_id for task in tasks if task.predecessor_id]
    kept = _followable(session, linked_ids) if linked_ids else {}
    new_positions = {index for index in positions if not tasks[index].predecessor_id}
    rows = {row.id: row for row in session.scalars(select(Task).where(Task.id.in_(tasks[i].id for i in positions)))}
    problems = {}
    for index in positions:
        task = tasks[index]
        predecessor = kept.get(task.predecessor_id) if task.predecessor_id else found.get(task.schedule["task"])
        if predecessor is None:
            problems[index] = _problem(_lost(task) if task.predecessor_id else _unknown(task.schedule["task"]))
            continue
        for copy in (task, rows[task.id]):  # a task of a bulk request is no row of the ORM
            copy.predecessor_id, copy.schedule = predecessor.id, task.schedule | {"task": predecessor.name}
    if problems:
        return problems
    shards.note_followed({tasks[index].predecessor_id for index in positions})
    return _inherit_timezones(session, {index: tasks[index] for index in positions}, new_positions)


def link_one(session: Session, task: Task) -> None:
    """Link a saved task with its predecessor, if it is a follower. May raise Invalid."""
    if problems := link(session, [task]):
        raise errors.Invalid(errors=problems[0])


def keeps_link(task: Task, schedule: Mapping[str, Any]) -> bool:
    """Return whether a new schedule of a follower names its present predecessor."""
    return is_follower(schedule) and schedule["task"] in {task.schedule["task"], str(task.predecessor_id)}


def unlink(session: Session, locked: Task) -> None:
    """Remove the predecessor's data from the runs that may still execute. Raise Invalid if the actor cannot read it.

    These runs would pass the data to any later call of the task, whose author may not be allowed to read it.
    """
    assert locked.predecessor_id is not None
    actor = actors.current(session)
    if actor and actor.is_restricted:
        with shards.beside(session, shards.of_task(locked.predecessor_id)) as its_shard:
            if its_shard.scalar(select(Task.id).where(Task.id == locked.predecessor_id)) is None:
                raise errors.Invalid(errors=_problem(_lost(locked)))
    may_execute = (Run.task_id == locked.id) & (Run.state != RunState.SUCCEEDED) & Run.handover.is_not(None)
    db.execute(session, update(Run).where(may_execute).values(handover=None), {})
    db.execute(session, delete(DueFollower).where(DueFollower.task_id == locked.id), {})


def find_predecessor(session: Session, key: str) -> Task:
    """Return the task with this name or id. May raise Invalid."""
    if predecessor := _find(session, {key}).get(key):
        return predecessor
    raise errors.Invalid(errors=_problem(_unknown(key)))


def describe_links(session: Session, tasks: Sequence[Any], new_ids: Collection[UUID]) -> dict[str, dict[str, Any]]:
    """Return the predecessors of linked followers, by the follower's name. A new one may get another id later."""
    found = _followable(session, {task.predecessor_id for task in tasks}) if tasks else {}
    links = {}
    for task in tasks:
        predecessor = found[task.predecessor_id]
        known_id = None if predecessor.id in new_ids else predecessor.id
        links[task.name] = {"task": predecessor.name, "id": known_id, "labels": predecessor.labels}
    return links


def lock_with_followers(session: Session, task_id: UUID) -> None:
    """Lock the tasks that `pass_on` changes, in the order of `db.lock_rows`. Call it before you lock the task."""
    db.execute(session, _LOCK_WITH_FOLLOWERS, {"id": task_id})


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
    remedy = "Delete the downstream task too, or change its schedule first."
    raise errors.Conflict(f"Nothing was deleted. {reason}. {remedy}")


def has_followers() -> ColumnElement[bool]:
    """Return the condition that an active or paused task follows a task."""
    follower = aliased(Task)
    return select(follower.id).where(follower.predecessor_id == Task.id, models.is_in_use(follower)).exists()


@shards.reads_everywhere
def followers(session: Session, task_id: UUID, limit: int) -> Sequence[Task]:
    """Return the active and paused followers of a task, by name."""
    query = select(Task).where(Task.predecessor_id == task_id, models.is_in_use(Task))
    return session.scalars(query.order_by(Task.name).limit(limit)).all()


def awaited_tasks(session: Session, kwargs: Mapping[str, Any]) -> dict[str, Task | None]:
    """Return the tasks that a wait names. None stands for a task that is missing or not visible."""
    keys = awaited.keys_of(kwargs)
    found = _find(session, set(keys))
    return {key: found.get(key) for key in keys}


def predecessors(session: Session, task: Task) -> list[Any]:
    """Return rows of the tasks before a task in its chain, nearest first. The list ends before a hidden task."""
    scope = awaited.Scope.of_actor(actors.current(session))
    earlier = find_earlier(session, [task.predecessor_id]) if task.predecessor_id else {}
    return list(takewhile(scope.includes, reversed(earlier.values())))


@shards.reads_everywhere
def with_predecessors(session: Session, tasks: Sequence[Task]) -> list[Task]:
    """Return these tasks and the visible tasks before them in their chains, predecessors first."""
    by_id = {task.id: task for task in tasks}
    if missing := find_earlier(session, [task.id for task in tasks if task.predecessor_id]).keys() - by_id.keys():
        is_missing = Task.id == any_(literal(list(missing), ARRAY(Uuid)))  # more than a statement has parameters
        by_id |= {task.id: task for task in session.scalars(select(Task).where(is_missing))}
    ordered = chain_order.predecessors_first({task.id: task.predecessor_id for task in by_id.values()})
    return [by_id[task_id] for task_id in ordered]


def find_one_time(session: Session, tasks: Sequence[Task]) -> set[UUID]:
    """Return those of these followers whose chains begin with a task that has only one slot."""
    # Beats call this at the end of a pause. A follower that has run before is not worth a wait for another shard.
    earlier = find_earlier(session, [task.id for task in tasks if task.last_run_at], crosses_shards=False)
    earlier = find_earlier(session, [task.id for task in tasks if not task.last_run_at]) | earlier
    found = set()
    for row in earlier.values():
        if row.predecessor_id is None:
            runs_once = one_time.is_one_time(row.schedule) or (row.state == TaskState.COMPLETED and row.run_count == 1)
        else:
            runs_once = row.predecessor_id in found
        if runs_once:
            found.add(row.id)
    return found & {task.id for task in tasks}


def find_stranded(session: Session, tasks: Sequence[Task]) -> set[UUID]:
    """Return the followers that come after a completed or deleted task in the chains of these tasks."""
    earlier = find_earlier(session, [task.id for task in tasks if task.predecessor_id])
    stranded = set()
    for task_id, row in earlier.items():
        if row.predecessor_id is None:
            continue
        predecessor = earlier.get(row.predecessor_id)
        if predecessor is None or predecessor.state not in IN_USE or predecessor.id in stranded:
            stranded.add(task_id)
    return stranded


@shards.reads_everywhere
def neighbours(session: Session, run: Run) -> tuple[Run | None, Sequence[Run]]:
    """Return the run that caused a run, and the runs that it caused for its present followers."""
    of_slot = select(Run).where(Run.scheduled_for == run.scheduled_for)
    cause = session.scalar(select(Run).where(run_conditions.is_cause_of(run))) if run.caused_by else None
    task_ids = [task.id for task in followers(session, run.task_id, MAX_LINKED)]
    caused = of_slot.where(Run.task_id.in_(task_ids), Run.caused_by == run.id).order_by(Run.task_name)
    return cause, session.scalars(caused).all() if task_ids else []


def followers_first(session: Session, task_ids: Sequence[UUID]) -> list[UUID]:
    """Return tasks in an order in which they can be deleted one by one."""
    lengths = _lengths(find_earlier(session, task_ids))
    return sorted(task_ids, key=lambda task_id: -lengths.get(task_id, 0))


@shards.reads_everywhere
def _find(session: Session, keys: Collection[str]) -> dict[str, Task]:
    """Return the tasks that the actor may follow, by the name or id that was given."""
    ids = json_values.parse_ids(keys) | queries.ids_by_name(session, keys)
    tasks = _followable(session, ids.values())
    return {key: tasks[task_id] for key, task_id in ids.items() if task_id in tasks}


@shards.reads_everywhere
def _followable(session: Session, task_ids: Collection[UUID]) -> dict[UUID, Task]:
    query = select(Task).where(Task.id.in_(task_ids), Task.state != TaskState.DELETED)
    return {task.id: task for task in session.scalars(query) if not task.target.startswith(SYSTEM_PREFIX)}


def find_earlier(session: Session, task_ids: Collection[UUID], *, crosses_shards: bool = True) -> dict[UUID, Any]:
    """Return rows of these tasks and of all tasks before them, predecessors first. A circle is left out.

    They include tasks that the actor cannot see.
    Each shard follows its own links, because a recursion over the views of all shards would read them at each step.
    """
    session.flush()
    rows: dict[UUID, Any] = {}
    asked: set[UUID] = set()
    missing = set(task_ids)
    while missing:
        asked |= missing
        by_shard = defaultdict(list)
        for task_id in missing:
            by_shard[shards.of_task(task_id)].append(task_id)
        found: list[Any] = []
        for shard, ids in by_shard.items():
            if crosses_shards or shard == shards.current():
                with shards.beside(session, shard) as its_shard:
                    found += db.execute(its_shard, _EARLIER, {"ids": ids}).all()
        rows |= {row.id: row for row in found}
        missing = set()
        for row in found:
            if row.predecessor_id and row.predecessor_id not in rows and row.predecessor_id not in asked:
                missing.add(row.predecessor_id)
    ordered = chain_order.predecessors_first({row.id: row.predecessor_id for row in rows.values()})
    return {task_id: rows[task_id] for task_id in ordered}


def _lengths(earlier: Mapping[UUID, Any]) -> dict[UUID, int]:
    """Return the position of each task in its chain, from 1."""
    lengths: dict[UUID, int] = {}
    for row in earlier.values():
        lengths[row.id] = lengths.get(row.predecessor_id, 0) + 1
    return lengths


def _inherit_timezones(session: Session, linked: Mapping[int, Any], new_positions: Collection[int]) -> dict[int, Any]:
    """Give followers the time zone of the first task of their chain. Return the errors of circles and long chains."""
    earlier = find_earlier(session, [task.id for task in linked.values()])
    lengths = _lengths(earlier)
    zones: dict[UUID, str] = {}
    for row in earlier.values():
        zones[row.id] = zones.get(row.predecessor_id, row.schedule.get("timezone") or "UTC")
    problems = {}
    changed_zones = {}
    for index, task in linked.items():
        if task.id not in zones:
            problems[index] = _problem(_cycle(task))
        elif index in new_positions and lengths[task.id] > MAX_LENGTH:
            problems[index] = _problem(f"A chain can have at most {MAX_LENGTH:,} tasks in a row. Start a new one.")
        elif task.inherited_timezone != zones[task.id]:
            changed_zones[task.id] = task.inherited_timezone = zones[task.id]
    if changed_zones and not problems:
        db.execute(session, _INHERIT, db.table_values("changed", id=changed_zones, zone=changed_zones.values()))
    return problems


def _unknown(key: str) -> str:
    return f"There is no task {key!r}. Give the name or ID of a task that exists, and that your key can read."


def _lost(task: Task) -> str:
    return (
        f"There is no task {task.schedule['task']!r} with the ID {task.predecessor_id}."
        " If it was deleted, restore it first, or give the ID of another task. Otherwise use a key that can read it."
    )


def _cycle(task: Task) -> str:
    if task.predecessor_id == task.id:
        return "A task cannot run after itself. Choose another task."
    return f"With {task.schedule['task']}, the chain would be a circle that never starts. Choose another task."


def _problem(message: str) -> dict[str, Any]:
    return {"schedule": {"task": [message]}}


# SQL statements, built once at import. UNION ends the recursion in a cycle.
_COLUMNS = """
    id, predecessor_id, state, schedule, run_count, target, queue, labels, resumes_at, starts_at, ends_at, skips,
    slot_history
"""
_EARLIER = text(f"""
    WITH RECURSIVE earlier AS (
        SELECT {_COLUMNS} FROM public.tasks WHERE id = ANY (CAST(:ids AS uuid[]))
        UNION
        SELECT task.* FROM earlier, LATERAL (
            -- OFFSET keeps the lookup by key. A plan for a small table would read all tasks at each step.
            SELECT {_COLUMNS} FROM public.tasks WHERE id = earlier.predecessor_id OFFSET 0
        ) AS task
    )
    SELECT * FROM earlier
""")  # noqa: S608 - constants

_INHERIT = text("""
    WITH RECURSIVE later (id, zone) AS (
        SELECT * FROM unnest(CAST(:changed_id AS uuid[]), CAST(:changed_zone AS text[]))
        UNION
        SELECT tasks.id, zone FROM later JOIN tasks ON predecessor_id = later.id AND state IN ('active', 'paused')
    )
    UPDATE tasks SET inherited_timezone = zone
    FROM later WHERE tasks.id = later.id AND inherited_timezone IS DISTINCT FROM zone
""")

_LOCK_WITH_FOLLOWERS = text("""
    WITH RECURSIVE later (id) AS (
        SELECT CAST(:id AS uuid)
        UNION
        SELECT follower.id FROM later, LATERAL (
            SELECT id FROM public.tasks WHERE predecessor_id = later.id AND state IN ('active', 'paused') OFFSET 0
        ) AS follower
    )
    SELECT FROM public.tasks WHERE id = ANY (array(SELECT id FROM later)) ORDER BY id FOR NO KEY UPDATE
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
