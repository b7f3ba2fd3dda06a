"""Compares PostgreSQL's clock, which all processes use, with the clocks of the beats and with its own last reading.

If PostgreSQL's clock disagrees with every beat, no task fires. If it has jumped, nothing is deleted for a day.
A beat on the primary's machine always agrees. So a clock that most machines dispute is reported, but stops no task.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import func, select, text, update
from sqlalchemy.orm import Session

from app import clock, db, errors
from app.enums import NodeKind
from app.models import ClockReading, Node
from app.monitoring import nodes

TOLERANCE = timedelta(minutes=1)
"""PostgreSQL's clock and that of a beat may differ by this much."""

MIN_JUMP = timedelta(hours=1)
"""A longer gap between two readings of PostgreSQL's clock counts as a jump."""

DELETION_PAUSE = timedelta(hours=24)
"""Nothing is deleted for this long after a jump, unless a person confirms the clock."""


def clock_difference(now: datetime) -> timedelta:
    """Return by how much PostgreSQL's clock is ahead of this machine's."""
    return now - clock.now()


def is_wrong(session: Session, now: datetime) -> bool:
    """Return whether PostgreSQL's clock disagrees with the clocks of all beats, including this one."""
    if abs(clock_difference(now)) < TOLERANCE:
        return False
    difference = func.coalesce(Node.details["clock_ahead"].as_float(), 0.0)
    agreeing_beats = select(Node.name).where(
        Node.kind == NodeKind.BEAT,
        Node.seen_at > now - nodes.MAX_SILENCE,
        func.abs(difference) < TOLERANCE.total_seconds(),
    )
    return session.scalars(agreeing_beats.limit(1)).first() is None


def require_agreement(session: Session, now: datetime) -> None:
    """Raise WrongClock if PostgreSQL's clock disagrees with that of every beat."""
    if is_wrong(session, now):
        raise errors.WrongClock(describe(now))


def majority_difference(beats: Sequence[Node]) -> timedelta | None:
    """Return by how much PostgreSQL's clock is ahead of the time that most machines share, or None if there is none."""
    by_host = {nodes.host(beat.name): timedelta(seconds=beat.details.get("clock_ahead", 0)) for beat in beats}
    for candidate in (timedelta(0), *by_host.values()):
        votes = sum(abs(difference - candidate) < TOLERANCE for difference in by_host.values())
        if votes > len(by_host) / 2:
            return candidate
    return None


def find_dispute(beats: Sequence[Node]) -> str | None:
    """Describe the difference if the beats of several machines, and of most, agree on another time than PostgreSQL."""
    difference = majority_difference(beats)
    if not difference or len({nodes.host(beat.name) for beat in beats}) == 1:
        return None
    return f"PostgreSQL's clock is {_in_words(difference)} that of most machines. Tasks fire at the wrong time."


def describe(now: datetime) -> str:
    """Describe the difference between the clocks for people."""
    return (
        f"PostgreSQL's clock is {_in_words(clock_difference(now))} that of every beat. No task fires until they agree."
    )


def _in_words(difference: timedelta) -> str:
    direction = "ahead of" if difference > timedelta(0) else "behind"
    length = timedelta(minutes=round(abs(difference) / timedelta(minutes=1)))  # rounded to keep the text the same
    return f"{length} {direction}"


def remaining_pause(session: Session) -> timedelta:
    """Return the remaining time during which nothing may be deleted."""
    return session.scalar(select(ClockReading.held_for)) or timedelta(0)


def confirm(session: Session) -> None:
    """Allow deletions again, because a person has confirmed the clock."""
    session.execute(update(ClockReading).values(held_for=timedelta(0)))


def record_time(session: Session, now: datetime) -> timedelta:
    """Record PostgreSQL's time. Return the remaining time during which nothing may be deleted.

    After a jump, this time is DELETION_PAUSE. If no beat runs for a while, the next reading looks like a jump. So a
    jump during this pause does not start it again. Otherwise a system that is stopped each night would never delete
    anything.
    """
    remaining: timedelta = db.execute(
        session, _RECORD_TIME, {"now": now, "jump": MIN_JUMP, "hold": DELETION_PAUSE}
    ).scalar_one()
    return remaining


_RECORD_TIME = text("""
    INSERT INTO clock AS c (id, seen_at, held_for) VALUES (1, :now, '0')
    ON CONFLICT (id) DO UPDATE SET
        seen_at = excluded.seen_at,
        held_for = CASE
            WHEN excluded.seen_at - c.seen_at BETWEEN -CAST(:jump AS interval) AND CAST(:jump AS interval)
                THEN greatest(c.held_for - greatest(excluded.seen_at - c.seen_at, '0'), '0')
            WHEN c.held_for > '0' THEN c.held_for
            ELSE CAST(:hold AS interval)
        END
    RETURNING held_for
""")
