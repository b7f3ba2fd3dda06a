"""Reads the runs of many tasks and periods at once, with one statement for each shard."""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Generic, TypeVar
from uuid import UUID

from sqlalchemy import TextClause, text
from sqlalchemy.orm import Session

from app import db, shards
from app.db import run_conditions
from app.messages import UPSTREAM_WAIT
from app.models import IS_REPEAT
from app.pipelines.rows import (
    RunRow,
    UnfinishedRow,
)
from app.shards import availability, sessions

MAX_REPAIRS = 10
"""The latest manual runs of a period that are read."""

Query = Callable[[Session], Sequence[Any]]

AskShard = Callable[[int, Query], Sequence[Any] | None]
"""Returns the rows of a query in a shard, or None to leave that shard out."""

Question = tuple[UUID, datetime, datetime | UUID | int]
"""A task and the two values that a statement needs for it."""


Row = TypeVar("Row")


class Statement(Generic[Row]):
    """A statement for `read_each`, with the type of its rows."""

    def __init__(self, sql: str) -> None:
        self.text = text(sql)


def ask_shard(session: Session, shard: int, query: Query) -> Sequence[Any]:
    """Return the rows of a query in a shard. Raise Unavailable, without a wait if another shard has just failed."""
    if shard in shards.others():
        with db.paused(session):  # a caller may continue without the answer
            return availability.attempt(shard, partial(db.run_in_transaction, query))
    return sessions.ask_in(session, shard, query)


def ask_each(session: Session, query: Query) -> list[Sequence[Any]]:
    return [ask_shard(session, shard, query) for shard in (shards.current(), *shards.others())]


def read_each(ask: AskShard, statement: Statement[Row], questions: Collection[Question]) -> dict[Question, list[Row]]:
    """Return the rows for each question, except those of a shard that is left out."""
    by_shard = defaultdict(list)
    for question in questions:
        by_shard[shards.of_task(question[0])].append(question)
    answers: dict[Question, list[Row]] = {}
    for shard, own in by_shard.items():
        rows = ask(shard, partial(_execute, statement.text, own))
        if rows is None:
            continue
        answers |= {question: [] for question in own}
        for row in rows:
            answers[own[row.position - 1]].append(row)
    return answers


def _execute(statement: TextClause, questions: Sequence[Question], session: Session) -> Sequence[Any]:
    ids, times, others = map(list, zip(*questions, strict=True))
    return db.execute(session, statement, {"ids": ids, "times": times, "others": others}).all()


WANTED = "unnest(CAST(:ids AS uuid[]), CAST(:times AS timestamptz[]), CAST(:others AS {}[])) WITH ORDINALITY AS wanted"
"""The questions of `read_each` as a table. Its format takes the type of their last value."""

COLUMNS = f"""
    id, scheduled_for, planned_for, due_at, finished_at, state, reason, trigger, missed, attempt,
    kwargs IS NOT NULL AS has_arguments, {run_conditions.IS_DONE} AS is_done,
    {run_conditions.WAS_RESUMED} AS was_resumed,
    CASE WHEN target = '{UPSTREAM_WAIT}' THEN result END AS wait_result
"""
_ALL_OF_TASK = f"SELECT {COLUMNS} FROM runs WHERE task_id = task"  # noqa: S608 - constants
_OF_TASK = f"{_ALL_OF_TASK} AND kwargs IS NULL"
_DUE = f"{_OF_TASK} AND trigger <> 'manual' AND scheduled_for <= due_by"
_REPEATS = f"{_ALL_OF_TASK} AND {IS_REPEAT} AND scheduled_for > {{since}}"

# The latest due run, the run that it may have overlapped, the next run, and the manual runs and repeats since then.
NEAREST_RUNS = Statement[RunRow](f"""
    SELECT position, run.* FROM {WANTED.format("timestamptz")} (task, due_by, until, position), LATERAL (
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

_BETWEEN = f"""
    SELECT position, run.* FROM {WANTED.format("timestamptz")} (task, since, until, position), LATERAL (
        (
            {_ALL_OF_TASK} AND ({{condition}}) AND scheduled_for BETWEEN since AND until
            ORDER BY scheduled_for DESC LIMIT {3 * MAX_REPAIRS}
        )
        UNION ALL ({_REPEATS.format(since="since")})
    ) AS run
"""  # noqa: S608 - constants

# A run with its own arguments counts only if it has started the wait, or repeats a run that counts.
RUNS_BETWEEN = Statement[RunRow](_BETWEEN.format(condition="kwargs IS NULL OR scheduled_for = since"))
ALL_RUNS_BETWEEN = Statement[RunRow](_BETWEEN.format(condition="true"))

# A finished run is on its way to its downstream task until that has a run. One statement sees it in exactly one place.
# `repaired_at` is the slot of a repeat that has done its work.
_UNFINISHED = f"""
    SELECT position, run.*,
        EXISTS (SELECT FROM due_followers WHERE task_id = task AND slot > since AND slot <= until) AS is_arriving,
        EXISTS (
            SELECT FROM outgoing_outcomes
            WHERE task_id = task AND slot > since AND slot <= until AND run_state = 'succeeded'
        ) AS is_leaving
    FROM {WANTED.format("timestamptz")} (task, since, until, position)
    LEFT JOIN LATERAL (
        SELECT *, (
            SELECT max(scheduled_for) FROM runs
            WHERE task_id = task AND {IS_REPEAT} AND scheduled_for > found.scheduled_for
                AND planned_for = coalesce(found.planned_for, found.scheduled_for) AND {run_conditions.IS_DONE}
        ) AS repaired_at
        FROM ({_OF_TASK} AND scheduled_for > since AND scheduled_for <= until {{choice}}) AS found
        WHERE NOT is_done
    ) AS run ON true
    ORDER BY scheduled_for
"""  # noqa: S608 - constants

UNFINISHED_LAST_RUN = Statement[UnfinishedRow](_UNFINISHED.format(choice="ORDER BY scheduled_for DESC LIMIT 1"))

# Of the manual slots, only one counts that is asked for. OFFSET keeps the lookup by task.
UNFINISHED_RUNS = Statement[UnfinishedRow](
    _UNFINISHED.format(
        choice="""
            AND state NOT IN ('succeeded', 'skipped')
            AND (scheduled_for = date_trunc('milliseconds', scheduled_for) OR until - since = '1 microsecond') OFFSET 0
        """
    )
)
