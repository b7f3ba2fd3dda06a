"""Checks running waits. The number of statements depends on the shards, and not on the number of waits."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import chain
from typing import Any, Self
from uuid import UUID

from app import db, errors, shards
from app.enums import TaskState
from app.json_values import format_time
from app.pipelines import awaited, reading, results, times, verdicts
from app.pipelines.periods import Period
from app.pipelines.rows import (
    RunRow,
    TaskRow,
    WaitingRunRow,
)
from app.pipelines.verdicts import Verdict
from app.schedules import timezones
from app.shards import availability

UNCHECKED = "unknown, because its database is unavailable"
NO_RUN = "no run in this period"

PERIOD_MARGIN = timedelta(seconds=1)
"""A wait with the default timeout ends so long before its next period, because it would otherwise overlap with it."""


@dataclass(eq=False, kw_only=True)
class Wait:
    """An attempt of a wait, and its progress."""

    task_id: UUID
    run_id: UUID
    slot: datetime
    keys: list[str]
    ahead: timedelta | None
    missing: dict[str, str]
    """The state of each task that has not succeeded yet."""
    run: WaitingRunRow | None = None
    """None until it has been read."""
    periods: list[Period] = field(default_factory=list)
    """Those of the missing tasks. Each attempt looks up the names once."""
    accepted: list[results.Accepted] = field(default_factory=list)
    problem: str | None = None
    """Why it cannot succeed."""
    due_at: datetime = timezones.MIN_TIME
    """When its last task is due."""
    period_end: datetime = timezones.MAX_TIME

    @classmethod
    def of(cls, task_id: UUID, run_id: UUID, slot: datetime, kwargs: Mapping[str, Any]) -> Self:
        keys, ahead = awaited.keys_of(kwargs), awaited.ahead_of(kwargs)
        missing = dict.fromkeys(keys, UNCHECKED)
        return cls(task_id=task_id, run_id=run_id, slot=slot, keys=keys, ahead=ahead, missing=missing)

    @property
    def earlier_seconds(self) -> float:
        """The part of its timeout that had passed before this attempt. It is negative if its last task is due later."""
        if not self.run:
            return 0.0
        start = max(self.run.first_start, self.due_at)
        if self.run.default_timeout and start < self.period_end - PERIOD_MARGIN:
            start = min(start, self.period_end - PERIOD_MARGIN - self.run.default_timeout)
        return (self.run.attempt_start - start).total_seconds()


@db.relayed
def poll(waits: list[Wait]) -> list[Wait]:
    """Update waits. They are returned too, because a pool process only passes copies."""
    _read_runs([wait for wait in waits if not wait.run])
    _find_periods(
        {wait: wait.run for wait in waits if wait.run and wait.missing and not (wait.periods or wait.problem)}
    )
    found = verdicts.judge(_ask, [period for wait in waits for period in wait.periods])
    for wait in waits:
        if wait.periods:
            _accept_successes(wait, found)
    return waits


def _accept_successes(wait: Wait, found: Mapping[Period, Verdict]) -> None:
    remaining, missing = [], {}
    for period in wait.periods:
        task, verdict = period.task, found.get(period)
        if verdict and verdict.is_ready:
            assert verdict.run is not None
            wait.accepted.append(results.Accepted(task.id, task.name, verdict.run.id, verdict.run.scheduled_for))
        else:
            remaining.append(period)
            missing[task.name] = _describe(task, verdict) if verdict else UNCHECKED
    wait.periods, wait.missing = remaining, missing


def _describe(task: TaskRow, verdict: Verdict) -> str:
    """Return why a task is not up to date. It names no other task, because the wait's readers may not see that."""
    if verdict.run is None:
        return NO_RUN
    if not verdict.is_earlier:
        return verdict.run.state
    whose = "its run" if verdict.task.id == task.id else "an upstream run"
    return f"{whose} for {format_time(verdict.run.planned_for or verdict.run.scheduled_for)} is {verdict.run.state}"


def _read_runs(waits: Sequence[Wait]) -> None:
    rows = reading.read_each(_ask, _RUNS, {(wait.task_id, wait.slot, wait.run_id) for wait in waits})
    for wait in waits:
        wait.run = next(iter(rows.get((wait.task_id, wait.slot, wait.run_id), ())), None)


