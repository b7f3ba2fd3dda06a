"""Retry many failed runs at once. Due runs stay on time meanwhile.

Retried runs use at most half of the processes of a queue, and none while other runs wait for a process: see
`app.runs.limits`. If a task has its own limit, that limit applies instead, and its due runs start first. The overlap
policies ignore retried runs, unless the retry has `respect_overlap`.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from itertools import chain
from typing import Any
from uuid import UUID

from sqlalchemy import (
    CompoundSelect,
    DateTime,
    Integer,
    Select,
    Text,
    Uuid,
    case,
    exists,
    func,
    select,
    text,
    true,
    tuple_,
    union_all,
    update,
)
from sqlalchemy.orm import Session

from app import db, queries, settings, shards
from app.access import audit_log
from app.db import run_conditions
from app.dispatch import early_firing
from app.enums import Action, RunState, TaskState
from app.messages import async_queue
from app.models import Run, Target, Task
from app.monitoring import capacities
from app.monitoring.bottlenecks import Capacity
from app.monitoring.statistics import rollups
from app.queries import previews
from app.runs import attempts, limits, manual_retries, other_arguments
from app.tasks import locking
from app.tasks.actions import extra_runs
from app.tasks.warnings import consequences

MAX_RUNS = 10_000
"""Maximum number of runs that one call retries."""

ASYNC_RUNS = 100
"""How many retried runs may execute at once in each queue if they occupy no process of ours, because their targets are
coroutine functions or belong to another app."""


@dataclass(frozen=True, kw_only=True)
class Selection:
    """Failed runs of one task or of one cause, with slots in a period."""

    since: datetime
    until: datetime
    task_id: UUID | None = None
    cause: str | None = None


@dataclass(frozen=True, kw_only=True)
class RetryResult:
    """How many runs were retried, and whether more than MAX_RUNS match."""

    runs: int
    more: bool
    warnings: Sequence[str] = ()


@dataclass(frozen=True, kw_only=True)
class Count(RetryResult):
    """How many runs a call would retry, and how many of them were already repeated with other arguments."""

    repeated: int


@dataclass(frozen=True, kw_only=True)
class DryResult(Count):
    """The runs that a call would retry."""

    items: list[dict[str, Any]]
    as_of: datetime


def retry_one(
    session: Session,
    now: datetime,
    run_id: UUID,
    args: list[Any] | None = None,
    kwargs: dict[str, Any] | None = None,
    *,
    tag: str | None = None,
) -> Run:
    """Retry a failed or cancelled run, or execute a skipped one.

    If `args` or `kwargs` are given, start a new run of its task with these arguments instead. The other argument is
    copied from the given run. Raise the errors of `attempts.retry`, `extra_runs.backfill` and `extra_runs.run`.
    """
    has_arguments = args is not None or kwargs is not None
    # only the state is read, because `attempts.retry` must see the run as it is after locking it
    if not has_arguments and not session.scalar(select(run_conditions.IS_LEFT_OUT).where(Run.id == run_id)):
        early_firing.hold_off(session, run_id)
        return attempts.retry(session, now, run_id, tag=tag)
    old = queries.run(session, run_id).run
    run_conditions.require_tag(old, tag)
    if not has_arguments:
        is_skipped = (*run_conditions.is_attempt(run_conditions.reference(old)), run_conditions.IS_LEFT_OUT)
        locking.lock(session, old.task_id)  # before the run, as everywhere
        db.execute(session, update(Run).where(*is_skipped).values(before_retry=text(manual_retries.SNAPSHOT)), {})
        extra_runs.backfill(session, now, old.task_id, [old.scheduled_for], old.id)
        session.refresh(old)
        return old
    return extra_runs.run(
        session,
        now,
        old.task_id,
        old.args if args is None else args,
        old.kwargs if kwargs is None else kwargs,
        shown=old,
    )


def retry(  # noqa: PLR0913 - one for each option
    session: Session,
    now: datetime,
    *,
    run_ids: Collection[UUID] | None = None,
    as_of: datetime | None = None,
    per_second: float | None = None,
    respect_overlap: bool = False,
    only_latest: bool = False,
    skip_repeated: bool = False,
    dry_run: bool = False,
    **filters: Any,
) -> RetryResult:
    """Retry the failed runs that match the filters of `queries.runs`, oldest first. A dry run only names them.

    Runs of deleted tasks are left out. `per_second` is the number of runs that start per second. With
    `respect_overlap`, the runs of a task execute one at a time, unless it allows overlaps.
    """
    query = _retriable(**filters).where(previews.run_had_ended(as_of))
    if run_ids is not None:
        query = query.where(Run.id.in_(run_ids))
    if only_latest:  # of each task
        latest = query.with_only_columns(Run.task_id, func.max(Run.scheduled_for)).group_by(Run.task_id)
        query = query.where(tuple_(Run.task_id, Run.scheduled_for).in_(latest.correlate(None)))
    if skip_repeated:
        query = query.where(~other_arguments.is_repeated())
    query = query.order_by(Run.scheduled_for, Run.id)
    if dry_run:
        return _preview(session, now, query)
    runs = _lock(session, query)
    if runs:
        _retry(session, now, runs[:MAX_RUNS], per_second, respect_overlap=respect_overlap)
    warnings = consequences.of_retried(session, runs[:MAX_RUNS], now)
    return RetryResult(runs=min(len(runs), MAX_RUNS), more=len(runs) > MAX_RUNS, warnings=warnings)


def _preview(session: Session, now: datetime, query: Select[Run]) -> DryResult:
    is_repeated = other_arguments.is_repeated().label("is_repeated")
    columns = query.with_only_columns(Run.id, Run.task_id, Run.task_name, Run.scheduled_for, is_repeated)
    by_shard = shards.ask_each(session, lambda each: each.execute(columns.limit(MAX_RUNS + 1)).all())
    named = sorted(chain.from_iterable(by_shard), key=lambda row: (row.scheduled_for, row.id))
    items = [row._asdict() for row in named[:MAX_RUNS]]
    repeated = sum(item.pop("is_repeated") for item in items)
    return DryResult(runs=len(items), more=len(named) > MAX_RUNS, repeated=repeated, items=items, as_of=now)


def _lock(session: Session, query: Select[Run]) -> Sequence[Any]:
    """Lock the first runs of a query. Return each with the queue of its retry, and whether it occupies no process."""
    # as in `outbox`, a run with its own arguments keeps its target, and others get the present one of their task
    has_arguments = Run.args.is_not(None) | Run.kwargs.is_not(None)
    target = case((has_arguments, Run.target), else_=Task.target)
    queue = case((has_arguments, Run.queue), else_=Task.queue).label("queue")
    is_async = (capacities.of(target) == Capacity.LOOPS).label("is_async")
    joined = query.join(Task, Task.id == Run.task_id).outerjoin(Target, Target.name == target)
    rows = joined.with_only_columns(Run.id, Run.task_id, Run.scheduled_for, Run.attempt, Run.task_name, queue, is_async)
    return session.execute(rows.limit(MAX_RUNS + 1).with_for_update(of=Run, skip_locked=True)).all()


def count_matching(session: Session, **filters: Any) -> Count:
    """Return the number of runs that `retry` would retry. It is quicker than a dry run, which names them."""
    return _total(shards.ask_each(session, lambda each: each.execute(_numbers(_retriable(**filters))).one()))


def count(session: Session, selections: Sequence[Selection]) -> list[Count]:
    """Return the number of runs that `retry` would retry for each selection, with one statement per shard."""
    if not selections:
        return []
    parameters = db.table_values(
        "selected",
        position=range(len(selections)),
        since=(each.since for each in selections),
        until=(each.until for each in selections),
        task_id=(each.task_id for each in selections),
        cause=(each.cause for each in selections),
    )
    by_shard = shards.ask_each(session, lambda each: sorted(each.execute(_count_selections(), parameters)))
    return [_total(rows) for rows in zip(*by_shard, strict=True)]


def _total(by_shard: Sequence[Any]) -> Count:
    runs = sum(row.runs for row in by_shard)
    repeated = sum(row.repeated for row in by_shard)
    return Count(runs=min(runs, MAX_RUNS), more=runs > MAX_RUNS, repeated=min(repeated, MAX_RUNS))


@cache
def _count_selections() -> CompoundSelect[int, int, int]:
    time = DateTime(timezone=True)
    selected = db.parameter_table("selected", position=Integer(), since=time, until=time, task_id=Uuid(), cause=Text())
    period = {"since": selected.c.since, "until": selected.c.until}
    of_task = _numbers(_retriable(task_id=selected.c.task_id, **period).correlate(selected)).lateral()
    of_cause = _numbers(_retriable(cause=selected.c.cause, **period).correlate(selected)).lateral()
    return union_all(
        select(selected.c.position, of_task)
        .join_from(selected, of_task, true())
        .where(selected.c.task_id.is_not(None)),
        select(selected.c.position, of_cause).join_from(selected, of_cause, true()).where(selected.c.task_id.is_(None)),
    )


def _retriable(**filters: Any) -> Select[Run]:
    """Return a query for failed runs whose tasks are not deleted."""
    is_deleted = exists().where(Task.id == Run.task_id, Task.state == TaskState.DELETED).correlate(Run)
    return queries.matching_runs(**filters | {"state": RunState.FAILED}).where(~is_deleted)


def _numbers(query: Select[Run]) -> Select[int, int]:
    """Return a query for the numbers of runs and of repeated runs, which stops counting after MAX_RUNS."""
    is_repeated = other_arguments.is_repeated().label("is_repeated")
    runs = query.with_only_columns(Run.id, is_repeated).limit(MAX_RUNS + 1).subquery()
    return select(func.count().label("runs"), func.count().filter(runs.c.is_repeated).label("repeated"))


def _retry(session: Session, now: datetime, runs: Any, per_second: float | None, *, respect_overlap: bool) -> None:
    limit_names = _set_limits(session, now, {(run.queue, run.is_async) for run in runs})
    interval = timedelta(seconds=1 / per_second) if per_second else timedelta(0)
    retried_runs = db.table_values(
        "chosen",
        id=(run.id for run in runs),
        slot=(run.scheduled_for for run in runs),
        retry_at=(now + index * interval for index in range(len(runs))),
        limit=(limit_names[run.queue, run.is_async] for run in runs),
    )
    db.join_by_key(session)
    attempts.archive(session, [run_conditions.reference(run) for run in runs])
    values = {"priority": run_conditions.LOWEST_PRIORITY, "respect": respect_overlap, "now": now}
    db.execute(session, _RETRY, retried_runs | values)
    rollups.reopen(session, [run.scheduled_for for run in runs])  # the rollups of their minutes may have been closed
    before_after = ({"state": str(RunState.FAILED)}, {"state": str(RunState.RETRYING)})
    audit_log.record(session, now, Action.RETRY, runs, [before_after] * len(runs), Run)


def _set_limits(session: Session, now: datetime, kinds: Collection[tuple[str, bool]]) -> dict[tuple[str, bool], str]:
    """Set the limits for retried runs. Return their names by queue, and by whether they are for coroutine functions."""
    names = {}
    for queue, is_async in sorted(kinds):
        names[queue, is_async] = limits.RETRY_PREFIX + (async_queue(queue) if is_async else queue)
        concurrency = ASYNC_RUNS if is_async or queue in settings.load().external_queues else None
        limits.save(session, now, names[queue, is_async], {"concurrency": concurrency, "per_second": None})
    return names


_RETRY = text(f"""
    UPDATE runs
    SET state = 'retrying',
        retry_at = chosen.retry_at,
        retried_at = :now,
        before_retry = {manual_retries.SNAPSHOT},
        finished_at = NULL,
        expires_at = NULL,
        "limit" = chosen."limit",
        priority = :priority,
        respects_overlap = :respect AND (SELECT overlap <> 'allow' FROM tasks WHERE tasks.id = task_id)
    FROM unnest(
        CAST(:chosen_id AS uuid[]),
        CAST(:chosen_slot AS timestamptz[]),
        CAST(:chosen_retry_at AS timestamptz[]),
        CAST(:chosen_limit AS text[])
    ) AS chosen (id, slot, retry_at, "limit")
    WHERE runs.id = chosen.id AND runs.scheduled_for = chosen.slot
""")  # noqa: S608 - a constant
