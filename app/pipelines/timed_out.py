"""Finds the waits that timed out before an awaited task was repaired, and that `resuming` leaves to a person."""

from collections import defaultdict
from collections.abc import Collection, Iterator
from datetime import datetime
from itertools import islice
from typing import NamedTuple
from uuid import UUID

from sqlalchemy.orm import Session

from app.enums import IN_USE, OPEN, RunState
from app.models import Run
from app.pipelines import graph as graphs
from app.pipelines import resuming, times
from app.pipelines.awaited import Scope
from app.pipelines.graph import Graph
from app.pipelines.grid import MAX_ROWS, Cell, Grid
from app.pipelines.rows import (
    RunRow,
    TaskRow,
)

MAX_TASKS = 20
"""Tasks whose waits are read in one call. Each needs its own statements."""


class TimedOut(NamedTuple):
    wait: TaskRow
    run: RunRow


def in_grid(grid: Grid) -> list[TimedOut]:
    """Return the failed runs of waits whose tasks have all succeeded since, oldest first."""
    found = []
    for wait, index, run in _failed(grid):
        inputs = [grid.cell(task, index) if task else Cell() for task in grid.graph.named(wait).values()]
        has_all = all(cell.is_done for cell in inputs)
        if has_all and any(_has_succeeded_after(cell, run) for cell in inputs):
            found.append(TimedOut(wait, run))
    return sorted(found, key=lambda each: each.run.scheduled_for)


def of_run(session: Session, graph: Graph, run: Run, now: datetime) -> list[TimedOut]:
    """Return the failed waits for which a retry or a manual run counts."""
    task = graph.get(run.task_id)
    is_extra = times.is_manual(run.scheduled_for)
    if task is None or (run.kwargs is not None and not times.is_repeat(run)):
        return []
    # a manual run starts the waits in its chain again
    waits = [wait for wait in _waits_after(graph, task) if not (is_extra and task in graph.chain(wait))]
    if not waits:
        return []
    grid = _grid(session, graph, task, waits, now)
    grid.read_chains(times.time_of(run, graph.tasks.first_of(task)), count=1)
    return [TimedOut(wait, failed) for wait, index, failed in _failed(grid) if index == 0 and wait in waits]


def of_tasks(
    session: Session, since: dict[UUID, datetime], restricted: Collection[UUID], now: datetime
) -> dict[UUID, list[TimedOut]]:
    """Return the waits that failed after a time for each task, and before the task succeeded for their period.

    A `restricted` task gets only the waits that all its readers can read.
    """
    found = defaultdict(list)
    for task, cell, each in _of_last_periods(session, since, now):
        is_readable = task.id not in restricted or Scope([task.queue], task.labels).includes(each.wait)
        is_recent = each.run.finished_at is not None and each.run.finished_at >= since[task.id]
        if is_readable and is_recent and _has_succeeded_after(cell, each.run):
            found[task.id].append(each)
    return found


def of_retried(session: Session, runs: Collection[Run], now: datetime) -> list[TimedOut]:
    """Return the failed waits for which the runs of a bulk retry count."""
    run_ids = {run.id for run in runs}
    found = {}
    for _, cell, each in _of_last_periods(session, {run.task_id for run in runs}, now):
        if cell.run and cell.run.id in run_ids:
            found[each.run.id] = each
    return list(found.values())


def _of_last_periods(
    session: Session, task_ids: Collection[UUID], now: datetime
) -> Iterator[tuple[TaskRow, Cell, TimedOut]]:
    """Yield the failed waits after these tasks, each with the task and its cell of the same period."""
    later = graphs.find_later(session, task_ids, for_waits=True)
    if not any(row.is_wait for row in later.values()):
        return
    graph = Graph.of(session, later)
    tasks = filter(None, map(graph.get, task_ids))
    awaited = ((task, waits) for task in tasks if (waits := _waits_after(graph, task)))
    for task, waits in islice(awaited, MAX_TASKS):
        grid = _grid(session, graph, task, waits, now)
        grid.read_chains(now)
        for wait, index, run in _failed(grid):
            if wait in waits:
                yield task, grid.cell(task, index), TimedOut(wait, run)


def _waits_after(graph: Graph, task: TaskRow) -> Collection[TaskRow]:
    return [each for each in graph.later(task) if each.wait_kwargs][:MAX_ROWS]


def _grid(session: Session, graph: Graph, task: TaskRow, waits: Collection[TaskRow], now: datetime) -> Grid:
    started = [each for wait in waits for each in graph.started_by(wait)[:MAX_ROWS]]
    return Grid(session, graph, task, list({each.id: each for each in (task, *waits, *started)}.values()), now)


def _failed(grid: Grid) -> Iterator[tuple[TaskRow, int, RunRow]]:
    """Yield the failed runs of waits, unless Punctual retries them, or a downstream task was run manually."""
    for task in grid.rows:
        if task.wait_kwargs and task.state in IN_USE:
            for index, cell in enumerate(grid.cells.get(task.id, ())):
                if cell.run is None or cell.state != RunState.FAILED or _has_continued(grid, task, index):
                    continue
                if not resuming.may_resume(grid.graph.tasks, task, cell.run, grid.now):
                    yield task, index, cell.run


def _has_continued(grid: Grid, wait: TaskRow, index: int) -> bool:
    cells = (grid.cell(task, index) for task in grid.graph.started_by(wait))
    return any(cell.is_done or cell.state in OPEN for cell in cells)


def _has_succeeded_after(cell: Cell, run: RunRow) -> bool:
    succeeded_at = cell.run.finished_at if cell.run and cell.run.is_done else None
    return bool(succeeded_at and run.finished_at and succeeded_at > run.finished_at)
