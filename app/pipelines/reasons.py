"""Explains the cells of a grid that have no run, and the waits that have failed. Pure."""

from datetime import datetime
from enum import StrEnum
from itertools import islice
from typing import NamedTuple
from uuid import UUID

from app import enums, schedules
from app.enums import OPEN, RunState, TaskState
from app.pipelines.grid import Cell, Grid
from app.pipelines.rows import (
    TaskRow,
)
from app.schedules.policies import START_TOLERANCE

OUTCOMES: dict[str, str] = {
    RunState.FAILED: "failed",
    RunState.SKIPPED: "was skipped",
    RunState.CANCELLED: "was cancelled",
}


class Gap(StrEnum):
    """Why a cell has no run."""

    MISSING = "missing"
    PLANNED = "planned"
    """The run may still come."""
    NOT_DUE = "not_due"


class Reason(NamedTuple):
    gap: Gap | None = None
    text: str = ""
    """It names the first task that went wrong."""


def explain(grid: Grid, index: int) -> dict[UUID, Reason]:
    """Return the reason for each task in one period."""
    found: dict[UUID, Reason] = {}
    for task in grid.rows:  # each comes after the tasks that it needs
        cell = grid.cell(task, index)
        reason = Reason() if cell.run else _of_gap(grid, task, cell.time, index, found)
        if cell.is_spared and not cell.run:
            reason = Reason(Gap.NOT_DUE, "nothing to do")
        elif task.wait_kwargs and cell.state == RunState.FAILED:
            reason = Reason(text=_of_inputs(grid, task, index, found) or f"{task.name} timed out")
        elif task.wait_kwargs and reason == Reason(Gap.PLANNED):
            missing = {task_id: each for task_id, each in found.items() if each.gap == Gap.MISSING}
            reason = Reason(Gap.PLANNED, _of_inputs(grid, task, index, missing))
        found[task.id] = reason
    return found


def _of_inputs(grid: Grid, wait: TaskRow, index: int, found: dict[UUID, Reason]) -> str:
    """Return why the first of a wait's tasks has not succeeded. Only those in `found` count."""
    for key, task in grid.graph.named(wait).items():
        if task is None:
            return f"{key} is unknown"
        if task.id in found and (text := _blame(task, grid.cell(task, index), found[task.id])):
            return text
    return ""


def _of_gap(grid: Grid, task: TaskRow, time: datetime | None, index: int, found: dict[UUID, Reason]) -> Reason:
    if time is None or not (task.starts_at or time) <= time <= (task.ends_at or time):
        return Reason(Gap.NOT_DUE)
    upstream = grid.graph.upstream(task)
    before = grid.cell(upstream, index) if upstream and upstream.id in found else None
    due_at = time + task.jitter
    if before and before.run:
        due_at = before.run.finished_at or grid.now
    # a backfill has old slots
    nearest = islice(grid.graph.chain(task), len(grid.rows))
    earlier_runs = filter(None, (grid.cell(each, index).run for each in nearest))
    if max([due_at, *(run.finished_at or grid.now for run in earlier_runs)]) < task.created_at:
        return Reason(Gap.NOT_DUE, "not created yet")
    if upstream and before and (reason := _of_upstream(task, upstream, before, found[upstream.id])):
        return reason
    history = grid.histories.get(task.id)
    if history and history.state_at(time) == TaskState.PAUSED:
        return Reason(Gap.MISSING, f"{task.name} {'is' if time > grid.now else 'was'} paused")
    if task.state == TaskState.COMPLETED and time > (task.last_run_at or task.created_at):
        return Reason(Gap.NOT_DUE, f"{task.name} has ended")
    return Reason(Gap.PLANNED if due_at + START_TOLERANCE > grid.now else Gap.MISSING)


def _of_upstream(task: TaskRow, upstream: TaskRow, before: Cell, its_reason: Reason) -> Reason | None:
    """Return the reason if the upstream task has not started a task, and will not."""
    follows_skip = before.is_done and task.wait_kwargs and task.schedule["on"] != RunState.FAILED
    if follows_skip or before.state in {*OPEN, *schedules.OUTCOMES[task.schedule["on"]]}:
        return None
    if before.run is None and its_reason.gap != Gap.MISSING:
        return its_reason
    if task.schedule["on"] == RunState.FAILED:  # no run is the usual case
        return Reason(Gap.NOT_DUE)
    return Reason(Gap.MISSING, _blame(upstream, before, its_reason))


def _blame(task: TaskRow, cell: Cell, reason: Reason) -> str:
    """Return why a task is not up to date, or an empty string if it is."""
    if cell.is_done:
        return ""
    if reason.text and reason.gap != Gap.NOT_DUE:
        return reason.text
    if cell.run is None:
        return f"{task.name} did not run"
    if cell.run.reason == enums.Reason.PAUSED:
        return f"{task.name} was paused"
    return f"{task.name} {OUTCOMES.get(cell.run.state, 'has not ended')}"
