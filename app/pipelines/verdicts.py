"""Decides whether awaited tasks are up to date: for running waits, for their automatic retry, and for the grid."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple
from uuid import UUID

from app.dispatch.planning import MICROSECOND
from app.enums import RunState, TaskState
from app.pipelines import periods, reading
from app.pipelines.periods import Period
from app.pipelines.rows import (
    RunRow,
    TaskRow,
    UnfinishedRow,
)
from app.schedules import timezones


class Verdict(NamedTuple):
    """The run that decides about a period. It may belong to a task before the awaited one."""

    task: TaskRow
    run: RunRow | None
    is_earlier: bool = False
    """Whether it is not the last due run, but one whose work that run does not replace."""

    @property
    def is_ready(self) -> bool:
        return self.run is not None and self.run.is_done

    @property
    def is_skip(self) -> bool:
        return self.run is not None and self.run.is_done and self.run.state == RunState.SKIPPED


class _Check(NamedTuple):
    """A task of an awaited chain, and the question for its unfinished work."""

    task: TaskRow
    question: reading.Question
    has_skipped: bool = False
    """Whether its own skip stands for all its runs, so that only a result on its way counts."""


_Checks = Mapping[Period, Sequence[_Check]]
_Found = Mapping[reading.Question, Sequence[UnfinishedRow]]


def judge(ask: reading.AskShard, wanted: Collection[Period]) -> dict[Period, Verdict]:
    """Return the verdict for each period, unless a shard that it needs is left out."""
    spans = {period: (period.first.id, period.due_by, period.end) for period in wanted}
    nearest = reading.read_each(ask, reading.NEAREST_RUNS, set(spans.values()))
    first_runs = {period: period.choose(nearest[span]) for period, span in spans.items() if span in nearest}
    verdicts = _find_nearest(ask, first_runs, {period: [period.task] for period in first_runs})
    without_run = {period for period, verdict in verdicts.items() if verdict.run is None}
    possible = {period: list(_skippers(period)) for period in without_run if _has_begun(period, first_runs[period])}
    skips = _find_nearest(ask, first_runs, possible)
    verdicts = {period: verdict for period, verdict in verdicts.items() if period in skips or period not in possible}
    verdicts |= {period: each for period, each in skips.items() if each.is_skip}
    return _check_earlier_runs(ask, _check_last_runs(ask, verdicts))


def is_spared(task: TaskRow) -> bool:
    """Return whether a downstream task is up to date without a run, if its upstream task had nothing to do."""
    is_follower = task.predecessor_id is not None and task.schedule["on"] != RunState.FAILED
    return is_follower and task.state == TaskState.ACTIVE and not task.wait_kwargs


def _has_begun(period: Period, first_runs: Sequence[RunRow]) -> bool:
    return period.shares_start or any(run.is_done for run in first_runs)


def _skippers(period: Period) -> Iterator[TaskRow]:
    """Yield the tasks before the awaited one whose skip would leave it up to date, nearest first."""
    for task, upstream in pairwise(period.chain):
        if not is_spared(task):
            return
        yield upstream


def _find_nearest(
    ask: reading.AskShard, first_runs: Mapping[Period, Sequence[RunRow]], wanted: Mapping[Period, Sequence[TaskRow]]
) -> dict[Period, Verdict]:
    """Return for each period the first of its given tasks that has a run which counts."""
    questions: dict[Period, dict[UUID, reading.Question]] = {}
    for period, tasks in wanted.items():
        slots = [period.at, period.end, *(run.scheduled_for for run in first_runs[period])]
        unread = (task.id for task in tasks if task.id != period.first.id or period.shares_start)
        questions[period] = {task_id: (task_id, min(slots), max(slots)) for task_id in unread}
    found = reading.read_each(ask, reading.RUNS_BETWEEN, {each for own in questions.values() for each in own.values()})
    verdicts = {}
    for period, own in questions.items():
        if not all(question in found for question in own.values()):
            continue
        verdicts[period] = Verdict(period.task, None)
        for task in wanted[period]:
            runs = first_runs[period]
            if run := periods.decisive(period.choose_downstream(runs, found[own[task.id]]) if task.id in own else runs):
                verdicts[period] = Verdict(task, run)
                break
    return verdicts


def _check_last_runs(ask: reading.AskShard, verdicts: Mapping[Period, Verdict]) -> dict[Period, Verdict]:
    """After a skip, require that the downstream tasks have processed the last real result.

    That may be of a later period, because an old run has nothing to do once a later one has done its work.
    """
    checks = {}
    for period, verdict in verdicts.items():
        if verdict.task.id != period.task.id:
            checks[period] = [
                _Check(task, (task.id, timezones.MIN_TIME, timezones.MAX_TIME), has_skipped=task.id == verdict.task.id)
                for task in _from(verdict.task, period)
            ]
    return _with_obstacles(verdicts, checks, _read(ask, reading.UNFINISHED_LAST_RUN, checks))


def _check_earlier_runs(ask: reading.AskShard, verdicts: dict[Period, Verdict]) -> dict[Period, Verdict]:
    """If each slot has its own work, require that the chain has finished all of it since the previous wait."""
    checks = {}
    for period, verdict in verdicts.items():
        if verdict.is_ready and period.all_after:
            checks[period] = [_Check(task, (task.id, period.all_after, period.due_by)) for task in period.chain[::-1]]
    while checks:  # again for the downstream runs of each repeat, because they have its slot
        found = _read(ask, reading.UNFINISHED_RUNS, checks)
        verdicts = _with_obstacles(verdicts, checks, found)
        ready = (period for period in checks if period in verdicts and verdicts[period].is_ready)
        checks = {period: own for period in ready if (own := list(_after_repeats(period, checks[period], found)))}
    return verdicts


def _from(task: TaskRow, period: Period) -> list[TaskRow]:
    """Return the tasks of a chain from this one to the awaited one."""
    return period.chain[[each.id for each in period.chain].index(task.id) :: -1]


def _read(ask: reading.AskShard, statement: reading.Statement[UnfinishedRow], checks: _Checks) -> _Found:
    return reading.read_each(ask, statement, {check.question for own in checks.values() for check in own})


def _after_repeats(period: Period, checks: Sequence[_Check], found: _Found) -> Iterator[_Check]:
    for check in checks:
        for slot in filter(None, (row.repaired_at for row in found[check.question])):
            for task in _from(check.task, period):
                yield _Check(task, (task.id, slot - MICROSECOND, slot))


def _with_obstacles(verdicts: Mapping[Period, Verdict], checks: _Checks, found: _Found) -> dict[Period, Verdict]:
    result = dict(verdicts)
    for period, own in checks.items():
        if all(check.question in found for check in own):
            result[period] = next(_obstacles(period, own, found), verdicts[period])
        else:
            del result[period]
    return result


def _obstacles(period: Period, checks: Sequence[_Check], found: _Found) -> Iterator[Verdict]:
    for task, question, has_skipped in checks:
        for row in found[question]:
            if row.id and row.repaired_at is None and not has_skipped:
                yield Verdict(task, row, is_earlier=True)
            if row.is_arriving or (row.is_leaving and task.id != period.task.id):
                yield Verdict(period.task, None)
