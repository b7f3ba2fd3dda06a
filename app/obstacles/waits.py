"""The obstacle of waits that name a renamed, deleted or ended task."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from sqlalchemy import text

from app import db, shards
from app.enums import ObstacleKind
from app.monitoring.obstacle import Obstacle
from app.obstacles import survey as surveys
from app.pipelines import awaited, graph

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
        waits = graph.find_waits(session)
    if not waits:
        return 0
    with db.transaction() as session:
        keys = {key for wait in waits for key in awaited.keys_of(wait.kwargs)}
        tasks = awaited.find(partial(shards.ask_each, session), keys)
        stored = db.execute(session, _MESSAGES, {"ids": [wait.id for wait in waits]})
        messages = {row.task_id: row.message for row in stored}
    changed = {}
    for wait in waits:
        found = next(of_call(wait.kwargs, tasks, awaited.Scope(**wait.wait_scope)), None)
        if (found and found.message) != messages.get(wait.id):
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


_MESSAGES = text(f"""
    SELECT task_id, message FROM obstacles WHERE task_id = ANY (CAST(:ids AS uuid[])) AND kind = '{KIND}'
""")  # noqa: S608 - a constant
