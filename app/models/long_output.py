"""The middle of long outputs."""

from datetime import datetime
from uuid import UUID

from sqlalchemy import BigInteger, Index, SmallInteger
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import Base


class LongOutput(Base):
    """A stretch of an attempt's output that its excerpt no longer has, see `app.runs.long_output`."""

    __tablename__ = "long_output"

    run_id: Mapped[UUID] = mapped_column(primary_key=True)
    attempt: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    start: Mapped[int] = mapped_column(BigInteger, primary_key=True)
    """Position of its first byte in the whole output."""
    size: Mapped[int]
    """Bytes of its text."""
    task_id: Mapped[UUID]
    stored_at: Mapped[datetime] = mapped_column(index=True)
    content: Mapped[bytes]
    """The masked text in gzip, which may have several members."""

    __table_args__ = (Index(None, "task_id", "stored_at"),)
