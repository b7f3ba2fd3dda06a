"""The last successes that runs read."""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import Base


class LastSuccess(Base):
    """A copy of the success of a task with the latest planned time, see `app.runs.last_successes`.

    All other columns are null before the first success. The row is deleted together with that of its task.
    """

    __tablename__ = "last_successes"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    run_id: Mapped[UUID | None]
    planned_for: Mapped[datetime | None]
    started_at: Mapped[datetime | None]
    result: Mapped[Any | None] = mapped_column(JSONB(none_as_null=True))
