"""Processes, incidents, statistics and the forecast."""

from datetime import datetime, timedelta
from uuid import UUID

from sqlalchemy import (
    CheckConstraint,
    Double,
    Index,
    LargeBinary,
    SmallInteger,
    false,
    text,
    true,
)
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app import enums
from app.models.base import JSON, Base, one_of


class Node(Base):
    """A beat or a worker. It updates its row about once a second and deletes it when it stops cleanly."""

    __tablename__ = "nodes"

    name: Mapped[str] = mapped_column(primary_key=True)
    """The node name for Celery's remote control. A process has a new name after each start."""
    kind: Mapped[str]
    started_at: Mapped[datetime]
    seen_at: Mapped[datetime]
    details: Mapped[JSON]
    """For a beat its role, buckets, tick and quarantined entries. For a worker its queues, processes, runs and
    versions.
    """

    __table_args__ = (one_of("kind", enums.NodeKind),)


class VanishedNode(Base):
    """A beat or a worker that ended without a notice: see `app.monitoring.vanished`."""

    __tablename__ = "vanished_nodes"

    name: Mapped[str] = mapped_column(primary_key=True)
    kind: Mapped[str]
    started_at: Mapped[datetime]
    seen_at: Mapped[datetime]
    queues: Mapped[list[str]] = mapped_column(JSONB)
    known_hosts: Mapped[list[str]] = mapped_column(JSONB)
    """The hosts that already had a process of this kind, or that have replaced another host."""


class Machine(Base):
    """A machine that has joined `punctual server`: see `app.monitoring.machines`."""

    __tablename__ = "machines"

    name: Mapped[str] = mapped_column(primary_key=True)
    """The host in the node names of its workers."""
    is_removed: Mapped[bool] = mapped_column(server_default=false())
    seen_at: Mapped[datetime | None]
    release: Mapped[str | None]
    queues: Mapped[list[str]] = mapped_column(JSONB, server_default="[]")


class WriteProbe(Base):
    """The single row that each beat writes once a second: see `app.monitoring.database_outages`."""

    __tablename__ = "write_probe"

    id: Mapped[int] = mapped_column(SmallInteger, primary_key=True, autoincrement=False)
    written_at: Mapped[datetime]
    outage_from: Mapped[datetime | None]
    """The start of the last period in which beats tried in vain to write this row."""
    outage_until: Mapped[datetime | None]

    __table_args__ = (CheckConstraint("id = 1", name="one_row"),)


class ClockReading(Base):
    """The last reading of PostgreSQL's clock in a single row: see `app.monitoring.clocks`."""

    __tablename__ = "clock"

    id: Mapped[int] = mapped_column(SmallInteger, primary_key=True, autoincrement=False)
    seen_at: Mapped[datetime]
    held_for: Mapped[timedelta]
    """Remaining time for which nothing is deleted, because the clock jumped."""

    __table_args__ = (CheckConstraint("id = 1", name="one_row"),)


class Rollup(Base):
    """Results and lateness of the runs whose slots lie in one minute."""

    __tablename__ = "rollups"

    start: Mapped[datetime] = mapped_column(primary_key=True)
    open: Mapped[bool] = mapped_column(server_default=true())
    """Whether the rollup must be computed again, because a run has not ended or may still be added."""
    computed_at: Mapped[datetime | None]
    """When the rollup was last computed. Null if it has not been computed since it was last opened."""
    succeeded: Mapped[int] = mapped_column(server_default="0")
    failed: Mapped[int] = mapped_column(server_default="0")
    cancelled: Mapped[int] = mapped_column(server_default="0")
    skipped: Mapped[int] = mapped_column(server_default="0")
    waiting: Mapped[int] = mapped_column(server_default="0")
    """Runs that have not ended."""
    started: Mapped[int] = mapped_column(server_default="0")
    on_time: Mapped[int] = mapped_column(server_default="0")
    """Runs that started within `policies.START_TOLERANCE`."""
    late: Mapped[int] = mapped_column(server_default="0")
    """Runs that are waiting to start although `policies.START_TOLERANCE` has passed."""
    worst: Mapped[timedelta | None]
    """The greatest lateness."""
    histogram: Mapped[JSON] = mapped_column(server_default="{}")
    """Number of runs by lateness, in the buckets of `app.monitoring.statistics.rollups`. Histograms can be added up."""
    searched_at: Mapped[datetime | None]
    """The `computed_at` of the rollup for which `app.monitoring.late_runs` last searched this minute for late runs."""

    __table_args__ = (Index("ix_rollups_open", "start", postgresql_where=text("open")),)


