"""The tables of a shard. They are empty while there is only one database."""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import CheckConstraint, Index, SmallInteger
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import JSON, Base


class ShardMembership(Base):
    """The place of this database among the shards, in a single row: see `app.db.shards`."""

    __tablename__ = "shard_membership"

    id: Mapped[int] = mapped_column(SmallInteger, primary_key=True, autoincrement=False)
    installation: Mapped[UUID]
    """The same in all shards that belong together."""
    number: Mapped[int] = mapped_column(SmallInteger)
    shards: Mapped[int] = mapped_column(SmallInteger)
    buckets: Mapped[int] = mapped_column(SmallInteger)
    state: Mapped[str]
    """See `ShardState`."""
    copied_from: Mapped[str | None]
    """During a split, a digest of the tasks and open runs with which this new shard began."""

    __table_args__ = (CheckConstraint("id = 1", name="one_row"),)


class FollowedTask(Base):
    """A task of this shard that may have followers in another one. A beat deletes rows that no longer apply."""

    __tablename__ = "followed_tasks"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    shard: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    held_until: Mapped[datetime | None]
    """Its outcomes are not delivered before, because an import has yet to commit its changes to that shard."""


class OutgoingOutcome(Base):
    """The outcome of a run of a `FollowedTask`, until the other shard has made its followers due.

    A trigger on `runs` writes it together with the outcome. `app.shards.followers` delivers and deletes it.
    """

    __tablename__ = "outgoing_outcomes"

    shard: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    run_id: Mapped[UUID] = mapped_column(primary_key=True)
    run_state: Mapped[str] = mapped_column(primary_key=True)
    """That of a skip ends with `task_id`, because one skip may pass several tasks."""
    task_id: Mapped[UUID]
    """The predecessor. The other columns are those of `DueFollower`."""
    slot: Mapped[datetime]
    run_name: Mapped[str]
    run_trigger: Mapped[str]
    result: Mapped[Any | None] = mapped_column(JSONB(none_as_null=True))
    error: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    due_at: Mapped[datetime]
    planned_for: Mapped[datetime | None]

    __table_args__ = (Index("ix_outgoing_outcomes_shard_due_at", "shard", "due_at"),)
