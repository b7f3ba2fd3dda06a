"""Estimates how long the runs of each task take, for the forecast.

A chore recomputes each estimate from the task's latest runs and ignores the previous estimate, so errors do not
accumulate. The cost does not depend on how many runs have ended: see docs/explanation/decisions/monitoring.md.
"""

from collections.abc import Collection
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import (
    DateTime,
    Double,
    Text,
    Uuid,
    and_,
    bindparam,
    case,
    delete,
    extract,
    func,
    lateral,
    literal,
    select,
    text,
    true,
)
from sqlalchemy.dialects.postgresql import insert as upsert
from sqlalchemy.orm import Session

from app import db, settings
from app.enums import RunState, TaskState
from app.messages import SYSTEM_PREFIX
from app.models import Duration, Run, Task
from punctual import schedule_types

TASKS_PER_CALL = 1_000
"""Maximum number of tasks that one call of `update_estimates` checks."""

ESTIMATES_PER_CALL = 250
"""Maximum number of tasks whose runs one call of `update_estimates` reads."""

MIN_ESTIMATE_AGE = timedelta(minutes=1)
"""The minimum age of an estimate before it is replaced."""

MAX_RUNS_READ = 100
"""Maximum number of runs that are read per task, newest first. Some of them may not have ended."""

MAX_SAMPLES = 8
"""Maximum number of ended runs in an estimate."""

WEIGHT_DECAY = 0.7
"""Weight of a run in the estimate, relative to the weight of the next newer run."""

MAX_RUN_AGE = timedelta(days=40)
"""Maximum age of the runs in an estimate. It is longer than a month, so that monthly tasks have an estimate."""

MIN_SAMPLES = 3
"""Minimum number of runs for which the forecast uses a task's own estimate.

With fewer runs, it uses the mean estimate of all tasks with the same target.
"""

SLOW_FACTOR = 5
"""A task is slow if each of its last SLOW_RUNS runs took more than this many times its usual duration."""

SLOW_RUNS = 3

MIN_SLOW_SECONDS = 1.0
"""Tasks whose runs take fewer seconds than this are never slow."""

MAX_SLOW_AGE = timedelta(days=1)
"""Tasks that have not run for longer than this are not reported as slow."""

MAX_COMPARED_TASKS = 50
"""Maximum number of tasks that one call of `slow_tasks` checks. It chooses those with the longest runs."""

FIRST_ID = UUID(int=0)
"""The id from which `update_estimates` starts again after it has checked all tasks."""


def update_estimates(session: Session, now: datetime, after: UUID) -> tuple[int, UUID]:
    """Update the estimates of the next tasks, in the order of their ids.

    Return the number of updated estimates without those of system tasks, and the value of `after` for the next call.

    Do nothing while another beat updates estimates.
    """
    if not db.try_lock(session, db.Lock.LEARN_DURATIONS):
        return 0, after
    tasks = db.execute(session, _NEXT_TASKS, {"after": after, "limit": TASKS_PER_CALL}).all()
    external = settings.load().external_queues
    stale = [row for row in tasks if _is_stale(row, now) and row.queue not in external][:ESTIMATES_PER_CALL]
    deleted = [row.id for row in tasks if row.state == TaskState.DELETED and row.computed_at is not None]
    if deleted:
        session.execute(delete(Duration).where(Duration.task_id.in_(deleted)))
    if stale:
        parameters = db.table_values("wanted", id=(row.id for row in stale), target=(row.target for row in stale))
        db.execute(session, _UPDATE_ESTIMATES, parameters | {"now": now, "since": now - MAX_RUN_AGE})
    # continue after the last task that was handled, or start again when all tasks were checked
    if len(stale) == ESTIMATES_PER_CALL:
        next_after = stale[-1].id
    elif len(tasks) == TASKS_PER_CALL:
        next_after = tasks[-1].id
    else:
        next_after = FIRST_ID
    # canaries run all the time, and would keep the chore from its idle interval
    return sum(not row.target.startswith(SYSTEM_PREFIX) for row in stale), next_after


def task_durations(session: Session, task_ids: Collection[UUID]) -> dict[UUID, timedelta]:
    """Return the usual duration of the runs of each task, if it is known."""
    if not task_ids:
        return {}
    query = select(Duration.task_id, Duration.seconds).where(Duration.task_id.in_(task_ids))
    return {task_id: timedelta(seconds=seconds) for task_id, seconds in session.execute(query)}


def slow_tasks(session: Session, now: datetime, task_id: UUID | None = None) -> list[Any]:
    """Return up to three active tasks whose latest runs took much longer than their earlier runs, and that the
    session's actor may see.

    Each row has the id and name of the task, the shortest duration of its last SLOW_RUNS runs (`seconds`), and the
    first quartile of its earlier durations (`usual`). Only the last 100 runs count, so a task that stays slow is no
    longer returned after a while. With `task_id`, check only this task.
    """
    # the session restricts this query to the tasks that its actor may see, before the limit applies
    longest = (
        select(Task.id, Task.name, Task.target)
        .join(Duration, and_(Duration.task_id == Task.id, Duration.target == Task.target))
        .where(Duration.seconds > MIN_SLOW_SECONDS, Duration.newest > now - MAX_SLOW_AGE)
        .where(Task.state == TaskState.ACTIVE, true() if task_id is None else Task.id == task_id)
        .order_by(Duration.seconds.desc())
        .limit(MAX_COMPARED_TASKS)
    )
    tasks = session.execute(longest).all()
    if not tasks:
        return []
    ids, names, targets = zip(*tasks, strict=True)
    limits = {"factor": SLOW_FACTOR, "runs": SLOW_RUNS, "seconds": MIN_SLOW_SECONDS}
    parameters = db.table_values("longest", id=ids, task_name=names, target=targets)
    return list(db.execute(session, _FIND_SLOW_TASKS, parameters | limits).all())


