"""SQL conditions that identify runs by id, slot and attempt. The slot determines the partition."""

from collections.abc import Collection, Iterable, Sequence
from typing import Any
from uuid import UUID

from sqlalchemy import (
    ColumnElement,
    DateTime,
    FromClause,
    Integer,
    Row,
    Select,
    SmallInteger,
    SQLColumnExpression,
    TableValuedAlias,
    Text,
    Uuid,
    case,
    false,
    func,
    literal_column,
    select,
)
from sqlalchemy.types import TypeEngine

from app import db, errors
from app.enums import Reason, RunState, Trigger, Wait
from app.messages import RunReference
from app.models import Run

LOWEST_PRIORITY = -1
"""The priority of runs that were retried together with many others. Due runs go first and do not wait for them."""

ATTEMPT_ARRAYS = "CAST(:wanted_id AS uuid[]), CAST(:wanted_slot AS timestamptz[]), CAST(:wanted_attempt AS smallint[])"
"""The parameters from `attempts_values`, as arguments of `unnest` in SQL text."""

IS_MANUAL_RETRY = "(runs.respects_overlap IS NOT NULL)"
"""`Run.is_manual_retry`, for SQL text."""

WAS_RESUMED = "(retried_at IS NOT NULL AND respects_overlap IS NULL)"
"""As SQL text: Punctual has retried this wait, and no person since."""

IS_DONE = "(CASE state WHEN 'skipped' THEN reason IS NOT DISTINCT FROM 'nothing_to_do' ELSE state = 'succeeded' END)"
"""As SQL text: the run has succeeded, or had nothing to do. Both show that its task works."""

HAS_OUTCOME = f"(state = 'failed' OR {IS_DONE})"
"""As SQL text: the run has failed, or is done."""

IS_LEFT_OUT = (Run.state == RunState.SKIPPED) & Run.reason.is_distinct_from(Reason.NOTHING_TO_DO)
"""The run was skipped without an execution."""

MAX_DEPTH = 200
"""Levels of nesting from which a result is truncated, because Python could not read it."""

READABLE_RESULT = f"""
    CASE WHEN jsonb_path_exists(cause.result, 'strict $.**{{{MAX_DEPTH}}}') THEN jsonb_build_object(
        'truncated', true, 'size', length(CAST(cause.result AS text)), 'start', left(CAST(cause.result AS text), 1000)
    ) ELSE cause.result END
"""
"""As SQL text: the result of a row with the alias `cause`, for another run."""

IS_HELD_BY_APP = func.coalesce(Run.app_holds_until >= func.statement_timestamp(), false())
"""For a queued run: a worker of a connected app has its message, so no copy is needed."""

IS_LEFT_TO_FIRING = Run.resends.is_(None)
"""For a pending run of another app: the process that fired it may have sent it, without reserving it."""


def reference(run: Run | Row[*tuple[Any, ...]]) -> RunReference:
    """Return a reference to the current attempt of a run."""
    return RunReference(task=run.task_id, run=run.id, slot=run.scheduled_for, attempt=run.attempt)


def tag(run: Run) -> str:
    """Return the ETag of a run: a text that changes whenever the state of the run changes."""
    return f"{run.state}.{run.attempt}" if run.cancel_reason is None else f"{run.state}.{run.attempt}.cancelling"


def require_tag(run: Run, expected: str | None) -> None:
    """Raise PreconditionFailed if the run's current tag is not `expected`. None accepts any tag."""
    if expected is not None and expected != tag(run):
        raise errors.PreconditionFailed


def is_attempt(reference: RunReference) -> tuple[Any, ...]:
    """Return the conditions that select a run if the referenced attempt is its current one."""
    return Run.id == reference.run, Run.scheduled_for == reference.slot, Run.attempt == reference.attempt


def attempts_table(**extra: TypeEngine[Any]) -> TableValuedAlias:
    """Return a table of run references to join with. Its rows are parameters, which `attempts_values` returns.

    `extra` are the types of additional columns.
    """
    return db.parameter_table("wanted", id=Uuid(), slot=DateTime(timezone=True), attempt=SmallInteger(), **extra)


def attempts_values(references: Sequence[RunReference], **extra: Iterable[Any]) -> dict[str, list[Any]]:
    """Return the parameters for the table that `attempts_table` returns.

    Its rows are sorted by id. A statement looks up one after the other, and so locks the runs like `db.lock_rows`.
    """
    columns = db.table_values(
        "wanted",
        id=(reference.run for reference in references),
        slot=(reference.slot for reference in references),
        attempt=(reference.attempt for reference in references),
        **extra,
    )
    order = sorted(range(len(references)), key=lambda index: references[index].run.int)
    return {name: [values[index] for index in order] for name, values in columns.items()}


