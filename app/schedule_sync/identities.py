"""Keeps the schedules of one app apart, if it runs several beats with different scheduler classes.

The class alone does not identify a schedule, because an app may rename or replace it. So a beat with another class gets
some names of the source's entries, and looks for them in its own schedule: see `punctual.celery.scheduler.identity`.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from enum import Enum, auto
from functools import partial
from itertools import chain

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, shards
from app.messages import CLEANUP
from app.models import Source, SourceEntry, Task
from app.schedule_sync import entries
from punctual.celery.scheduler import protocol

MAX_NAMES = 200
"""Number of names from each shard. One name in common is enough."""

MAX_REQUEST_GAP = timedelta(seconds=2)
"""Time after the end of the lease for which its process counts as running. A waiting process asks every second."""

MAX_RESTART_TIME = timedelta(seconds=30)
"""The same time for the request of an ordinary beat. It would otherwise keep a slow process from ever copying."""

LIBRARIES = ("celery.", "django_celery_beat.", "redbeat.")
"""The packages of the usual scheduler classes. An app's second schedule mostly has a class of its own."""


class Match(Enum):
    """The relation of a source to the class of a beat."""

    SAME = auto()
    OTHER = auto()
    """The schedule of this class has a further source already."""
    IN_USE = auto()
    """The source is not free even without entries, as while a process with another class has not copied them yet."""
    UNUSED = auto()
    """The class differs or is unknown. A source without entries is free for any class."""

    def other_entries(self, list_names: Callable[[], list[str]]) -> list[str] | None:
        """Return the names that the beat must look for, or None if the source is its own."""
        if self == Match.SAME:
            return None
        if self == Match.OTHER:
            return []
        names = list_names()
        return names if names or self == Match.IN_USE else None


def match(session: Session, now: datetime, name: str, scheduler: str | None, *, is_ordinary: bool) -> Match:
    if scheduler is None:  # the beat has decided that the source is its own
        return Match.SAME
    source = session.get(Source, name)
    if source is not None and source.scheduler == scheduler:
        return Match.SAME
    if session.scalar(select(Source.version).where(Source.name == protocol.further_owner(name, scheduler))):
        # An empty reading may have led to that further source, so a source without a class is compared again.
        is_unnamed = source is not None and source.scheduler is None
        return Match.IN_USE if is_unnamed and not is_ordinary else Match.OTHER
    if source is None:
        return Match.SAME
    return _match_other_class(source, now, scheduler, is_ordinary=is_ordinary)


def _match_other_class(source: Source, now: datetime, scheduler: str, *, is_ordinary: bool) -> Match:
    if source.scheduler is not None:
        is_running = now - source.lease_until < (MAX_RESTART_TIME if is_ordinary else MAX_REQUEST_GAP)
        return Match.IN_USE if is_running else Match.UNUSED
    # Releases up to 0.6.0 stored no class. If all entries are renamed now, a further source would double their calls.
    if not is_ordinary and scheduler.startswith(LIBRARIES):
        return Match.SAME
    return Match.UNUSED


def find_other_entries(
    session: Session, now: datetime, name: str, scheduler: str | None, *, is_ordinary: bool
) -> list[str] | None:
    """Return some entries of a source that may hold another schedule than that of this class. Otherwise None."""
    found = match(session, now, name, scheduler, is_ordinary=is_ordinary)
    return found.other_entries(lambda: list(chain(*shards.ask_each(session, partial(entry_names, source=name)))))


def entry_names(session: Session, source: str) -> list[str]:
    """Return some names of a source's entries in one shard. Celery adds its cleanup to every schedule."""
    query = select(Task.name).join(SourceEntry, SourceEntry.task_id == Task.id)
    query = query.where(SourceEntry.source == source, ~entries.IS_REMOVED, Task.target != CLEANUP)
    query = query.order_by(SourceEntry.is_static.desc(), SourceEntry.is_enabled.desc()).limit(MAX_NAMES)
    return list(db.execute(session, query, {}).scalars())