class Incident(Base):
    """A problem of a task or the system, from its first occurrence until it is resolved, and its notifications."""

    __tablename__ = "incidents"

    id: Mapped[UUID] = mapped_column(primary_key=True)
    task_id: Mapped[UUID]
    task_name: Mapped[str]
    """For a subject in `WITHOUT_TASK`, these two identify the problem."""
    kind: Mapped[str]
    subject: Mapped[str] = mapped_column(nullable=True)
    """Its gravest problem that has not ended, see `IncidentSubject`."""
    run_id: Mapped[UUID | None]
    """The run that opened or last reopened the incident, or changed its subject. Null if no run did."""
    scheduled_for: Mapped[datetime | None]
    """The first affected slot."""
    note: Mapped[str | None]
    """The reason for the incident, unless the error of its run explains it. So a failed call has one."""
    remedy: Mapped[str | None]
    cause: Mapped[str | None]
    """The cause, which incidents of several tasks may share: see `app.monitoring.causes`. Null if unknown."""
    cause_code: Mapped[str | None]
    occurrences: Mapped[int]
    """Number of affected runs or slots."""
    reopened: Mapped[int] = mapped_column(server_default="0")
    """How often the problem returned soon after it was resolved."""
    opened_at: Mapped[datetime]
    last_seen_at: Mapped[datetime]
    """When it last affected a run or slot."""
    last_slot: Mapped[datetime | None]
    """The latest affected slot. A run that is only slow does not count."""
    slow_at: Mapped[datetime | None]
    """When the latest slow run exceeded `notify.slow_after`, see `app.monitoring.slow_runs`."""
    run_failed_at: Mapped[datetime | None]
    """When a run last failed, if Celery calls have failed too."""
    closed_at: Mapped[datetime | None]
    resolution: Mapped[str | None]
    due_resolution: Mapped[str | None]
    """Set once a problem without a task has ended. If it has ended before, its incident closes only after a while."""
    notify_pending: Mapped[bool] = mapped_column(server_default=true())
    """Whether the notifier has not yet handled the latest opening or closing of the incident."""
    changed_at: Mapped[datetime]
    """When it was last opened, closed or notified."""
    notified: Mapped[str | None]
    """The last notification that was sent, see `Notified`."""
    notified_by: Mapped[UUID | None]
    """The id of the notification that reported the opening of the incident."""

    @property
    def is_system_problem(self) -> bool:
        return enums.is_system_problem(self.subject)

    @property
    def details(self) -> str | None:
        return f"{self.note} {self.remedy}" if self.remedy else self.note

    @property
    def awaits_notification(self) -> bool:
        """Whether its latest start is still to be notified. `notified_by` may then belong to an earlier start."""
        if self.closed_at is not None:
            return self.notify_pending and self.notified is None
        return self.notify_pending or self.notified in {None, enums.Notified.CLOSED}

    __table_args__ = (
        one_of("kind", enums.IncidentKind),
        one_of("resolution", enums.Resolution),
        one_of("notified", enums.Notified),
        # at most one open incident per task and kind, even if several processes report the problem at once
        Index("uq_incidents_open", "task_id", "kind", unique=True, postgresql_where=text("closed_at IS NULL")),
        Index("ix_incidents_paused", "subject", postgresql_where=text("closed_at IS NULL AND kind = 'paused'")),
        Index("ix_incidents_notify", "changed_at", postgresql_where=text("notify_pending")),
        # for the list of incidents, newest first, and for those of a task
        Index("ix_incidents_opened", "opened_at", "id"),
        Index("ix_incidents_task", "task_id", "kind", "opened_at"),
        Index("ix_incidents_closed", "closed_at", postgresql_where=text("closed_at IS NOT NULL")),
    )


class DueReport(Base):
    """The end of a run whose task has `notify.runs`, see `app.notifications.run_reports`.

    A trigger on `runs` writes it together with the outcome. It has copies, because a retry may change the run.
    """

    __tablename__ = "due_reports"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    slot: Mapped[datetime] = mapped_column(primary_key=True)
    attempt: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    state: Mapped[str] = mapped_column(primary_key=True)
    run_id: Mapped[UUID]
    run_name: Mapped[str]
    error: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    finished_at: Mapped[datetime]
    due_at: Mapped[datetime] = mapped_column(index=True)
    is_sent: Mapped[bool] = mapped_column(server_default=false())
    """Whether the row only keeps its task from another notification until `due_at`."""


class StoredForecast(Base):
    """The newest forecast in a single row: see `app.forecast`."""

    __tablename__ = "forecasts"

    id: Mapped[int] = mapped_column(SmallInteger, primary_key=True, autoincrement=False)
    content: Mapped[bytes] = mapped_column(LargeBinary)
    baseline: Mapped[bytes | None] = mapped_column(LargeBinary)
    """See `app.forecast.baseline`."""

    __table_args__ = (CheckConstraint("id = 1", name="one_row"),)


class Duration(Base):
    """How long the last runs of a task took: see docs/explanation/decisions/monitoring.md."""

    __tablename__ = "durations"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    target: Mapped[str]
    """The target of these runs. If the task now has another target, the numbers do not apply."""
    seconds: Mapped[float] = mapped_column(Double)
    """Estimated seconds that a run occupies a process, in all its attempts together."""
    runs: Mapped[int] = mapped_column(SmallInteger)
    """Number of runs from which `seconds` was computed."""
    newest: Mapped[datetime]
    """The slot of the latest of these runs."""
    computed_at: Mapped[datetime]
    """When this estimate was computed."""

    __table_args__ = (
        # for `durations.TARGET_MEANS`
        Index("ix_durations_target", "target", "task_id"),
        # for `durations.slow_tasks`
        Index("ix_durations_long", "newest", postgresql_where=text("seconds > 1")),
    )
