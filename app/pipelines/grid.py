"""The runs of a pipeline, by task and period. Nothing is stored for it.

A chain that contains the viewed task, or a task after it, shows its runs of each period. Any other chain is an input
of a wait, and shows the runs that count for that wait.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import chain
from uuid import UUID

from sqlalchemy.orm import Session

from app.enums import RunState
from app.pipelines import awaited, columns, periods, reading, results, times, verdicts
from app.pipelines.columns import Column
from app.pipelines.graph import Graph
from app.pipelines.periods import Period
from app.pipelines.rows import (
    RunRow,
    TaskRow,
)

PERIODS = 14

MAX_ROWS = 30

_RESULT_PRECISION = timedelta(milliseconds=1)


@dataclass
class Cell:
    """A task in one period."""

    time: datetime | None = None
    """The time for which the task runs. None if it is not due in this period."""
    run: RunRow | None = None
    accepted: list[results.Accepted] = field(default_factory=list)
    """The visible runs that a wait has accepted."""
    is_spared: bool = False
    """Whether it needs no run, because a task before it had nothing to do."""

    @property
    def is_done(self) -> bool:
        return self.run.is_done if self.run else self.is_spared

    @property
    def state(self) -> str | None:
        return self.run.state if self.run else None


def choose_rows(graph: Graph, viewed: TaskRow) -> tuple[list[TaskRow], list[TaskRow]]:
    """Return the tasks to show, each after the tasks that it needs, and the other tasks of the pipeline."""
    earlier = graph.earlier(viewed)
    later: list[TaskRow] = []
    for task in graph.later(viewed):
        later += [task, *graph.earlier(task)] if task.wait_kwargs and len(later) < MAX_ROWS else [task]
    nearest = MAX_ROWS // 2  # so that neither direction hides the other
    ranked = list({task.id: task for task in [viewed, *earlier[:nearest], *later, *earlier[nearest:]]}.values())
    remaining = {task.id: task for task in ranked[:MAX_ROWS]}
    rows = []

    def add(task: TaskRow) -> None:
        if remaining.pop(task.id, None):
            for needed in graph.needs(task):
                add(needed)
            rows.append(task)

    for task in ranked[:MAX_ROWS]:
        add(task)
    return rows, ranked[MAX_ROWS:]


class Grid:
    """The cells of some tasks of a graph. Reading them may raise Unavailable."""

    def __init__(self, session: Session, graph: Graph, viewed: TaskRow, rows: Sequence[TaskRow], now: datetime) -> None:
        self.graph = graph
        self.viewed = viewed
        self.rows = rows
        self.now = now
        self.columns: list[Column] = []
        self.cells: dict[UUID, list[Cell]] = {}
        self.trials: set[datetime] = set()
        """The slots of manual runs with other arguments. Their downstream runs share them."""
        self._ask = partial(reading.ask_shard, session)
        self._tops = {task.id: graph.top(task) for task in rows}
        self.histories = columns.read_histories(self._ask, list({top.id: top for top in self._tops.values()}.values()))

    def read_chains(self, until: datetime, count: int = PERIODS) -> None:
        """Choose the periods, and read the chains of the viewed task and of the tasks after it."""
        self.columns = columns.find(self._ask, self._history(self.viewed), self.now, until, count)
        later = [task for task in self.graph.later(self.viewed) if task.id in self._tops]
        tops = {self._tops[task.id].id: self._tops[task.id] for task in (self.viewed, *later)}
        spans = {top_id: self._spans(top) for top_id, top in tops.items()}
        slots = {top_id: self._slots(top, spans[top_id]) for top_id, top in tops.items()}
        tasks = [(task, top_id) for task in self.rows if (top_id := self._tops[task.id].id) in tops]
        questions = [(task.id, *span) for task, top_id in tasks for span in spans[top_id]]
        found = reading.read_each(self._ask, reading.ALL_RUNS_BETWEEN, questions)
        self.trials = {run.scheduled_for for runs in found.values() for run in runs if _is_trial(run)}
        for task, top_id in tasks:
            # a repeat has been read with the period in which it was started
            runs = {run.id: run for span in spans[top_id] for run in found[task.id, *span]}
            self.cells[task.id] = self._cells_of_chain(task, runs.values(), spans[top_id], slots[top_id])

    def _cells_of_chain(
        self, task: TaskRow, runs: Iterable[RunRow], spans: Sequence[Column], slots: Sequence[datetime | None]
    ) -> list[Cell]:
        timed = [(self._time_of(task, run), run) for run in runs]
        cells = []
        for index, (start, end) in enumerate(spans):
            since, slot = start, slots[index]
            before = self.cells[task.predecessor_id][index] if task.predecessor_id in self.cells else Cell()
            if before.time and not (before.run and times.is_manual(before.run.scheduled_for)):
                since = slot = before.time  # a period may have several slots, and its cells must show the same one
            # a trial repairs nothing, so it counts only if it has its own column
            chosen = [run for time, run in timed if since <= time < end and (time == start or not _is_trial(run))]
            cell = self._cell(task, _choose(chosen), slot)
            cell.is_spared = before.is_done and before.state != RunState.SUCCEEDED and verdicts.is_spared(task)
            cells.append(cell)
        return cells

    def read_inputs(self) -> None:
        """Read the other chains. Each level of nested waits needs its own statements."""
        waits = [task for task in self.rows if task.id in self.cells]
        while waits:
            readers: dict[UUID, tuple[TaskRow, TaskRow]] = {}
            seen: set[UUID] = set()
            for wait in waits:
                for named in self.graph.inputs(wait):
                    for task in self.graph.chain(named):
                        if task.id in seen:  # the inputs may share a long chain
                            break
                        seen.add(task.id)
                        if task.id in self._tops and task.id not in self.cells:
                            readers[task.id] = task, wait
            self._read_level(readers.values())
            waits = [task for task, _ in readers.values() if task.wait_kwargs]

    def cell(self, task: TaskRow, index: int) -> Cell:
        """Return a cell. It is empty if the task's place in the pipeline is beyond the rows."""
        return self.cells[task.id][index] if task.id in self.cells else Cell()

    def _read_level(self, readers: Iterable[tuple[TaskRow, TaskRow]]) -> None:
        wanted: dict[tuple[UUID, int], Period] = {}
        recorded: dict[tuple[UUID, int], tuple[UUID, datetime, datetime]] = {}
        for task, wait in readers:
            self.cells[task.id] = [Cell(cell.time) for cell in self.cells[wait.id]]
            for index, cell in enumerate(self.cells[wait.id]):
                with suppress(*times.SCHEDULE_ERRORS):
                    if cell.time:
                        wanted[task.id, index] = self._period(task, wait, index, cell.time)
                for slot in (each.scheduled_for for each in cell.accepted if each.task_id == task.id):
                    recorded[task.id, index] = (task.id, slot, slot + _RESULT_PRECISION)
        found = {}
        with suppress(*times.SCHEDULE_ERRORS):
            # a later repair or edit must not rewrite the past
            found = verdicts.judge(self._ask, [wanted[key] for key in wanted if key not in recorded])
        accepted = reading.read_each(self._ask, reading.RUNS_BETWEEN, set(recorded.values()))
        for (task_id, index), period in wanted.items():
            verdict = found.get(period)
            run = verdict.run if verdict and verdict.task.id == task_id else None
            if question := recorded.get((task_id, index)):
                run = periods.decisive([run for run in accepted[question] if run.scheduled_for < question[2]])
            cell = self.cells[task_id][index] = self._cell(period.task, run, period.at)
            cell.is_spared = verdict.is_ready if verdict else bool(question) and verdicts.is_spared(period.task)

    def _period(self, task: TaskRow, wait: TaskRow, index: int, at: datetime) -> Period:
        column, cells = self.columns[index], self.cells[wait.id]
        previous_start = self.columns[index - 1].start if index else column.start - (column.end - column.start)
        previous_end = previous_start
        if index and (previous_run := cells[index - 1].run):
            previous_end = previous_run.finished_at or previous_end
        period = Period(
            tasks=self.graph.tasks,
            task=task,
            own=self.graph.tasks.first_of(wait),
            ahead=awaited.ahead_of(wait.wait_kwargs),
            wait_time=at,
            previous_time=previous_start,
            previous_end=previous_end,
        )
        first, at = period.first, period.at
        if times.has_series(first) and at < (self._history(task).moved_at or at):
            period.earliest = min(previous_start, at - (period.end - at))
        if not times.has_slots(first):  # a later run belongs to the next wait
            run = cells[index].run
            period.end = min(column.end, run.finished_at or column.end) if run else column.end
        return period

    def _history(self, task: TaskRow) -> columns.History:
        return self.histories[self._tops[task.id].id]

    def _spans(self, top: TaskRow) -> list[Column]:
        """Return the periods of a chain. They begin earlier if it has a wait that looks ahead to the viewed chain."""
        first_of = self.graph.tasks.first_of
        first = first_of(self.viewed)
        for wait in (task for task in self.rows if self._tops[task.id].id == top.id):
            if first_of(wait).id != first.id and any(first_of(task).id == first.id for task in self.graph.inputs(wait)):
                shift = partial(times.wait_before, first, first_of(wait), awaited.ahead_of(wait.wait_kwargs))
                with suppress(*times.SCHEDULE_ERRORS):
                    shifted = {time: shift(time) for time in {*chain(*self.columns)}}
                    return [Column(shifted[start], shifted[end]) for start, end in self.columns]
        return self.columns

    def _slots(self, top: TaskRow, spans: Sequence[Column]) -> list[datetime | None]:
        """Return the time at which a chain is due in each period."""
        if top.id == self._tops[self.viewed.id].id:
            return [column.start for column in self.columns]
        table = None
        with suppress(*times.SCHEDULE_ERRORS):
            table = columns.timetable(top, self.now) if times.has_series(top) else None
        return [columns.slot_in(self.histories[top.id], table, span) for span in spans]

    def _time_of(self, task: TaskRow, run: RunRow) -> datetime:
        return times.time_of(run, self.graph.tasks.first_of(task) if times.is_repeat(run) else None)

    def _cell(self, task: TaskRow, run: RunRow | None, time: datetime | None) -> Cell:
        if run is None:
            return Cell(time)
        accepted = results.load(run.wait_result) if run.state == RunState.SUCCEEDED else []
        if self.graph.is_restricted:  # otherwise the run of a deleted task is shown too
            accepted = [each for each in accepted if self.graph.get(each.task_id)]
        return Cell(self._time_of(task, run), run, accepted)


def _is_trial(run: RunRow) -> bool:
    return run.has_arguments and not times.is_repeat(run)


def _choose(runs: Sequence[RunRow]) -> RunRow | None:
    """Return the last scheduled run of a period. A manual run or a repeat replaces it unless it has succeeded."""
    scheduled = [run for run in runs if not times.is_manual(run.scheduled_for)]
    last = max(scheduled, key=lambda run: run.scheduled_for, default=None)
    if last is None:
        return periods.decisive(runs)
    if last.is_done:
        return last
    return periods.decisive([run for run in runs if run.scheduled_for >= last.scheduled_for])
