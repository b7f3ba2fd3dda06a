"""The obstacles of tasks, and the facts from which `app.obstacles` derives them."""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import CheckConstraint, Column, Index, SmallInteger, Text, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import JSON, Base


class StoredOffer(Base):
    """An `Offer`. Workers with the same code and settings share one row."""

    __tablename__ = "offers"

    digest: Mapped[str] = mapped_column(primary_key=True)
    content: Mapped[JSON]
    app_queues: Mapped[list[Any]]
    """The queues of a connected app's worker. Punctual's workers list theirs in `nodes`, beside the digest."""
    seen_at: Mapped[datetime]


class TaskObstacle(Base):
    """An obstacle of a task. It counts only while the task is active or paused.

    `no_worker` is not stored, but derived from the task's queue.
    """

    __tablename__ = "obstacles"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    kind: Mapped[str] = mapped_column(primary_key=True)
    message: Mapped[str]
    remedy: Mapped[str]
    since: Mapped[datetime]
    predecessor_queue: Mapped[str | None]
    """Set if the cause is a predecessor. With its labels, it decides which restricted keys see the obstacle."""
    predecessor_labels: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))

    __table_args__ = (
        Index("ix_obstacles_followers", "task_id", postgresql_where=text("predecessor_queue IS NOT NULL")),
    )


class UncheckedTask(Base):
    """A change of a task, which a trigger notes. Each change has its own row, so that no edit waits for a check."""

    __tablename__ = "unchecked_tasks"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    change: Mapped[UUID] = mapped_column(primary_key=True)


class Survey(Base):
    """The progress of the search for obstacles, in a single row: see `app.obstacles.survey`."""

    __tablename__ = "survey"

    id: Mapped[int] = mapped_column(SmallInteger, primary_key=True, autoincrement=False)
    known_offers: Mapped[JSON] = mapped_column(server_default=text("'{}'::jsonb"))
    """For each queue the digests of its offers, each with null or the timestamp since which it is absent."""
    passes: Mapped[list[Any]] = mapped_column(server_default=text("'[]'::jsonb"))
    """The groups of tasks that are being checked again because their offers have changed, each with its progress."""
    unserved_queues: Mapped[list[Any]] = mapped_column(server_default=text("'[]'::jsonb"))
    """The queues that have tasks, but had no worker at the last check. Read them with `nodes.UNSERVED_QUEUES`."""
    failing_digest: Mapped[str | None]
    """Identifies the failing tasks at the last check of followers. Null if a task has changed since."""
    notified: Mapped[JSON]
    """For the message of each present cause, the notified contacts. Only the first shard uses it."""

    __table_args__ = (
        CheckConstraint("id = 1", name="one_row"),
        # Only beats of 0.9.0 read these columns. Drop them in the next release.
        Column("offers", JSONB, nullable=False, server_default="{}"),
        Column("stale_queues", JSONB, nullable=False, server_default='["*"]'),
        Column("checked_name", Text, nullable=False, server_default=""),
    )