def is_in(references: FromClause) -> Any:
    """Return the condition that the current attempt of a run is in the table."""
    return (
        (Run.id == references.c.id) & (Run.scheduled_for == references.c.slot) & (Run.attempt == references.c.attempt)
    )


def is_in_with_state(references: FromClause, states: Collection[RunState]) -> Any:
    """Return the condition that the current attempt of a run is in the table, and the run in one of these states.

    The CASE makes PostgreSQL look up each run by its primary key and compare the state afterwards. Without it,
    PostgreSQL would first scan for all runs in a state or period. It would expect only a handful of them, because a
    burst fills and empties the table of runs within seconds, so that its statistics are wrong.
    """
    return is_in(references) & case((Run.attempt == references.c.attempt, Run.state)).in_(_literals(states))


def in_state(*states: RunState) -> ColumnElement[bool]:
    """Return the condition that a run is in one of these states. Use it in statements that do not select runs by id.

    The states are literals, because PostgreSQL does not know the values of parameters when it plans a prepared
    statement. With parameters, it could not use a partial index and would read all runs.
    """
    return Run.state.in_(_literals(states))


def _literals(states: Collection[RunState]) -> list[ColumnElement[str]]:
    return [literal_column(f"'{state}'", Text) for state in sorted(states)]


def waits_for(event: Wait) -> ColumnElement[bool]:
    """Return the condition that a run waits for this event, as a literal that matches the partial index."""
    condition: ColumnElement[bool] = Run.waits_for == literal_column(f"'{event}'", Text)
    return condition


def open_runs(run: Any, task_id: SQLColumnExpression[UUID], *conditions: SQLColumnExpression[bool]) -> Select[Any]:
    """Return a subquery for the open runs of a task that its overlap policy considers, see `can_overlap`.

    `task_id` is a column of the outer query. `run` is Run or an alias of it.

    The condition on `finished_at` makes PostgreSQL use `ix_runs_open_task`, which finds the runs of one task. With a
    condition on states it would use an index by state and compare all open runs with each task. With ten thousand
    waiting runs, a burst would then exceed the time limit of a statement.

    The range with equal ends has the same effect. With `=`, PostgreSQL would estimate the number of runs from
    statistics. If most runs belong to one task, it would then search all of them for the runs of each other task.
    """
    is_open = run.finished_at.is_(None) & can_overlap(run)
    return select(literal_column("1", Integer)).where(run.task_id.between(task_id, task_id), is_open, *conditions)


def is_bulk_retry(run: Any) -> ColumnElement[bool]:
    """Return the condition that a run was retried with others. Its limit does not show this: it may be the task's."""
    condition: ColumnElement[bool] = run.priority.is_not_distinct_from(LOWEST_PRIORITY)
    return condition


def can_overlap(run: Any) -> ColumnElement[bool]:
    """Return the condition that the overlap policy considers a run.

    It ignores backfills and runs retried in bulk. A retry with `respect_overlap` counts once it has its turn, so that
    due slots are not skipped because of retries that only wait.
    """
    is_due = (run.trigger != literal_column(f"'{Trigger.BACKFILL}'", Text)) & ~is_bulk_retry(run)
    has_turn = (run.state != RunState.RETRYING) & run.waits_for.is_distinct_from(Wait.RUN)
    return case((run.retry_respects_overlap, has_turn), else_=is_due)


def start_values(started_at: SQLColumnExpression[Any]) -> dict[str, Any]:
    """Return the column values for the start of an attempt, unless it is already recorded."""
    return {
        "started_at": func.coalesce(Run.started_at, started_at),
        "attempt_started_at": func.coalesce(Run.attempt_started_at, started_at),
    }


def requeue_values(state: RunState) -> dict[str, Any]:
    """Return the column values for a run that its worker requeues.

    Its new state is `state`, or cancelled if a cancellation was requested in the meantime.
    """
    is_cancelled = Run.cancel_reason.is_not(None)
    return {
        "state": case((is_cancelled, RunState.CANCELLED), else_=state),
        "reason": Run.cancel_reason,
        "finished_at": case((is_cancelled, func.statement_timestamp())),
    }


def is_cause_of(run: Run) -> ColumnElement[bool]:
    """Return the condition for the upstream run of a run. They share a slot, unless the run repeats another one."""
    if run.trigger == Trigger.MANUAL:
        return Run.id == run.caused_by
    return (Run.id == run.caused_by) & (Run.scheduled_for == run.scheduled_for)
