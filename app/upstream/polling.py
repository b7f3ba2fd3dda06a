"""Checks running waits. The number of statements depends on the shards, and not on the number of waits."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import chain
from typing import Any
from uuid import UUID

from sqlalchemy import text

from app import db, errors, shards
from app.enums import RunState, TaskState
from app.shards import availability
from app.upstream import awaited, periods, reading, results
from app.upstream.periods import Period

UNCHECKED = "unknown, because its database is unavailable"
NO_RUN = "no run in this period"


@dataclass(eq=False, kw_only=True)
class Wait:
    """An attempt of a wait, and its progress."""

    task_id: UUID
    run_id: UUID
    slot: datetime
    keys: list[str]
    missing: dict[str, str]
    """The state of each task that has not succeeded yet."""
    run: Any = None
    """Its row of `_RUNS`."""
    periods: list[Period] = field(default_factory=list)
    """Those of the missing tasks. Each attempt looks up the names once."""
    accepted: list[results.Accepted] = field(default_factory=list)
    problem: str | None = None
    """Why it cannot succeed."""

    @property
    def earlier_seconds(self) -> float:
        """The part of its timeout that had passed before this attempt."""
        return float(self.run.earlier.total_seconds()) if self.run else 0.0


@db.relayed
def poll(waits: list[Wait]) -> list[Wait]:
    """Update waits. They are returned too, because a pool process only passes copies."""
    _read_runs([wait for wait in waits if not wait.run])
    _find_periods([wait for wait in waits if wait.run and wait.missing and not (wait.periods or wait.problem)])
    counting = reading.read_counting_runs(_ask, [period for wait in waits for period in wait.periods])
    for wait in waits:
        if wait.periods:
            _accept_successes(wait, counting)
    return waits


def _accept_successes(wait: Wait, counting: Mapping[Period, Sequence[Any]]) -> None:
    remaining, missing = [], {}
    for period in wait.periods:
        run = periods.decisive(counting.get(period, ()))
        if run and run.state == RunState.SUCCEEDED:
            wait.accepted.append(results.Accepted(period.task_id, period.name, run.id, run.scheduled_for))
            continue
        remaining.append(period)
        if run:
            missing[period.name] = str(run.state)
        else:
            missing[period.name] = NO_RUN if period in counting else UNCHECKED
    wait.periods, wait.missing = remaining, missing


def _read_runs(waits: Sequence[Wait]) -> None:
    rows = reading.read_each(_ask, _RUNS, {(wait.task_id, wait.slot, wait.run_id) for wait in waits})
    for wait in waits:
        wait.run = next(iter(rows.get((wait.task_id, wait.slot, wait.run_id), ())), None)


def _find_periods(waits: Sequence[Wait]) -> None:
    absent: set[int] = set()

    def ask(query: reading.Query) -> list[Sequence[Any]]:
        answers = []
        for shard in range(shards.count()):
            if (rows := _ask(shard, query)) is None:
                absent.add(shard)
            else:
                answers.append(rows)
        return answers

    repeats = {str(wait.task_id) for wait in waits if periods.is_repeat(wait.run)}
    tasks = awaited.find(ask, {key for wait in waits for key in wait.keys} | repeats)
    ready = {}
    for wait in waits:
        named = {key: tasks.get(key, awaited.Scope.of_task(wait.run)) for key in wait.keys}
        own = [tasks.by_id.get(wait.task_id)] if periods.is_repeat(wait.run) else []
        if absent and not all(_is_certain(task, tasks) for task in (*named.values(), *own)):
            continue
        if unknown := [awaited.unknown(key) for key, task in named.items() if task is None]:
            wait.problem = f"{' '.join(unknown)} Edit the waiting task, with a key that can read all its tasks."
        else:
            ready[wait] = list(named.values())
    questions = {wait: [_starts(wait, task, tasks) for task in found] for wait, found in ready.items()}
    all_questions = {each for lists in questions.values() for each in chain(*lists)}
    starts = reading.read_each(_ask, reading.RUNS_BETWEEN, all_questions)
    for wait, found in ready.items():
        if not all(each in starts for each in chain(*questions[wait])):
            continue
        try:
            wait.periods = [_period(wait, task, tasks, starts) for task in found]
        except periods.SCHEDULE_ERRORS:
            wait.problem = "The scheduled times of an awaited task cannot be computed. Check its schedule."


def _starts(wait: Wait, task: Any, tasks: awaited.Tasks) -> list[tuple[UUID, datetime, datetime]]:
    """Return the questions that find a manual run in a task's chain which has started the wait too."""
    slot = wait.run.scheduled_for
    return [(each.id, slot, slot) for each in tasks.chain_of(task)] if periods.is_manual(slot) else []


def _is_certain(task: Any, tasks: awaited.Tasks) -> bool:
    """Return whether an unavailable shard can have neither another task of this name, nor the start of its chain."""
    return bool(task) and task.state != TaskState.COMPLETED and tasks.first_of(task).predecessor_id is None


def _period(wait: Wait, task: Any, tasks: awaited.Tasks, starts: Mapping[Any, list[Any]]) -> Period:
    shares_start = any(starts[question] for question in _starts(wait, task, tasks))
    own = tasks.by_id.get(wait.task_id)
    return Period(
        name=task.name,
        task_id=task.id,
        first=tasks.first_of(task),
        at=wait.run.scheduled_for if shares_start else periods.time_of(wait.run, own and tasks.first_of(own)),
        previous_end=wait.run.previous_end,
        opened_at=wait.run.opened_at,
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
# The timeout starts again with a manual retry.
_RUNS = text(f"""
    SELECT position, run.* FROM {reading.WANTED.format("uuid")} (task, slot, id, position), LATERAL (
        SELECT scheduled_for, planned_for, wait_scope, tasks.queue, labels, greatest(fired_at, retried_at) AS opened_at,
            greatest('0', coalesce(attempt_started_at, statement_timestamp()) - (
                SELECT min(started_at) FROM attempts
                WHERE run_id = own.id AND scheduled_for = own.scheduled_for
                    AND started_at >= coalesce(own.retried_at, '-infinity')
            )) AS earlier,
            coalesce((
                SELECT finished_at FROM runs
                WHERE task_id = task AND scheduled_for < slot AND state IN ('succeeded', 'failed')
                    AND (trigger <> 'manual' OR own.trigger = 'manual')
                ORDER BY scheduled_for DESC LIMIT 1
            ), created_at) AS previous_end
        FROM runs AS own JOIN tasks ON tasks.id = task
        WHERE own.id = wanted.id AND scheduled_for BETWEEN slot AND slot + {db.interval(timedelta(milliseconds=1))}
        OFFSET 0
    ) AS run
""")  # noqa: S608 - constants
