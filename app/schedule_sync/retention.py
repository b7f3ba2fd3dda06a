"""Deletes the sources and queues of apps that no longer use Punctual."""

from datetime import datetime, timedelta

from sqlalchemy import delete, exists, select
from sqlalchemy.orm import Session

from app import models, shards
from app.models import AppQueue, Source, SourceEntry, SourceGate, Task
from app.schedule_sync import health

RETENTION = timedelta(days=90)
"""Time after which a silent source or queue is deleted, unless it still has tasks."""

BATCH = 5_000


def delete_old(session: Session, now: datetime) -> int:
    """Delete unused sources and queues, and the entries of removed tasks. Return the number of entries."""
    is_old = Source.lease_until < now - RETENTION
    unused = set(session.scalars(select(Source.name).where(is_old)))
    if shards.current() == shards.FIRST:
        unused -= health.with_tasks(session, unused)
    session.execute(delete(Source).where(Source.name.in_(sorted(unused)[:BATCH]), is_old))
    has_entries = exists().where(SourceEntry.source == SourceGate.source)
    session.execute(delete(SourceGate).where(SourceGate.reported_at < now - RETENTION, ~has_entries))
    is_used = exists().where(Task.queue == AppQueue.name, models.is_in_use(Task))
    session.execute(delete(AppQueue).where(AppQueue.seen_at < now - RETENTION, ~is_used))
    orphans = select(SourceEntry.task_id).where(~exists().where(Task.id == SourceEntry.task_id)).limit(BATCH)
    deleted = delete(SourceEntry).where(SourceEntry.task_id.in_(orphans)).returning(SourceEntry.task_id)
    return len(session.execute(deleted.execution_options(synchronize_session=False)).all())
