"""Bursts that take longer than the promised 10 s. Their slots are not missed, and reports wait for their end."""

from datetime import UTC, datetime, timedelta

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from app.enums import NodeKind
from app.models import Node, Rollup
from app.schedules import policies

BUSY_SINCE = "busy_since"
"""The key in the details of a busy beat: the timestamp since which it has fired without catching up."""

MAX_BUSY = timedelta(minutes=5)
"""A beat that is busy for longer counts as an outage, so that the catch-up policies reduce its work."""

LARGE_BACKLOG = 2_000
"""The number of late runs of one minute above which reports wait."""

MAX_REPORT_DELAY = timedelta(minutes=2)
"""The time after the start of such a minute at which reports no longer wait."""


def busy_since(session: Session, now: datetime) -> datetime | None:
    """Return since when a live beat has fired one batch after the other, or None if all have caught up."""
    since = Node.details[BUSY_SINCE].as_float()
    query = select(func.min(since)).where(
        Node.kind == NodeKind.BEAT,
        Node.seen_at > now - policies.START_TOLERANCE,
        since > (now - MAX_BUSY).timestamp(),
    )
    timestamp = session.scalar(query)
    return None if timestamp is None else datetime.fromtimestamp(timestamp, UTC)


def backlog_since(session: Session, now: datetime) -> datetime | None:
    """Return the first recent minute that still has a large backlog, or None."""
    query = select(func.min(Rollup.start)).where(Rollup.start > now - MAX_REPORT_DELAY, Rollup.late > LARGE_BACKLOG)
    return session.scalar(query)


def is_under_way(session: Session, now: datetime) -> bool:
    return bool(busy_since(session, now) or backlog_since(session, now))
