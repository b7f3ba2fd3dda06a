"""The tasks of a pipeline, which `after` and waits link, in any shard."""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Self
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, shards
from app.access import actors
from app.enums import RunState
from app.messages import UPSTREAM_WAIT
from app.models.base import SYSTEM_TARGET
from app.pipelines import awaited, reading
from app.pipelines.awaited import Scope
from app.pipelines.rows import (
    LaterRow,
    TaskRow,
    WaitRow,
)

MAX_LATER = 500
"""Tasks that are found after the given ones."""

MAX_ROUNDS = 30
"""Statements for each shard with which a search follows nested waits, or chains that change their shard."""


class Graph:
    """Some tasks, the tasks after them, and all tasks that these need. A hidden task interrupts each path."""

    def __init__(self, tasks: awaited.Tasks, scope: Scope) -> None:
        self.tasks = tasks
        self.scope = scope
        self._next: dict[UUID, list[TaskRow]] = defaultdict(list)
        self._visible = awaited.Tasks({}, {task.id: task for task in tasks.by_id.values() if scope.includes(task)})
        for task in sorted(self._visible.by_id.values(), key=lambda task: task.name):
            for needed in self.needs(task):
                self._next[needed.id].append(task)

    @classmethod
    def around(cls, session: Session, task_ids: Collection[UUID]) -> Self:
        """Read the pipelines of these tasks, as the session's actor sees them. May raise Unavailable."""
        return cls.of(session, [*task_ids, *find_later(session, task_ids)])

    @classmethod
    def of(cls, session: Session, task_ids: Collection[UUID], *, with_chains: bool = True) -> Self:
        """Read only these tasks, and the tasks that they need. Without their chains, only `later` is complete."""
        ask = partial(reading.ask_each, session)
        tasks = awaited.find_needed(ask, set(map(str, task_ids)), MAX_ROUNDS, with_chains=with_chains)
        return cls(tasks, Scope.of_actor(actors.current(session)))

    @property
    def is_restricted(self) -> bool:
        return self.scope.queues is not None or bool(self.scope.labels)

    def get(self, task_id: UUID | None) -> TaskRow | None:
        return self._visible.by_id.get(task_id) if task_id else None

    def upstream(self, task: TaskRow) -> TaskRow | None:
        return self.get(task.predecessor_id)

    def inputs(self, task: TaskRow) -> list[TaskRow]:
        """Return the visible tasks that a wait names. Other tasks have none."""
        return _unique(each for each in self.named(task).values() if each and self.scope.includes(each))

    def named(self, task: TaskRow) -> dict[str, TaskRow | None]:
        """Return the task that a wait finds for each of its names and IDs, even if the actor cannot see it."""
        return {key: self.tasks.get(key, Scope.of_task(task)) for key in awaited.keys_of(task.wait_kwargs)}

    def needs(self, task: TaskRow) -> list[TaskRow]:
        upstream = self.upstream(task)
        return _unique([upstream, *self.inputs(task)] if upstream else self.inputs(task))

    def started_by(self, task: TaskRow) -> list[TaskRow]:
        """Return the direct downstream tasks that only a success starts."""
        downstream = [each for each in self._next[task.id] if each.predecessor_id == task.id]
        return [each for each in downstream if each.schedule["on"] == RunState.SUCCEEDED]

    def chain(self, task: TaskRow) -> Iterator[TaskRow]:
        """Yield a task and the visible tasks before it in its `after` chain, nearest first."""
        return self._visible.chain_of(task)

    def top(self, task: TaskRow) -> TaskRow:
        """Return the last task of `chain`."""
        return self._visible.first_of(task)

    def earlier(self, task: TaskRow) -> list[TaskRow]:
        """Return the tasks that a task needs, nearest first."""
        return _search(task, self.needs)[1:]

    def later(self, task: TaskRow, follows: Callable[[TaskRow, TaskRow], bool] = lambda *_: True) -> list[TaskRow]:
        """Return the tasks that need a task, nearest first. `follows` chooses the links, by their two ends."""
        return _search(task, lambda each: (other for other in self._next[each.id] if follows(each, other)))[1:]


def _search(start: TaskRow, neighbours: Callable[[TaskRow], Iterable[TaskRow]]) -> list[TaskRow]:
    found, remaining = {start.id: start}, deque([start])
    while remaining:
        for task in neighbours(remaining.popleft()):
            if task.id not in found:
                found[task.id] = task
                remaining.append(task)
    return list(found.values())


