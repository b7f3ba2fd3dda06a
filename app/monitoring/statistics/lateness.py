"""Statistics of a period: the outcomes of its runs, how late they started, and which stage delayed the late ones.

Statistics of all tasks are read from the rollups, because these have few rows even for millions of runs. Statistics of
a single task, or for an API key that may not see all tasks, are computed from the runs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, DateTime, Interval, Select, func, literal_column, select, text
from sqlalchemy.orm import Session

from app import db, errors, models
from app.access import actors
from app.enums import Trigger
from app.models import Run
from app.monitoring.statistics import rollups
from app.schedules import policies

STAGES = ("fired", "limited", "published", "started")
"""The steps from the slot to the start of a run. Waiting for a limit is a step, but no lateness."""

MAX_LATE = 10_000
"""Maximum number of late runs to read. If there are more, only the newest are read."""

MAX_MINUTES = 500
"""Maximum number of minutes in which to search for late runs. If there are more, only the newest are searched."""

_LATENESS: ColumnElement[timedelta] = literal_column(rollups.LATENESS, Interval)


@dataclass(frozen=True, kw_only=True)
class Stage:
    """How much a stage delayed the late runs.

    `p50` and `longest` are the median and maximum of its duration in these runs.
    """

    runs: int
    """The number of late runs in which this stage took longer than the other stages."""
    p50: timedelta | None
    longest: timedelta | None


@dataclass(frozen=True, kw_only=True)
class Stats:
    """The statistics of a period."""

    since: datetime
    until: datetime
    runs: dict[str, int]
    on_time_ratio: float | None
    p50: timedelta | None
    p99: timedelta | None
    worst: timedelta | None
    late: int
    stages: dict[str, Stage]


def read(session: Session, now: datetime, since: datetime, task_id: UUID | None = None) -> Stats:
    """Return the statistics of all tasks or of one. Raise Invalid if `since` is too long ago."""
    actor = actors.current(session)
    if since < now - rollups.RETENTION:
        raise errors.Invalid(errors={"since": [f"Must be within the last {rollups.RETENTION.days} days."]})
    is_of_all = task_id is None and not (actor and actor.is_restricted)
    counted = _from_rollups(session, now, since) if is_of_all else _from_runs(session, now, since, task_id)
    late_runs = _late_runs(
        session, now, since, task_id, rollups.late_minutes(session, now, since, MAX_MINUTES) if is_of_all else None
    )
    return Stats(since=since, until=now, **counted, late=len(late_runs), stages=_stages(late_runs))


def _from_rollups(session: Session, now: datetime, since: datetime) -> dict[str, Any]:
    punctuality = rollups.punctuality(session, now, now - since)
    p50, p99 = rollups.percentiles(session, now, now - since, (0.5, 0.99))
    return {
        "runs": {state: punctuality.states[state] for state in rollups.STATES},
        "on_time_ratio": punctuality.share,
        "p50": p50,
        "p99": p99,
        "worst": punctuality.worst,
    }


def _from_runs(session: Session, now: datetime, since: datetime, task_id: UUID | None) -> dict[str, Any]:
    started = text(rollups.STARTED)
    query: Any = select(
        *(func.count().filter(text(condition)).label(name) for name, condition in rollups.CONDITIONS.items()),
        func.percentile_disc(0.5).within_group(_LATENESS).filter(started).label("p50"),
        func.percentile_disc(0.99).within_group(_LATENESS).filter(started).label("p99"),
        func.max(_LATENESS).filter(started).label("worst"),
    )
    query = _in_period(query.select_from(Run), now, since, task_id)
    row = session.execute(query, rollups.parameters(session, now)).one()
    startable = row.started + row.late
    return {
        "runs": {state: getattr(row, state) for state in rollups.STATES},
        "on_time_ratio": row.on_time / startable if startable else None,
        "p50": row.p50,
        "p99": row.p99,
        "worst": row.worst,
    }


def _late_runs(
    session: Session,
    now: datetime,
    since: datetime,
    task_id: UUID | None,
    minutes: Sequence[datetime] | None,
) -> Sequence[Any]:
    """Return the duration of each stage for the runs that started late, within `minutes` if these are given."""
    # sending a later attempt overwrites `published_at`, so it may be later than the first start
    sent_at = func.least(func.coalesce(Run.published_at, Run.started_at), Run.started_at)
    limited = func.coalesce(Run.limited_for, timedelta(0))
    query = select(
        (Run.fired_at - func.coalesce(Run.due_at, Run.scheduled_for)).label("fired"),
        limited.label("limited"),
        (sent_at - Run.fired_at - limited).label("published"),
        (Run.started_at - sent_at).label("started"),
    ).where(_LATENESS > policies.START_TOLERANCE, Run.trigger != Trigger.BACKFILL)
    parameters: dict[str, Any] = {}
    if minutes is not None:
        if not minutes:
            return []
        late = db.parameter_table("late", start=DateTime(timezone=True))
        query = query.join(late, Run.scheduled_for.between(late.c.start, late.c.start + timedelta(seconds=59.999999)))
        parameters = db.table_values("late", start=minutes)
    query = _in_period(query, now, since, task_id).order_by(Run.scheduled_for.desc()).limit(MAX_LATE)
    return session.execute(query, parameters).all()


def _in_period(query: Select[Any], now: datetime, since: datetime, task_id: UUID | None) -> Select[Any]:
    query = query.where(Run.scheduled_for >= since, Run.scheduled_for <= now)
    return query.where(~models.is_system(Run) if task_id is None else Run.task_id == task_id)


def _stages(late_runs: Sequence[Any]) -> dict[str, Stage]:
    slowest_stages = [max(STAGES, key=lambda stage: getattr(row, stage)) for row in late_runs]
    stages = {}
    for stage in STAGES:
        durations = sorted(max(getattr(row, stage), timedelta(0)) for row in late_runs)
        stages[stage] = Stage(
            runs=slowest_stages.count(stage),
            p50=durations[len(durations) // 2] if durations else None,
            longest=durations[-1] if durations else None,
        )
    return stages