def _find_periods(runs: Mapping[Wait, WaitingRunRow]) -> None:
    absent: set[int] = set()

    def ask(query: reading.Query) -> list[Sequence[Any]]:
        answers = []
        for shard in range(shards.count()):
            if (rows := _ask(shard, query)) is None:
                absent.add(shard)
            else:
                answers.append(rows)
        return answers

    tasks = awaited.find(ask, {key for wait in runs for key in (*wait.keys, str(wait.task_id))})
    ready = {}
    for wait, run in runs.items():
        named = {key: tasks.get(key, awaited.Scope.of_task(run)) for key in wait.keys}
        own = _first_of_wait(wait, tasks)
        if absent and not (own and not own.predecessor_id and all(_is_certain(each, tasks) for each in named.values())):
            continue
        if unknown := [awaited.unknown(key) for key, task in named.items() if task is None]:
            wait.problem = f"{' '.join(unknown)} Edit the waiting task, with a key that can read all its tasks."
        else:
            ready[wait] = [task for task in named.values() if task]
    questions = {wait: [_starts(runs[wait], task, tasks) for task in found] for wait, found in ready.items()}
    all_questions = {each for lists in questions.values() for each in chain(*lists)}
    starts = reading.read_each(_ask, reading.RUNS_BETWEEN, all_questions)
    for wait, found in ready.items():
        if not all(each in starts for each in chain(*questions[wait])):
            continue
        try:
            _set_periods(wait, runs[wait], [_period(wait, runs[wait], task, tasks, starts) for task in found])
        except times.SCHEDULE_ERRORS:
            wait.problem = "The scheduled times of an awaited task cannot be computed. Check its schedule."


def _set_periods(wait: Wait, run: WaitingRunRow, periods: list[Period]) -> None:
    if own := periods[0].own:
        wait.period_end = times.period_end(own, times.time_of(run, own))
    wait.periods, wait.due_at = periods, max(period.due_at for period in periods)


def _first_of_wait(wait: Wait, tasks: awaited.Tasks) -> TaskRow | None:
    task = tasks.by_id.get(wait.task_id)
    return task and tasks.first_of(task)


def _starts(run: WaitingRunRow, task: TaskRow, tasks: awaited.Tasks) -> list[tuple[UUID, datetime, datetime]]:
    """Return the questions that find a manual run in a task's chain which has started the wait too."""
    slot = run.scheduled_for
    return [(each.id, slot, slot) for each in tasks.chain_of(task)] if times.is_manual(slot) else []


def _is_certain(task: TaskRow | None, tasks: awaited.Tasks) -> bool:
    """Return whether an unavailable shard can have neither another task of this name, nor the start of its chain."""
    return task is not None and task.state != TaskState.COMPLETED and tasks.first_of(task).predecessor_id is None


def _period(
    wait: Wait, run: WaitingRunRow, task: TaskRow, tasks: awaited.Tasks, starts: Mapping[reading.Question, list[RunRow]]
) -> Period:
    shares_start = any(starts[question] for question in _starts(run, task, tasks))
    own = _first_of_wait(wait, tasks)
    return Period(
        tasks=tasks,
        task=task,
        own=own,
        ahead=wait.ahead,
        wait_time=run.scheduled_for if shares_start else times.time_of(run, own),
        previous_time=run.previous_time,
        previous_end=run.previous_end,
        opened_at=run.opened_at,
        shares_start=shares_start,
    )


def _ask(shard: int, query: reading.Query) -> Sequence[Any] | None:
    def step() -> Sequence[Any]:
        with db.statement() as session:
            return query(session)

    try:
        return availability.attempt(shard, step)
    except errors.Unavailable:
        return None


# A target does not learn the microsecond that distinguishes the slot of a manual run.
# The timeout starts again with a retry.
_RUNS = reading.Statement[WaitingRunRow](f"""
    SELECT position, run.* FROM {reading.WANTED.format("uuid")} (task, slot, id, position), LATERAL (
        SELECT own.scheduled_for, planned_for, wait_scope, tasks.queue, labels, attempt_start,
            greatest(fired_at, retried_at) AS opened_at,
            CASE WHEN timeout = default_timeout THEN timeout END AS default_timeout,
            least(attempt_start, (
                SELECT min(started_at) FROM attempts
                WHERE run_id = own.id AND scheduled_for = own.scheduled_for
                    AND started_at >= coalesce(own.retried_at, '-infinity')
            )) AS first_start,
            coalesce(previous.scheduled_for, created_at) AS previous_time,
            coalesce(previous.finished_at, created_at) AS previous_end
        FROM runs AS own JOIN tasks ON tasks.id = task
        CROSS JOIN coalesce(attempt_started_at, statement_timestamp()) AS attempt_start
        LEFT JOIN LATERAL (
            SELECT scheduled_for, finished_at FROM runs
            WHERE task_id = task AND scheduled_for < slot AND state IN ('succeeded', 'failed')
                AND (trigger <> 'manual' OR own.trigger = 'manual')
            ORDER BY scheduled_for DESC LIMIT 1
        ) AS previous ON true
        WHERE own.id = wanted.id
            AND own.scheduled_for BETWEEN slot AND slot + {db.interval(timedelta(milliseconds=1))}
        OFFSET 0
    ) AS run
""")  # noqa: S608 - constants
