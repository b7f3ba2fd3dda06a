"""Runs, with their attempts and output, and the heartbeats that extend their leases."""

from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import (
    BigInteger,
    Column,
    Index,
    PrimaryKeyConstraint,
    SmallInteger,
    UniqueConstraint,
    Uuid,
    text,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.ext.hybrid import hybrid_property
from sqlalchemy.orm import Mapped, mapped_column

from app import enums
from app.models.base import JSON, OPEN_STATES, UNSUCCESSFUL_STATES, Base, one_of

IS_REPEAT = "trigger = 'manual' AND planned_for IS NOT NULL"
"""The SQL condition for a run that repeats another one. Only this literal text lets PostgreSQL use its index."""


class Run(Base):
    """An execution of a task for one slot. Partitioned by the month of the slot."""

    __tablename__ = "runs"
    is_updated_in_batches = True

    id: Mapped[UUID]
    task_id: Mapped[UUID]
    scheduled_for: Mapped[datetime]
    """The slot."""
    planned_for: Mapped[datetime | None]
    """The original time, if jitter or a calendar has moved the slot. Null means the slot."""
    task_name: Mapped[str]
    target: Mapped[str]
    queue: Mapped[str]
    trigger: Mapped[str]
    caused_by: Mapped[UUID | None]
    """For a run of a follower, the run of its predecessor. Both have the same slot."""
    repeat_of: Mapped[UUID | None]
    """The run that it repeats with other arguments. It has the same `planned_for`, which earlier releases set too."""
    handover: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    """The `task_name`, `state`, `result` and `error` with which that run ended."""
    due_at: Mapped[datetime | None]
    """When that run ended, or the pause that held a one-time task. Lateness counts from it. Null means the slot."""
    started_by: Mapped[str | None]
    """The name of the actor who started the run by hand."""
    skipped_by: Mapped[str | None]
    """The name of the person who skipped the slot in advance."""
    missed: Mapped[int]
    """Number of earlier missed slots that this run represents."""
    args: Mapped[list[Any] | None] = mapped_column(JSONB(none_as_null=True))
    """Positional arguments for this run only. Null means the `args` of the task."""
    kwargs: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    """Keyword arguments for this run only. Null means the `kwargs` of the task."""
    state: Mapped[str]
    reason: Mapped[str | None]
    limit: Mapped[str | None]
    """The limit of its task, see `app.runs.limits`."""
    priority: Mapped[int | None] = mapped_column(SmallInteger)
    """The priority of its task, for limits and the sweep. Null means the default."""
    waits_for: Mapped[str | None]
    """Why a pending run must not be sent yet, see `Wait`."""
    limited_for: Mapped[timedelta | None]
    """How long the run waited for its limit before it started. This time does not count as lateness."""
    cancel_reason: Mapped[str | None]
    """Set if a running run must be cancelled. Its worker then ends the attempt, and no further attempt follows."""
    attempt: Mapped[int] = mapped_column(SmallInteger)
    """The number of the current attempt, starting at 1.

    Each update by a worker checks this number, so that a worker whose attempt was superseded changes nothing.
    """
    worker: Mapped[str | None]
    fired_at: Mapped[datetime]
    published_at: Mapped[datetime | None]
    """When the run was last sent to the broker. For a pending run, when a process last reserved it."""
    started_at: Mapped[datetime | None]
    """When the first attempt started. Lateness is measured from this time."""
    attempt_started_at: Mapped[datetime | None]
    finished_at: Mapped[datetime | None]
    claim_id: Mapped[UUID | None]
    """Identifies the latest claim, so that a worker can repeat or undo its own claim and no other. The ids of
    a connected app are also ordered, and mark their end: see `id_range` and `ended_id` in
    `punctual.celery.shared.claims`."""
    lease_until: Mapped[datetime | None]
    """The end of the lease, unless a `Heartbeat` of the worker extends it. For an unclaimed run, the time until
    which no worker pulls it, see `sweep.RETURN_TIME`."""
    time_limit: Mapped[timedelta | None]
    """The time after `attempt_started_at` in which the claimed execution must end, see `app.runs.attempts.backstop`.
    Null while Punctual knows no limit. It includes the jumps of the clock, see `app.runs.clock_jumps`."""
    app_holds_until: Mapped[datetime | None] = mapped_column("heartbeat_at")
    """The time until which another app holds the run or its message, see `run_conditions.IS_HELD_BY_APP`."""
    resource: Mapped[str | None] = mapped_column("overflow")
    """The host that the run calls, see `messages.resource_of`."""
    retry_respects_overlap: Mapped[bool | None] = mapped_column("respects_overlap")
    """Whether a manual retry must not execute beside another run of its task. Null unless `is_manual_retry`."""
    retried_at: Mapped[datetime | None]
    """When a person last retried the run, or Punctual a wait: see `run_conditions.WAS_RESUMED`."""
    before_retry: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True), deferred=True)
    """The columns that the last manual retry has replaced, see `app.runs.manual_retries`."""
    resends: Mapped[int | None] = mapped_column(SmallInteger)
    """How often the attempt was sent to a connected app again, see `app.runs.apps.resends`. Null differs from 0, see
    `run_conditions.IS_LEFT_TO_FIRING`."""
    returned_claims: Mapped[list[UUID] | None] = mapped_column(ARRAY(Uuid))
    """The claims for this attempt that a connected app has given up. A delayed repetition must not be granted."""
    sending: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True), deferred=True)
    """The `attempt` and `claim` with which an app has last sent the call, and its `message` until that starts."""
    retry_at: Mapped[datetime | None]
    expires_at: Mapped[datetime | None]
    """No attempt starts after this time, see `app.runs.expiry`. Null if the run has no deadline."""
    result: Mapped[Any | None] = mapped_column(JSONB(none_as_null=True))
    error: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))

    @property
    def had_nothing_to_do(self) -> bool:
        return self.state == enums.RunState.SKIPPED and self.reason == enums.Reason.NOTHING_TO_DO

    @hybrid_property
    def is_manual_retry(self) -> bool:
        """Whether a person has retried the run. SQL text uses `run_conditions.IS_MANUAL_RETRY`."""
        return self.retry_respects_overlap != None  # noqa: E711 - in a query, this becomes IS NOT NULL

    __mapper_args__ = {"exclude_properties": ["batch_id"]}  # noqa: RUF012 - SQLAlchemy declares its type
    __table_args__ = (
        Column("batch_id", Uuid()),  # unused, see deploy/permissions/postgresql.sql
        PrimaryKeyConstraint("id", "scheduled_for"),
        UniqueConstraint("task_id", "scheduled_for", name="uq_runs_task_slot"),
        one_of("state", enums.RunState),
        one_of("reason", enums.Reason),
        one_of("trigger", enums.Trigger),
        one_of("waits_for", enums.Wait),
        # for the list of runs, newest slot first
        Index("ix_runs_scheduled", "scheduled_for", "id"),
        # the few open runs, for the chores and the overlap policies
        Index("ix_runs_open", "state", "waits_for", postgresql_where=text(f"state IN ({OPEN_STATES})")),
        Index("ix_runs_open_task", "task_id", postgresql_where=text("finished_at IS NULL")),
        Index("ix_runs_held", "task_id", postgresql_where=text("waits_for = 'run'")),
        Index("ix_runs_repeats", "task_id", "scheduled_for", postgresql_where=text(IS_REPEAT)),
        # for `limits`: the runs that wait for a limit in their order, and the runs that count toward it
        Index(
            "ix_runs_limited",
            "limit",
            text("priority DESC"),
            "scheduled_for",
            postgresql_where=text("waits_for = 'limit'"),
        ),
        Index(
            "ix_runs_in_limit",
            "limit",
            postgresql_where=text('"limit" IS NOT NULL AND waits_for IS NULL AND finished_at IS NULL'),
        ),
        # for the sweep: the unclaimed runs of each line, in the order in which they were sent
        Index(
            "ix_runs_unclaimed",
            "queue",
            "target",
            text("coalesce(overflow, '')"),
            text("coalesce(priority, 5)"),
            text("coalesce(published_at, fired_at)"),
            "scheduled_for",
            postgresql_where=text("state IN ('pending', 'queued') AND waits_for IS NULL"),
        ),
        # the same for each limit in a line
        Index(
            "ix_runs_admitted",
            "queue",
            "target",
            text("coalesce(overflow, '')"),
            text("coalesce(priority, 5)"),
            "limit",
            "scheduled_for",
            postgresql_where=text("""state IN ('pending', 'queued') AND waits_for IS NULL AND "limit" IS NOT NULL"""),
        ),
        Index(
            "ix_runs_expiring",
            "expires_at",
            postgresql_where=text("expires_at IS NOT NULL AND state IN ('pending', 'queued', 'retrying')"),
        ),
        # for lists of unsuccessful runs, so that they do not scan successful runs, which this index omits
        Index(
            "ix_runs_unsuccessful",
            "state",
            "scheduled_for",
            "id",
            postgresql_where=text(f"state IN ({UNSUCCESSFUL_STATES})"),
        ),
        {"postgresql_partition_by": "RANGE (scheduled_for)"},
    )


