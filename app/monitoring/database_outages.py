"""Whether PostgreSQL commits, and its last outage. Each beat commits a probe once a second.

A gap between two probes is an outage if a beat has tried in vain meanwhile. Otherwise no beat was running.
"""

from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import or_, select, text, update
from sqlalchemy.orm import Session

from app import db
from app.db import stalls
from app.enums import IncidentKind, IncidentSubject
from app.models import Incident, WriteProbe
from app.monitoring import causes
from app.schedules import policies

MIN_LENGTH = timedelta(seconds=5)
"""A shorter outage is not recorded, because it makes no run late."""

MARGIN = policies.START_TOLERANCE
"""An outage also delays the runs that are due this long before or after it. Outages this close together are one."""

RECOVERY_TIME = timedelta(seconds=30)
"""Time after an outage in which all processes and apps have reconnected."""

MAX_STEP = timedelta(seconds=3)
"""A larger step of PostgreSQL's clock between two probes, in either direction, may be a jump."""

DELAYS = (IncidentKind.LATE, IncidentKind.MISSED)

BATCH = 500


class Outage(NamedTuple):
    start: datetime
    end: datetime

    @property
    def cause(self) -> causes.Cause:
        return causes.outage_cause(self.end - self.start)

    def has_delayed(self, slot: datetime | None) -> bool:
        return slot is not None and self.start - MARGIN <= slot <= self.end + MARGIN


class Gap(NamedTuple):
    """PostgreSQL's time at the last probe of any beat, and now. The end is earlier if the clock was set back."""

    start: datetime
    end: datetime


def probe(failing_since: datetime | None, *, flushes: bool) -> datetime | None:
    """Commit a write and return PostgreSQL's time, or raise Unavailable.

    `failing_since` is when the caller's probes began to fail, if its last one did. Return None if the last probe is
    more than MAX_STEP away. The caller must then use `close_gap`. Without `flushes`, a crash may undo the probe.
    """
    rows = _PROBE({"failing_since": failing_since, "closes_gap": False, "flushes": flushes})
    return rows[0][0] if rows else None


def close_gap(session: Session, failing_since: datetime | None) -> Gap:
    """Write a probe after a gap, and record an outage that has just ended."""
    # Beats race for a gap. The first one gets it, and the others wait for its commit and then read its probe.
    start = session.scalar(select(WriteProbe.written_at).with_for_update())
    [(end, _)] = _PROBE({"failing_since": failing_since, "closes_gap": True, "flushes": True}, session)
    return Gap(start or end, end)


def is_stalled(session: Session) -> bool:
    """Return whether a probe has been waiting for its commit for seconds."""
    return bool(session.scalar(text(stalls.IS_STALLED)))


def last(session: Session) -> Outage | None:
    row = db.execute(session, _LAST, {}).first()
    return Outage(row.outage_from, row.outage_until) if row else None


def recent(session: Session) -> Outage | None:
    """Return the outage that has ended within RECOVERY_TIME, if any."""
    outage = last(session)
    if outage and abs(db.now(session) - outage.end) < RECOVERY_TIME:
        return outage
    return None


def correct_causes(session: Session) -> int:
    """Name a recent outage in the incidents that were reported before it was recorded. Return their number.

    After an outage, the firing of the missed slots races with the first probe.
    """
    outage = recent(session)
    if outage is None:
        return 0
    wrong = select(Incident.id).where(
        or_(Incident.closed_at.is_(None), Incident.notify_pending),
        Incident.kind.in_(DELAYS),
        Incident.subject != IncidentSubject.SLOW_RUN,
        Incident.last_seen_at >= outage.start,
        Incident.last_slot.between(outage.start - MARGIN, outage.end + MARGIN),
        Incident.cause.is_distinct_from(outage.cause.text),
    )
    ids = session.scalars(wrong.limit(BATCH).with_for_update(skip_locked=True)).all()
    if ids:
        values = {"cause": outage.cause.text, "cause_code": outage.cause.code, "note": None}
        db.execute(session, update(Incident).where(Incident.id.in_(ids)).values(values), {})
    return len(ids)


_LAST = select(WriteProbe.outage_from, WriteProbe.outage_until).where(WriteProbe.outage_until.is_not(None))

# A stalled probe keeps the row locked. So further probes end at their lock timeout, and leave no connection behind.
# Of several beats, the first one records the outage, and the others find no gap.
# A probe must stall together with any claim or heartbeat, or else their worker would count as silent.
_PROBE = db.DriverStatement(
    text(f"""
        INSERT INTO write_probe AS probe (id, written_at)
        SELECT 1, clock_timestamp() FROM {stalls.MARK_PROBE}
        ON CONFLICT (id) DO UPDATE SET (written_at, outage_from, outage_until) = (
            SELECT
                gap_end,
                CASE WHEN is_outage AND NOT continues_last THEN gap_start ELSE probe.outage_from END,
                CASE WHEN is_outage THEN gap_end ELSE probe.outage_until END
            FROM clock_timestamp() AS gap_end,
                greatest(probe.written_at, coalesce(CAST(:failing_since AS timestamptz), gap_end)) AS gap_start,
                LATERAL (
                    SELECT gap_end - gap_start >= {db.interval(MIN_LENGTH)} AS is_outage,
                        (gap_start - probe.outage_until BETWEEN '0' AND {db.interval(MARGIN)}) IS TRUE AS continues_last
                ) AS gap
        )
        WHERE :closes_gap OR clock_timestamp() - probe.written_at
            BETWEEN -{db.interval(MAX_STEP)} AND {db.interval(MAX_STEP)}
        RETURNING written_at, CASE WHEN NOT :flushes AND {stalls.IS_ONLY_WRITE} THEN {stalls.SKIP_FLUSH} END
    """)  # noqa: S608 - constants
)
