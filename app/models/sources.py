"""The schedules and the queues of other Celery apps."""

from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import BigInteger, UniqueConstraint, text
from sqlalchemy.orm import Mapped, mapped_column

from app.models.base import JSON, Base


class Source(Base):
    """The schedule of an app, which `punctual.celery.Scheduler` copies. Only the rows of the first shard count."""

    __tablename__ = "sources"

    name: Mapped[str] = mapped_column(primary_key=True)
    """The label `owner` of its tasks."""
    scope: Mapped[JSON]
    """The restrictions of the key that follows it. A key with other restrictions must see all its tasks."""
    holder: Mapped[str]
    """The process that has, or last had, the lease."""
    lease_until: Mapped[datetime]
    version: Mapped[int] = mapped_column(BigInteger)
    """Grows with each accepted request and each new holder, so that a delayed request is rejected."""
    compared_at: Mapped[datetime]
    """When the holder last read all entries."""
    error: Mapped[str | None]
    """Why the holder's last reading failed."""
    problem: Mapped[str | None]
    """Describes the entries that cannot be followed."""
    problem_since: Mapped[datetime | None]
    """While the source is released: since when processes have been waiting for the lease."""
    released_at: Mapped[datetime | None]
    """The last request of the app's own scheduler. Null while Punctual keeps the time."""
    sent_until: Mapped[datetime | None]
    """Until when earlier schedulers have sent calls, if that of `released_at` has sent none. Otherwise null."""
    on_broker: Mapped[list[Any]] = mapped_column(server_default=text("'[]'::jsonb"))
    """The latest processes whose inquiries have arrived over Punctual's broker."""
    scheduler: Mapped[str | None]
    """The class that reads the schedule, see `app.schedule_sync.identities`. Null until a client has named it."""


class SourceGate(Base):
    """Decides whether the beats of this shard fire the tasks of a source, see `app.schedule_sync.gates`."""

    __tablename__ = "source_gates"

    source: Mapped[str] = mapped_column(primary_key=True)
    reported_at: Mapped[datetime]
    """The last request of the holder."""
    watched_at: Mapped[datetime]
    """When a beat was last running."""
    held_until: Mapped[datetime]
    open_until: Mapped[datetime | None]
    """Later slots belong to the app's fallback. Null if it has none."""
    process: Mapped[str | None]
    """The process with that fallback."""
    storage: Mapped[str | None]
    """Identifies the place in which that process stores its calls."""


class SourceEntry(Base):
    """Connects an entry of a source with its task. It is in the shard of that task."""

    __tablename__ = "source_entries"

    task_id: Mapped[UUID] = mapped_column(primary_key=True)
    source: Mapped[str]
    key: Mapped[str]
    """Identifies the entry in the app, such as the primary key of its row."""
    digest: Mapped[str]
    """Changes with the entry. Only the app computes it."""
    task_version: Mapped[int]
    """The version of the task after it was last compared with the entry."""
    is_enabled: Mapped[bool]
    is_static: Mapped[bool]
    """Whether the app's code writes the entry at each start."""
    is_missing: Mapped[bool]
    """Whether it has vanished together with all others. Its task is then kept."""
    count_offset: Mapped[int] = mapped_column(BigInteger)
    """The app's count of runs minus the `run_count` of the task."""
    written_count: Mapped[int] = mapped_column(BigInteger)
    """The count of runs that was last written back to the app."""
    defaults: Mapped[JSON | None]
    """The app's last values for fields that people may change too, see `app.schedule_sync.defaults`."""

    __table_args__ = (UniqueConstraint("source", "key", name="uq_source_entries_key"),)


class AppQueue(Base):
    """A queue that a connected app has announced for a pattern with `@*`, see `app.broker.apps.app_queues`."""

    __tablename__ = "app_queues"

    name: Mapped[str] = mapped_column(primary_key=True)
    created_at: Mapped[datetime]
    seen_at: Mapped[datetime]
