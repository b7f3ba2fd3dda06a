"""Calendars: the working days that schedules can name."""

from datetime import datetime
from typing import Any

from sqlalchemy import Index, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import JSON, Base


class Calendar(Base):
    """A named set of working days, see `app.tasks.calendars.calendars`. It is kept until a client deletes it."""

    __tablename__ = "calendars"

    name: Mapped[str] = mapped_column(primary_key=True)
    holidays: Mapped[str | None]
    """The code of a country, region or market."""
    categories: Mapped[list[Any] | None] = mapped_column(JSONB(none_as_null=True))
    """The kinds of its holidays, such as `bank`. Null means the default of the package `holidays`."""
    weekend: Mapped[list[Any] | None] = mapped_column(JSONB(none_as_null=True))
    """Null means the weekend that belongs to `holidays`, or else Saturday and Sunday."""
    closed: Mapped[list[Any]]
    open: Mapped[list[Any]]
    public_days: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    """The dates of `holidays`, see `app.schedules.calendars.holiday_process`.

    They are stored so that all releases agree.
    """
    renewed_at: Mapped[datetime]
    """When `public_days` was computed."""
    working_days: Mapped[str]
    """The result of the columns above, see `app.schedules.calendars.working_days`."""
    changed_at: Mapped[datetime]
    """The version of `working_days`."""
    is_retiming: Mapped[bool]
    """Whether the next slots of some tasks may still follow an earlier version."""

    __table_args__ = (Index("ix_calendars_retiming", "name", postgresql_where=text("is_retiming")),)
