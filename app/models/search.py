"""The search terms of tasks."""

from uuid import UUID

from sqlalchemy import Index, Integer
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import Base


class TaskTerms(Base):
    """The search terms of a task, see `app.queries.matching.task_terms`. Triggers on `tasks` write them.

    They have their own table, because firing a task writes to every index of `tasks`.
    """

    __tablename__ = "task_terms"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    terms: Mapped[list[int]] = mapped_column(ARRAY(Integer))

    # every search reads the whole list of pending entries, which has up to 4 MB by default
    __table_args__ = (
        Index("ix_task_terms_terms", "terms", postgresql_using="gin", postgresql_with={"gin_pending_list_limit": 512}),
    )
