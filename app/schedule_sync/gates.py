"""Holds the tasks of a source in one shard while its app may send their calls itself.

After an outage, the app may have moved back to an ordinary beat. So the gate stays closed until a process reports, or
for MAX_WAIT. With `punctual_fallback`, it is open only until FIRING_TIME after the last response that the process has
confirmed. The process sends only later slots, see `punctual.celery.scheduler.handover`.
"""

from collections.abc import Collection
from datetime import datetime, timedelta

from sqlalchemy import case, func, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app.dispatch import held_tasks
from app.enums import NodeKind
from app.models import SourceGate
from app.monitoring import nodes
from punctual.celery.scheduler.protocol import FIRING_TIME, Beats

MAX_WAIT = timedelta(minutes=1)
"""Time after an outage for which tasks wait for a report of their app."""

SETTLING_TIME = timedelta(seconds=5)
"""Time after the first report in which the app's other beats report too. Each of them tries every 2 s."""


def watch(session: Session, now: datetime) -> int:
    """Record that a beat is running. If an outage has just ended, begin the wait for the apps."""
    unlocked = select(SourceGate.source).with_for_update(skip_locked=True)
    held_until = case((held_tasks.HAD_OUTAGE, now + MAX_WAIT), else_=SourceGate.held_until)
    statement = update(SourceGate).where(SourceGate.source.in_(unlocked)).values(watched_at=now, held_until=held_until)
    statement = statement.returning(SourceGate.source).execution_options(synchronize_session=False)
    return len(session.execute(statement).all())


def lock(session: Session, now: datetime, source: str) -> SourceGate:
    """Lock the gate of a source for a request of its holder, which shortens the wait after an outage."""
    settled_at = now + SETTLING_TIME
    held_until = case((held_tasks.HAD_OUTAGE, settled_at), else_=func.least(SourceGate.held_until, settled_at))
    statement = insert(SourceGate).values(source=source, reported_at=now, watched_at=now, held_until=now)
    statement = statement.on_conflict_do_update(
        index_elements=[SourceGate.source], set_={"reported_at": now, "held_until": held_until}
    )
    return session.scalars(statement.returning(SourceGate).execution_options(populate_existing=True)).one()


def note_sync(session: Session, now: datetime, source: str, process: str) -> None:
    """Record a request with changes. A holder that has not announced a fallback before has none."""
    gate = lock(session, now, source)
    if gate.process != process:
        gate.open_until = gate.process = gate.storage = None


def hold(session: Session, now: datetime, source: str) -> bool:
    """Hold the tasks for a beat of the app that sends their calls, and that cannot reach the API.

    That message has no key, so it cannot stop a source whose process is reporting. Return False in that case.
    """
    is_silent = SourceGate.reported_at < now - SETTLING_TIME
    statement = update(SourceGate).where(SourceGate.source == source, is_silent).values(held_until=now + MAX_WAIT)
    return session.scalar(statement.returning(SourceGate.source)) is not None


def has_fallback(session: Session, source: str) -> bool:
    return bool(with_fallback(session, [source]))


def with_fallback(session: Session, sources: Collection[str]) -> set[str]:
    """Return those of these sources whose app has a fallback."""
    if not sources:
        return set()
    query = select(SourceGate.source).where(SourceGate.source.in_(sources), SourceGate.open_until.is_not(None))
    return set(session.scalars(query))


def is_closed(session: Session, source: str) -> bool:
    return bool(session.scalar(select(held_tasks.IS_CLOSED).where(SourceGate.source == source)))


def fires_until(session: Session, now: datetime, source: str) -> datetime | None:
    """Return the time up to which a fallback must leave the slots to this shard. None if it lacks the source."""
    gate = session.get(SourceGate, source)
    if gate is None:
        return None
    if gate.open_until is None:
        return now + FIRING_TIME
    return gate.open_until


def check_beats(session: Session, now: datetime) -> Beats:
    for beat in nodes.present(session, NodeKind.BEAT, now):
        if not beat.details.get("lacks_broker"):
            return Beats.RUNNING
    return Beats.MISSING