def _unique(tasks: Iterable[TaskRow]) -> list[TaskRow]:
    return list({task.id: task for task in tasks}.values())


def find_later(session: Session, task_ids: Collection[UUID], *, for_waits: bool = False) -> dict[UUID, LaterRow]:
    """Return the tasks that may come after these, nearest first, whether the actor can see them or not.

    A wait may mean another task of the same name, so only a `Graph` proves a link. May raise Unavailable.
    With `for_waits`, a system without waits reads no chain.
    """
    session.flush()
    names: dict[UUID, str | None] = dict.fromkeys(task_ids)
    found: dict[UUID, LaterRow] = {}
    asked: set[tuple[UUID, str | None]] = set()
    for _ in range(MAX_ROUNDS if shards.others() else 1):
        starts = dict(names.items() - asked)
        if not starts or len(found) >= MAX_LATER:
            break
        asked |= starts.items()
        read = partial(_read_later, starts, needs_waits=for_waits and not shards.others())
        for rows in reading.ask_each(session, read):
            names |= {row.id: row.name for row in rows if row.name}
            found |= {row.id: row for row in rows if row.is_later}
    return found


def _read_later(starts: dict[UUID, str | None], session: Session, *, needs_waits: bool) -> Sequence[LaterRow]:
    values = {"ids": list(starts), "names": list(starts.values()), "limit": len(starts) + MAX_LATER}
    return db.execute(session, _LATER, values | {"needs_waits": needs_waits}).all()


def find_waits(session: Session) -> Sequence[WaitRow]:
    """Return the active and paused waits of one shard."""
    return session.execute(_ALL_WAITS).all()


_IS_IN_GROUP = f"state IN ('active', 'paused') AND NOT {SYSTEM_TARGET}"

# It jumps to each queue in `ix_tasks_groups`. With only `state IN`, PostgreSQL would read all entries of a queue.
WAITS = f"""
    queues (name) AS (
        (SELECT queue FROM public.tasks WHERE {_IS_IN_GROUP} ORDER BY queue LIMIT 1)
        UNION ALL
        SELECT (SELECT queue FROM public.tasks WHERE {_IS_IN_GROUP} AND queue > queues.name ORDER BY queue LIMIT 1)
        FROM queues WHERE name IS NOT NULL
    ),
    waits AS (
        SELECT wait.* FROM queues, unnest(ARRAY['active', 'paused']) AS in_use, LATERAL (
            SELECT id, name, state, kwargs, wait_scope FROM public.tasks
            WHERE queue = queues.name AND state = in_use AND target = '{UPSTREAM_WAIT}'
                AND {_IS_IN_GROUP} AND wait_scope IS NOT NULL
            OFFSET 0
        ) AS wait
    )
"""  # noqa: S608 - constants
_ALL_WAITS = text(f"WITH RECURSIVE {WAITS} SELECT * FROM waits")  # noqa: S608 - constants

# Each step looks a task up in one object, because a join would read all waits for each task of a chain.
_LATER = text(f"""
    WITH RECURSIVE {WAITS},
    by_key AS MATERIALIZED (
        SELECT jsonb_object_agg(key, named_by) AS waits FROM (
            SELECT lower(key) AS key, jsonb_object_agg(id, name) AS named_by
            FROM waits, jsonb_array_elements_text(jsonb_path_query_array(kwargs, '$.tasks[*] ? (@ != null)')) AS key
            GROUP BY 1
        ) AS keys
    ),
    later (id, name, is_later, is_wait) AS (
        SELECT id, coalesce(name, (SELECT name FROM public.tasks WHERE id = given.id)), false, false
        FROM unnest(CAST(:ids AS uuid[]), CAST(:names AS text[])) AS given (id, name), by_key
        WHERE waits IS NOT NULL OR NOT :needs_waits
        UNION
        SELECT following.* FROM later, by_key, LATERAL (
            (
                SELECT id, name, true, target = '{UPSTREAM_WAIT}' FROM public.tasks
                WHERE predecessor_id = later.id AND state IN ('active', 'paused') LIMIT :limit
            )
            UNION ALL
            SELECT CAST(key AS uuid), value, true, true
            FROM unnest(ARRAY[lower(later.name), CAST(later.id AS text)]) AS named, jsonb_each_text(waits -> named)
        ) AS following
    )
    SELECT * FROM later LIMIT :limit
""")  # noqa: S608 - constants
