"""Checks running waits. The number of statements depends on the shards, and not on the number of waits."""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import chain
from typing import Any
from uuid import UUID

from sqlalchemy import TextClause, text
from sqlalchemy.orm import Session

from app import db, errors, shards
from app.enums import RunState, TaskState
from app.models import IS_REPEAT, old_rows
from app.shards import availability
from app.upstream import awaited, periods
from app.upstream.periods import Period

UNCHECKED = "unknown, because its database is unavailable"

MAX_REPAIRS = 10
"""The latest manual runs of a period that are read."""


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
    states = _read_states([period for wait in waits for period in wait.periods])
    for wait in waits:
        if wait.periods:
            wait.periods = [period for period in wait.periods if states.get(period) != RunState.SUCCEEDED]
            wait.missing = {period.name: states.get(period, UNCHECKED) for period in wait.periods}
    return waits


def _read_runs(waits: Sequence[Wait]) -> None:
    rows = _read_each(_RUNS, {(wait.task_id, wait.slot, wait.run_id) for wait in waits})
    for wait in waits:
        wait.run = next(iter(rows.get((wait.task_id, wait.slot, wait.run_id), ())), None)


def _find_periods(waits: Sequence[Wait]) -> None:
    absent: set[int] = set()

    def ask(query: Callable[[Session], Sequence[Any]]) -> list[Sequence[Any]]:
        answers = []
        for shard in range(shards.count()):
            try:
                answers.append(_ask(shard, query))
            except errors.Unavailable:
                absent.add(shard)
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
    starts = _read_each(_RUNS_BETWEEN, {each for lists in questions.values() for each in chain(*lists)})
    for wait, found in ready.items():
        if not all(each in starts for each in chain(*questions[wait])):
            continue
        try:
            wait.periods = [_period(wait, task, tasks, starts) for task in found]
        except (errors.Invalid, errors.TooSlow, ValueError, OverflowError):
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
        shares_start=shares_start,
    )


def _read_states(wanted: Sequence[Period]) -> dict[Period, str]:
    """Return the state of each awaited task, unless a shard that it needs is unavailable."""
    spans = {period: (period.first.id, period.due_by, period.end) for period in wanted}
    nearest = _read_each(_NEAREST_RUNS, set(spans.values()))
    chosen = {period: period.choose(nearest[span]) for period, span in spans.items() if span in nearest}
    spans = {}
    for period, runs in chosen.items():
        if period.task_id != period.first.id or period.shares_start:
            slots = [period.at, period.end, *(run.scheduled_for for run in runs)]
            spans[period] = period.task_id, min(slots), max(slots)
    downstream = _read_each(_RUNS_BETWEEN, set(spans.values()))
    for period, span in spans.items():
        first_runs = chosen.pop(period)
        if span in downstream:
            chosen[period] = period.choose_downstream(first_runs, downstream[span])
    return {period: periods.describe(runs) for period, runs in chosen.items()}


def _read_each(statement: TextClause, questions: Collection[tuple[UUID, datetime, Any]]) -> dict[Any, list[Any]]:
    """Return the rows for each task and its two values. Omit those whose shard is unavailable."""
    by_shard = defaultdict(list)
    for question in questions:
        by_shard[shards.of_task(question[0])].append(question)
    answers: dict[Any, list[Any]] = {}
    for shard, own in by_shard.items():
        with suppress(errors.Unavailable):
            rows = _ask(shard, partial(_execute, statement, own))
            answers |= {question: [] for question in own}
            for row in rows:
                answers[own[row.position - 1]].append(row)
    return answers


def _execute(statement: TextClause, questions: Sequence[Any], session: Session) -> Sequence[Any]:
    ids, times, others = map(list, zip(*questions, strict=True))
    return db.execute(session, statement, {"ids": ids, "times": times, "others": others}).all()


def _ask(shard: int, query: Callable[[Session], Sequence[Any]]) -> Sequence[Any]:
    def step() -> Sequence[Any]:
        with db.statement() as session:
            return query(session)

    return availability.attempt(shard, step)


_WANTED = "unnest(CAST(:ids AS uuid[]), CAST(:times AS timestamptz[]), CAST(:others AS {}[])) WITH ORDINALITY AS wanted"

# A target does not learn the microsecond that distinguishes the slot of a manual run.
# The timeout starts again with a manual retry.
_RUNS = text(f"""
    SELECT position, run.* FROM {_WANTED.format("uuid")} (task, slot, id, position), LATERAL (
        SELECT scheduled_for, planned_for, wait_scope, tasks.queue, labels,
            greatest('0', coalesce(attempt_started_at, statement_timestamp()) - (
                SELECT min(started_at) FROM attempts
                WHERE run_id = own.id AND scheduled_for = own.scheduled_for
                    AND started_at >= coalesce({old_rows.retried_at("own")}, '-infinity')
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

_COLUMNS = "scheduled_for, planned_for, finished_at, state, reason, trigger, missed"
_ALL_OF_TASK = f"SELECT {_COLUMNS} FROM runs WHERE task_id = task"  # noqa: S608 - constants
_OF_TASK = f"{_ALL_OF_TASK} AND kwargs IS NULL"
_DUE = f"{_OF_TASK} AND trigger <> 'manual' AND scheduled_for <= due_by"
_REPEATS = f"{_ALL_OF_TASK} AND {IS_REPEAT} AND scheduled_for > {{since}}"

# The latest due run, the run that it may have overlapped, the next run, and the manual runs and repeats since then.
_NEAREST_RUNS = text(f"""
    SELECT position, run.* FROM {_WANTED.format("timestamptz")} (task, due_by, until, position), LATERAL (
        WITH due AS ({_DUE} ORDER BY scheduled_for DESC LIMIT 1),
        overlapped AS (
            {_DUE} AND (SELECT reason FROM due) = 'overlap' AND reason IS DISTINCT FROM 'overlap'
            ORDER BY scheduled_for DESC LIMIT 1
        )
        TABLE due UNION ALL TABLE overlapped
        UNION ALL ({_OF_TASK} AND trigger = 'schedule' AND scheduled_for > due_by ORDER BY scheduled_for LIMIT 1)
        UNION ALL (
            {_OF_TASK} AND trigger = 'manual' AND scheduled_for < until
                AND scheduled_for > coalesce(
                    (SELECT scheduled_for FROM due WHERE reason IS DISTINCT FROM 'overlap'),
                    (SELECT scheduled_for FROM overlapped),
                    '-infinity'
                )
            ORDER BY scheduled_for DESC LIMIT {MAX_REPAIRS}
        )
        UNION ALL ({_REPEATS.format(since="coalesce((SELECT scheduled_for FROM due), '-infinity')")})
    ) AS run
    ORDER BY scheduled_for
""")  # noqa: S608 - constants

# A run with its own arguments counts only if it has started the wait, or repeats a run that counts.
_RUNS_BETWEEN = text(f"""
    SELECT position, run.* FROM {_WANTED.format("timestamptz")} (task, since, until, position), LATERAL (
        (
            {_ALL_OF_TASK} AND (kwargs IS NULL OR scheduled_for = since) AND scheduled_for BETWEEN since AND until
            ORDER BY scheduled_for DESC LIMIT {3 * MAX_REPAIRS}
        )
        UNION ALL ({_REPEATS.format(since="since")})
    ) AS run
""")  # noqa: S608 - constants