class Attempt(Base):
    """A past attempt of a run, recorded when the next one begins. The latest attempt is in the run itself."""

    __tablename__ = "attempts"

    run_id: Mapped[UUID]
    scheduled_for: Mapped[datetime]
    attempt: Mapped[int] = mapped_column(SmallInteger)
    worker: Mapped[str | None]
    started_at: Mapped[datetime | None]
    finished_at: Mapped[datetime]
    outcome: Mapped[str]
    error: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))

    __table_args__ = (
        PrimaryKeyConstraint("run_id", "scheduled_for", "attempt"),
        {"postgresql_partition_by": "RANGE (scheduled_for)"},
    )


class Heartbeat(Base):
    """The last renewal of all leases of a worker, see `app.runs.attempts.leases`. It is deleted after a day."""

    __tablename__ = "heartbeats"

    worker: Mapped[str] = mapped_column(primary_key=True)
    seen_at: Mapped[datetime]


class Output(Base):
    """A part of what an attempt printed and logged: see `app.runs.output`."""

    __tablename__ = "output"

    run_id: Mapped[UUID]
    scheduled_for: Mapped[datetime]
    attempt: Mapped[int] = mapped_column(SmallInteger)
    part: Mapped[int] = mapped_column(SmallInteger)
    start: Mapped[int] = mapped_column(BigInteger)
    """Position of its first byte in the whole output."""
    content: Mapped[str]

    __table_args__ = (
        PrimaryKeyConstraint("run_id", "scheduled_for", "attempt", "part"),
        {"postgresql_partition_by": "RANGE (scheduled_for)"},
    )
