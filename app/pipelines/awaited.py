"""Finds the tasks that a wait names, in any shard. Callers must apply a `Scope`, because no key restricts this."""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property, partial
from typing import Any, NamedTuple, Self
from uuid import UUID

import marshmallow as ma
from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, json_values
from app.access.actors import Actor
from app.enums import TaskState
from app.messages import MAX_TIMEOUT, SYSTEM_PREFIX, UPSTREAM_WAIT
from app.pipelines.rows import (
    Labelled,
    Scoped,
    TaskRow,
)
from app.schemas.fields import Seconds
from punctual import chain_order, schedule_types

MAX_TASKS = 100

INVALID = f'{UPSTREAM_WAIT} needs a list of 1 to {MAX_TASKS} task names or IDs, such as {{"tasks": ["import"]}}.'

INVALID_AHEAD = "The time to look ahead must be a duration from 0 to a day, such as 9h."

_AHEAD = Seconds(0, MAX_TIMEOUT.total_seconds(), allow_none=True)

Ask = Callable[[Callable[[Session], Sequence[TaskRow]]], Iterable[Sequence[TaskRow]]]
"""Returns the rows of a query in each shard."""


class Scope(NamedTuple):
    """The restrictions of the key that saved a wait. The wait reads only tasks within them."""

    queues: Sequence[str] | None
    labels: Mapping[str, str]

    @classmethod
    def of_actor(cls, actor: Actor | None) -> Self:
        return cls(actor.queues, dict(actor.labels)) if actor else cls(None, {})

    @classmethod
    def of_task(cls, task: Scoped) -> Self:
        """If an earlier release has saved the task, permit only the tasks that all its readers can read."""
        return cls(**task.wait_scope) if task.wait_scope else cls([task.queue], task.labels)

    def includes(self, task: Labelled) -> bool:
        return (self.queues is None or task.queue in self.queues) and self.labels.items() <= task.labels.items()


@dataclass(frozen=True)
class Tasks:
    """Rows of named tasks, and of all tasks before them in their chains."""

    by_key: Mapping[str, TaskRow]
    by_id: Mapping[UUID, TaskRow]

    def get(self, key: str, scope: Scope) -> TaskRow | None:
        task = self.by_key.get(key)
        return task if task and scope.includes(task) else None

    def chain_of(self, task: TaskRow) -> Iterator[TaskRow]:
        """Yield a task and the known tasks before it, nearest first."""
        seen = set()  # the restore of one shard may leave a cycle
        while task.id not in seen:
            yield task
            seen.add(task.id)
            if task.predecessor_id is None or task.predecessor_id not in self.by_id:
                return
            task = self.by_id[task.predecessor_id]

    def first_of(self, task: TaskRow) -> TaskRow:
        """Return the earliest known task of a chain. In or behind a cycle, return the task itself."""
        return self._firsts.get(task.predecessor_id, task)

    @cached_property
    def _firsts(self) -> dict[UUID | None, TaskRow]:
        firsts: dict[UUID | None, TaskRow] = {}
        for task_id in chain_order.predecessors_first({task.id: task.predecessor_id for task in self.by_id.values()}):
            task = self.by_id[task_id]
            firsts[task_id] = firsts.get(task.predecessor_id, task)
        return firsts

    def has_ended(self, task: TaskRow) -> bool:
        """Return whether a recurring task gets no further runs. The success of a one-time task counts for ever."""
        first = self.first_of(task)
        return TaskState.COMPLETED in {task.state, first.state} and not runs_once(first)


def runs_once(task: TaskRow) -> bool:
    return schedule_types.of(task.schedule).is_one_time


def keys_of(kwargs: Mapping[str, Any]) -> list[str]:
    """Return the names and IDs in the arguments of a wait, or none if they are invalid."""
    keys = kwargs.get("tasks")
    if not isinstance(keys, list) or len(keys) > MAX_TASKS:
        return []
    if not all(isinstance(key, str) and key and "\0" not in key for key in keys):
        return []
    return list(dict.fromkeys(keys))


