"""Followers whose predecessors have ended."""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import JSON, Base


class DueFollower(Base):
    """A slot of a follower that is due, because a run of its predecessor has ended.

    A trigger on `runs` writes it together with the outcome. `app.dispatch.followers` replaces it with a run.
    """

    __tablename__ = "due_followers"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    """The follower."""
    slot: Mapped[datetime] = mapped_column(primary_key=True)
    run_id: Mapped[UUID]
    """The run of the predecessor. The next five columns are copies, because a retry may change that run meanwhile."""
    run_name: Mapped[str]
    run_state: Mapped[str]
    run_trigger: Mapped[str]
    result: Mapped[Any | None] = mapped_column(JSONB(none_as_null=True))
    error: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    due_at: Mapped[datetime] = mapped_column(index=True)
    """When that run ended."""
    planned_for: Mapped[datetime | None]
