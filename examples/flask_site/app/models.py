from datetime import datetime

from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import DateTime, func
from sqlalchemy.orm import Mapped, mapped_column

db = SQLAlchemy()


class Reminder(db.Model):
    """A pending reminder. Sending or cancelling it deletes the row."""

    # never reuse an ID, because a task may still refer to it
    __table_args__ = ({"sqlite_autoincrement": True},)

    id: Mapped[int] = mapped_column(primary_key=True)
    user_id: Mapped[str]
    text: Mapped[str]
    due_at: Mapped[datetime] = mapped_column(DateTime(timezone=True), index=True)


class Notification(db.Model):
    """A message in a user's inbox."""

    id: Mapped[int] = mapped_column(primary_key=True)
    user_id: Mapped[str] = mapped_column(index=True)
    text: Mapped[str]
    created_at: Mapped[datetime] = mapped_column(
        DateTime(timezone=True), server_default=func.now(), index=True
    )
