"""Names the effects that an action on a task has on the rest of its pipeline.

No action depends on these hints, so they are left out while a shard is unavailable.
"""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy.orm import Session

from app import errors
from app.enums import RunState, TaskState, Trigger
from app.json_values import format_time
from app.models import Run, Task
from app.pipelines import awaited, reading, timed_out
from app.pipelines import graph as graphs
from app.pipelines.graph import Graph
from punctual.text import wording

MAX_WARNINGS = 10


class OfRun(NamedTuple):
    """The effects of a manual run or a retry."""

    following: Sequence[str] = ()
    """The names of the tasks that run if it succeeds, nearest first."""
    waits: Sequence[timed_out.TimedOut] = ()

    @property
    def warnings(self) -> list[str]:
        return [
            f"The wait {wait.name} has timed out for {format_time(run.scheduled_for)}, and does not continue by itself."
            f" To start its downstream tasks, run `punctual runs retry {run.id}`."
            for wait, run in self.waits[:MAX_WARNINGS]
        ]


def of_run(session: Session, run: Run, now: datetime) -> OfRun:
    is_ordinary = run.trigger == Trigger.SCHEDULE and run.attempt == 1 and not run.is_manual_retry
    if is_ordinary or run.state in {RunState.FAILED, RunState.SKIPPED, RunState.CANCELLED}:
        return OfRun()
    with suppress(errors.Unavailable):
        if later := graphs.find_later(session, [run.task_id]):
            graph = Graph.of(session, [run.task_id, *later])
            return OfRun(following(graph, run.task_id), timed_out.of_run(session, graph, run, now))
    return OfRun()


def of_retried(session: Session, runs: Sequence[Any], now: datetime) -> list[str]:
    with suppress(errors.Unavailable):
        return OfRun(waits=timed_out.of_retried(session, runs, now)).warnings
    return []


def following(graph: Graph, task_id: UUID) -> list[str]:
    """Return the names of the tasks that follow a run if each run succeeds."""

    def follows(upstream: Any, task: Any) -> bool:
        is_started = task.predecessor_id == upstream.id and task.schedule["on"] != RunState.FAILED
        return bool(is_started and task.state == TaskState.ACTIVE)

    task = graph.get(task_id)
    return [each.name for each in graph.later(task, follows)] if task else []


def of_rename(session: Session, old_name: str, task: Task) -> list[str]:
    return [] if task.name == old_name else _of_lost_keys(session, {old_name: task.id}).get(task.id, [])


def of_deletion(session: Session, tasks: Iterable[Task]) -> dict[UUID, list[str]]:
    return _of_lost_keys(session, {key: task.id for task in tasks for key in (task.name, str(task.id))})


def join(warnings: Mapping[UUID, list[str]]) -> list[str]:
    return list(itertools.islice(itertools.chain(*warnings.values()), MAX_WARNINGS))


def _of_lost_keys(session: Session, keys: Mapping[str, UUID]) -> dict[UUID, list[str]]:
    """Warn of the waits that name a task by a name or an ID that no task has any longer."""
    found = defaultdict(list)
    session.flush()
    with suppress(errors.Unavailable):
        waits = itertools.chain(*reading.ask_each(session, graphs.find_waits)) if keys else ()
        wait_ids = [wait.id for wait in waits if not keys.keys().isdisjoint(awaited.keys_of(wait.kwargs))]
        graph = Graph.of(session, wait_ids)
        for wait in filter(None, map(graph.get, wait_ids)):
            for key, task in graph.named(wait).items():
                if key in keys and task is None:
                    found[keys[key]].append(wording.lost_task(wait.name, key))
    return found