def ahead_of(kwargs: Mapping[str, Any]) -> timedelta | None:
    """Return how long after a wait its tasks may be due, or None if its arguments have no valid duration."""
    try:
        return _AHEAD.deserialize(kwargs.get("ahead"))
    except ma.ValidationError:
        return None


def has_invalid_ahead(kwargs: Mapping[str, Any]) -> bool:
    return kwargs.get("ahead") is not None and ahead_of(kwargs) is None


def unknown(key: str) -> str:
    return f"There is no task {key[:200]!r} to wait for."


def find(ask: Ask, keys: Collection[str], *, with_chains: bool = True) -> Tasks:
    """Find tasks by name or ID. A name refers to the active or paused task, or else to the newest completed one."""
    by_id: dict[UUID, TaskRow] = {}
    ids = json_values.parse_ids(keys)
    names, missing, asked = list(keys), set(ids.values()), set[UUID]()
    while names or missing:  # again if a chain continues in another shard
        for rows in ask(partial(_read, names, missing, with_chains=with_chains)):
            by_id |= {row.id: row for row in rows}
        if not with_chains:
            break
        asked |= missing
        names = []
        missing = {row.predecessor_id for row in by_id.values() if row.predecessor_id} - {*asked, *by_id}
    ranked = sorted(by_id.values(), key=lambda row: (row.state != TaskState.COMPLETED, row.created_at))
    by_name = {row.name: row for row in ranked}
    by_key = {}
    for key in keys:
        task = by_name.get(key) or (key in ids and by_id.get(ids[key]))
        if task:
            by_key[key] = task
    return Tasks(by_key, by_id)


def find_needed(ask: Ask, keys: set[str], rounds: float = math.inf, *, with_chains: bool = True) -> Tasks:
    """Find tasks and all tasks that they need. Each round follows one level of waits."""
    by_key: dict[str, TaskRow] = {}
    by_id: dict[UUID, TaskRow] = {}
    asked: set[str] = set()
    while keys and rounds > 0:
        level = find(ask, keys, with_chains=with_chains)
        by_key.update(level.by_key)
        by_id.update(level.by_id)
        asked |= keys
        keys = {key for row in level.by_id.values() for key in keys_of(row.wait_kwargs)} - asked
        rounds -= 1
    return Tasks(by_key, by_id)


def _read(names: list[str], ids: Collection[UUID], session: Session, *, with_chains: bool) -> Sequence[TaskRow]:
    return db.execute(session, _TASKS, {"names": names, "ids": list(ids), "with_chains": with_chains}).all()


# OFFSET keeps each lookup by key. Only waits return their arguments, because those of other tasks may be large.
_TASKS = text(f"""
    WITH RECURSIVE chained (id) AS (
        SELECT named.id FROM unnest(CAST(:names AS text[])) AS wanted (name), LATERAL (
            SELECT id FROM public.tasks WHERE name = wanted.name AND state <> 'deleted'
            ORDER BY state = 'completed', created_at DESC LIMIT 1
        ) AS named
        UNION SELECT unnest(CAST(:ids AS uuid[]))
        UNION SELECT (SELECT predecessor_id FROM public.tasks WHERE id = chained.id) FROM chained
        WHERE id IS NOT NULL AND :with_chains
    )
    SELECT task.* FROM chained, LATERAL (
        SELECT id, name, state, queue, labels, target, created_at, updated_at, predecessor_id, wait_scope,
            schedule, jitter, starts_at, ends_at, next_run_at, last_run_at, catchup_policy, expires,
            (SELECT working_days FROM calendars WHERE name = calendar_name) AS calendar_days,
            CASE WHEN target = '{UPSTREAM_WAIT}' AND wait_scope IS NOT NULL THEN kwargs ELSE '{{}}' END AS wait_kwargs
        FROM public.tasks WHERE id = chained.id OFFSET 0
    ) AS task
    WHERE state <> 'deleted' AND NOT starts_with(target, '{SYSTEM_PREFIX}')
""")  # noqa: S608 - constants