def _is_stale(row: Any, now: datetime) -> bool:
    """Return whether a task has run since its last estimate, and that estimate is older than MIN_ESTIMATE_AGE."""
    if row.state == TaskState.DELETED or row.last_run_at is None:
        return False
    return row.computed_at is None or (row.newest < row.last_run_at and row.computed_at < now - MIN_ESTIMATE_AGE)


# SQL statements, built once at import.
TARGET_MEANS = (
    text("""
        WITH RECURSIVE known (target) AS (
            SELECT min(target) FROM durations
            UNION ALL
            SELECT (SELECT min(target) FROM durations WHERE target > known.target) FROM known WHERE target IS NOT NULL
        )
        SELECT target, (
            SELECT avg(seconds)
            FROM (
                -- with `=`, PostgreSQL might search the primary key for a rare target
                SELECT target, seconds FROM durations WHERE target BETWEEN known.target AND known.target
                ORDER BY target, task_id LIMIT 1000
            ) AS sample
        ) AS seconds
        FROM known
    """)
    .columns(target=Text, seconds=Double)
    .cte("means")
    .prefix_with("MATERIALIZED")
)
"""The mean estimate of each target, from up to 1,000 of its tasks. They are a sample, because ids are random."""

_FIND_SLOW_TASKS = text("""
    SELECT longest.id, longest.name, compared.seconds, compared.usual
    FROM unnest(CAST(:longest_id AS uuid[]), CAST(:longest_task_name AS text[]), CAST(:longest_target AS text[]))
        AS longest (id, name, target)
    CROSS JOIN LATERAL (
        SELECT
            min(duration) FILTER (WHERE number <= :runs) AS seconds,
            percentile_cont(0.25) WITHIN GROUP (ORDER BY duration) FILTER (WHERE number > :runs) AS usual,
            count(*) AS runs
        FROM (
            SELECT
                extract(epoch FROM finished_at - attempt_started_at)::float AS duration,
                row_number() OVER (ORDER BY scheduled_for DESC) AS number
            FROM (
                SELECT * FROM runs WHERE task_id = longest.id ORDER BY scheduled_for DESC LIMIT 100
            ) AS last
            WHERE state = 'succeeded' AND target = longest.target
        ) AS ended
    ) AS compared
    WHERE compared.runs > 3 * :runs
        AND compared.seconds > greatest(:factor * compared.usual, :seconds)
    ORDER BY compared.seconds / greatest(compared.usual, 0.001) DESC
    LIMIT 3
""")
# a task that has only run by hand has no `last_run_at`
_newest_slot = select(func.max(Run.scheduled_for)).where(Run.task_id == Task.id).scalar_subquery()
_has_chosen_time = Task.schedule["type"].astext.in_(schedule_types.names(lambda each: each.has_chosen_time))
_last_run_at = func.coalesce(Task.last_run_at, case((~_has_chosen_time, _newest_slot)))
_NEXT_TASKS = (
    select(
        Task.id,
        Task.target,
        Task.queue,
        Task.state,
        _last_run_at.label("last_run_at"),
        Duration.newest,
        Duration.computed_at,
    )
    .outerjoin(Duration, (Duration.task_id == Task.id) & (Duration.task_id > bindparam("after", type_=Uuid())))
    .where(Task.id > bindparam("after", type_=Uuid()))
    .order_by(Task.id)
    .limit(bindparam("limit"))
)

_wanted = db.parameter_table("wanted", id=Uuid(), target=Text())
_runs = (
    select(Run)
    .where(Run.task_id == _wanted.c.id, Run.scheduled_for > bindparam("since", type_=DateTime(timezone=True)))
    .order_by(Run.scheduled_for.desc())
    .limit(MAX_RUNS_READ)
    .correlate(_wanted)
    .subquery()
)
_samples = lateral(
    select(
        _runs.c.scheduled_for.label("slot"),
        # only the start of the last attempt is known, so assume that all attempts took equally long
        (extract("epoch", _runs.c.finished_at - _runs.c.attempt_started_at) * _runs.c.attempt).label("spent"),
        func.power(literal(WEIGHT_DECAY), func.row_number().over(order_by=_runs.c.scheduled_for.desc())).label(
            "weight"
        ),
    )
    .where(_runs.c.state.in_([RunState.SUCCEEDED, RunState.FAILED]), _runs.c.attempt_started_at.is_not(None))
    .where(_runs.c.target == _wanted.c.target)
    .order_by(_runs.c.scheduled_for.desc())
    .limit(MAX_SAMPLES)
    .correlate(_wanted)
)
_estimates = (
    select(
        _wanted.c.id,
        _wanted.c.target,
        (func.sum(_samples.c.spent * _samples.c.weight) / func.sum(_samples.c.weight)).label("seconds"),
        func.count().label("runs"),
        func.max(_samples.c.slot).label("newest"),
        bindparam("now", type_=DateTime(timezone=True)).label("computed_at"),
    )
    .join_from(_wanted, _samples, literal(True))  # noqa: FBT003 - a join with no condition
    .group_by(_wanted.c.id, _wanted.c.target)
    .order_by(_wanted.c.id)
)
_insert = upsert(Duration).from_select(["task_id", "target", "seconds", "runs", "newest", "computed_at"], _estimates)
_UPDATE_ESTIMATES = _insert.on_conflict_do_update(
    index_elements=["task_id"],
    set_={name: _insert.excluded[name] for name in ("target", "seconds", "runs", "newest", "computed_at")},
)
