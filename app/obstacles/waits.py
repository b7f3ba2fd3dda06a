"""The obstacle of waits that name a renamed, deleted or ended task."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from sqlalchemy import text

from app import db, shards
from app.enums import ObstacleKind
from app.messages import UPSTREAM_WAIT
from app.models.base import SYSTEM_TARGET
from app.monitoring.obstacle import Obstacle
from app.obstacles import survey as surveys
from app.upstream import awaited

KIND = ObstacleKind.AWAITED_TASK

REMEDY = "Correct the task names in kwargs, or create or restore that task."


def of_call(kwargs: Mapping[str, Any], tasks: awaited.Tasks, scope: awaited.Scope) -> Iterator[Obstacle]:
    """Yield an obstacle for each named task that cannot succeed. A task outside the scope seems not to exist."""
    for key in awaited.keys_of(kwargs):
        task = tasks.get(key, scope)
        if task is None:
            yield Obstacle(kind=KIND, message=awaited.unknown(key), remedy=REMEDY)
        elif tasks.has_ended(task):
            message = f"The awaited task {key} has ended."
            yield Obstacle(kind=KIND, message=message, remedy="Extend its schedule, or remove it from kwargs.")


def update() -> int:
    """Store the first obstacle of each wait. Return the changes. May raise Unavailable, and then changes nothing.

    It reads all waits, because no trigger notes the end of a task, or a change in another shard.
    """
    with db.statement() as session:
        waits = session.execute(_WAITS).all()
    if not waits:
        return 0
    with db.transaction() as session:
        keys = {key for wait in waits for key in awaited.keys_of(wait.kwargs)}
        tasks = awaited.find(partial(shards.ask_each, session), keys)
    changed = {}
    for wait in waits:
        found = next(of_call(wait.kwargs, tasks, awaited.Scope.of_task(wait)), None)
        if (found and found.message) != wait.message:
            changed[wait.id] = found
    if not changed:
        return 0
    with db.transaction() as session:
        if surveys.lock(session) is None:
            return 0
        now = db.now(session)
        surveys.remove(session, [(task_id, KIND) for task_id in changed])
        surveys.add(session, [{"task_id": key, "since": now, **vars(each)} for key, each in changed.items() if each])
    return len(changed)


# It finds each group in `ix_tasks_groups`. With only `state IN`, PostgreSQL would read all entries of a queue.
_WAITS = text(f"""
    SELECT wait.*, (SELECT message FROM obstacles WHERE task_id = wait.id AND kind = '{KIND}')
    FROM survey, jsonb_object_keys(known_offers) AS known (name), unnest(ARRAY['active', 'paused']) AS in_use,
    LATERAL (
        SELECT id, kwargs, wait_scope FROM tasks
        WHERE queue = known.name AND state = in_use AND target = '{UPSTREAM_WAIT}'
            AND state IN ('active', 'paused') AND NOT {SYSTEM_TARGET} AND wait_scope IS NOT NULL
        OFFSET 0
    ) AS wait
""")  # noqa: S608 - constants
