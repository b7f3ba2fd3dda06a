"""The pipeline grid of a task: one row for each task, and one column for each period."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import db, errors, queries
from app.enums import OPEN, RunState, TaskState
from app.models import Task
from app.pipelines import graph as graphs
from app.pipelines import grid as grids
from app.pipelines import reasons, timed_out, times
from app.pipelines.graph import Graph
from app.pipelines.reasons import Gap
from app.schedules import timezones
from app.tasks.warnings import consequences
from web.access import auth
from web.ui import filters, rendering
from web.ui.rendering import blp, page

MAX_LINKED = 200
"""Tasks beyond the grid that the page links to."""

MAX_OFFERS = 3
"""Waits that have a notice with their retry. Their cells offer it in any case."""

MARKS: dict[str, tuple[str, str]] = {
    RunState.SUCCEEDED: ("check-lg", "Succeeded"),
    RunState.FAILED: ("x-lg", "Failed"),
    RunState.RUNNING: ("play-fill", "Running"),
    **dict.fromkeys(OPEN - {RunState.RUNNING}, ("hourglass-split", "Waiting")),
    RunState.SKIPPED: ("skip-forward", "Skipped"),
    RunState.CANCELLED: ("slash-circle", "Cancelled"),
    Gap.MISSING: ("exclamation-lg", "No run"),
    Gap.PLANNED: ("clock", "Planned"),
    Gap.NOT_DUE: ("dot", "Not due"),
}
"""The icon and the label of each state of a cell."""


class ShownCell(NamedTuple):
    state: str
    note: str
    cell: grids.Cell


@blp.get("/tasks/<uuid:task_id>/pipeline")
def show_pipeline(task_id: UUID) -> flask.Response:
    """Show the grid. The page of the task loads only its block."""
    with auth.transaction() as session:
        now = db.now(session)
        task = queries.task(session, task_id)
        graph = Graph.around(session, [task_id])
        viewed = graph.get(task_id)
        if viewed is None:
            raise errors.NotFound("This task has no pipeline.")
        rows, others = grids.choose_rows(graph, viewed)
        grid = grids.Grid(session, graph, viewed, rows, now)
        grid.read_chains(now)
        grid.read_inputs()
        health = queries.health(session, [row.id for row in rows])
    return page(
        "pipeline",
        task=task,
        graph=graph,
        rows=[(row, cells) for row, *cells in zip(rows, *_by_column(grid), strict=True)],
        headings=_headings([column.start for column in grid.columns]),
        name_time=lambda time: ", ".join(_headings([time])[0][1:]),
        now=now,
        others=others[:MAX_LINKED],
        has_more=len(others) > MAX_LINKED,
        health=health,
        marks=MARKS,
        timed_out=timed_out.in_grid(grid)[-MAX_OFFERS:],
    )


def summary(session: Session, task: Task) -> tuple[bool, list[str]]:
    """Return whether a task is in a pipeline, and the tasks that follow its runs."""
    has_inputs = bool(task.predecessor_id or task.is_wait)
    with suppress(errors.Unavailable):  # another shard must not take the page away
        if later := graphs.find_later(session, [task.id]):
            graph = Graph.of(session, [task.id, *later], with_chains=False)
            if viewed := graph.get(task.id):
                return has_inputs or bool(graph.later(viewed)), consequences.following(graph, task.id)
    return has_inputs and task.state != TaskState.DELETED, []


def _by_column(grid: grids.Grid) -> list[list[ShownCell]]:
    lengths = sorted(column.end - column.start for column in grid.columns)
    shown = []
    for index, column in enumerate(grid.columns):
        found = reasons.explain(grid, index)
        cells = []
        for task in grid.rows:
            cell, reason = grid.cell(task, index), found[task.id]
            note = reason.text or ("no run" if reason.gap == Gap.MISSING else "")
            if cell.run and not note:
                note = _origin(grid, cell, column.start, lengths[len(lengths) // 2] / 2)
            cells.append(ShownCell(cell.state or str(reason.gap), note, cell))
        shown.append(cells)
    return shown


def _origin(grid: grids.Grid, cell: grids.Cell, start: datetime, tolerance: timedelta) -> str:
    """Point out a run that is not the plain one of its column."""
    assert cell.run is not None
    if cell.state == RunState.SKIPPED:
        return str(cell.run.reason or "").replace("_", " ")
    if times.is_manual(cell.run.scheduled_for) and cell.run.scheduled_for != start:
        if times.is_repeat(cell.run):
            return "repeat"
        return "other arguments" if cell.run.scheduled_for in grid.trials else "manual"
    offset = (cell.time or start) - start
    if abs(offset) <= tolerance:
        return ""
    number, unit, *_ = filters.duration(abs(offset)).split()
    return f"{number} {unit} {'later' if offset > timedelta(0) else 'earlier'}"


def _headings(starts: Sequence[datetime]) -> list[tuple[datetime, str, str]]:
    """Return each time with its day and its time of day, in the browser's time zone."""
    local = {start: timezones.to_local(start, rendering.zone()) for start in starts}
    share_minutes = len({start.replace(second=0, microsecond=0) for start in starts}) < len(starts)
    time_format = "%H:%M:%S" if share_minutes else "%a %H:%M"
    return [(start, f"{time.day} {time:%b}", time.strftime(time_format)) for start, time in local.items()]
