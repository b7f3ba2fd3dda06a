"""Rollups: the outcomes and lateness of the runs of each minute, so that a page reads few rows.

A run counts in the minute of its slot. Runs of system tasks do not count. A rollup is never incremented. It is computed
again from the runs while these may change, so it always matches them.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, func, select, text
from sqlalchemy.orm import Session

from app import clock, db
from app.models import Rollup
from app.monitoring import nodes
from app.schedules import policies

MINUTE = timedelta(minutes=1)

OPEN_FOR = MINUTE
"""Call `reopen` after adding a run for a slot older than this. The minutes of newer slots are still open."""

MIN_CLOSING_AGE = MINUTE + OPEN_FOR + timedelta(seconds=10)
"""Time from the start of a minute until it may close. It covers the minute itself, the time in which runs are added
without `reopen` (OPEN_FOR), and the end of their transactions (`db.guard.TIMEOUT_SECONDS`)."""

MIN_INTERVAL = 4.0
"""Minimum number of seconds before an open minute is computed again."""

UPDATES_PER_AGE = 20
"""An open minute is computed again after 1/UPDATES_PER_AGE of its age. Old minutes are computed less often, because a
few long runs can keep hundreds of them open."""

MAX_WATCHED_RUNS = 2_000
"""While fewer runs are open, a minute of any age is computed again as soon as one of its runs has ended. Otherwise the
outcomes of a backfill or of a retry would be missing for hours."""

RUNS_PER_SECOND = 5_000
"""An open minute with n runs is computed again after n/RUNS_PER_SECOND seconds, because counting 100,000 runs takes
0.1 s, in which it delays other statements."""

BATCH = 60
"""Maximum number of minutes to compute in one transaction."""

MAX_SECONDS = 0.25
"""Seconds after which a batch ends early, because the beat's other chores wait for it. A minute with many runs is slow
to compute."""

RETENTION = timedelta(days=90)

CREATED_PER_BATCH = 10_000
"""Maximum number of minutes to create in one transaction, after a long time without a beat."""

DELETED_PER_BATCH = 5_000
"""Maximum number of rollups to delete in one transaction."""

HISTOGRAM_BASE = 1.1
"""Bucket n of a histogram counts runs that were from HISTOGRAM_BASE^n to HISTOGRAM_BASE^(n + 1) ms late, so a
percentile is at most a tenth too high. Bucket 0 also counts runs that were less than 1 ms late."""

STATES = ("succeeded", "failed", "cancelled", "skipped", "waiting")
"""The counts by state. `waiting` counts all runs that have not ended."""

COUNTS = (*STATES, "started", "on_time", "late")

DUE_AT = "coalesce(due_at, scheduled_for)"
"""The SQL expression for the time at which a run was due: its slot, or the end of the run that it follows."""

LATENESS = f"(started_at - {DUE_AT} - coalesce(limited_for, interval '0'))"
"""The SQL expression for the lateness of a run. Time spent waiting for a limit does not count."""

STARTED = "(started_at IS NOT NULL AND trigger <> 'backfill')"
"""The SQL condition that a run has started. Runs of a backfill do not count, because their slots were in the past when
it was requested."""

_OPEN = "state IN ('pending', 'queued', 'retrying', 'running')"
_START_TOLERANCE = f"interval '{policies.START_TOLERANCE.total_seconds():g} s'"
# Apps that are not connected do not report when a run started, so their runs count neither as started nor as late.
CONDITIONS = {
    "succeeded": "state = 'succeeded'",
    "failed": "state = 'failed'",
    "cancelled": "state = 'cancelled'",
    "skipped": "state = 'skipped'",
    "waiting": _OPEN,
    "started": STARTED,
    "on_time": f"({STARTED} AND {LATENESS} <= {_START_TOLERANCE})",
    "late": f"""(
        reason = 'expired' AND state = 'skipped'
        OR started_at IS NULL
        AND trigger <> 'backfill'
        AND {_OPEN}
        AND coalesce(waits_for, '') NOT IN ('limit', 'resume')
        AND {DUE_AT} + coalesce(limited_for, interval '0') < :now - {_START_TOLERANCE}
        AND queue <> ALL (:unconnected_queues)
    )""",
}
"""The SQL condition for each of COUNTS. Use `parameters`."""


@dataclass(frozen=True, kw_only=True)
class Punctuality:
    """How many runs started on time."""

    runs: int
    """Runs that started, are overdue or have expired."""
    on_time: int
    share: float | None
    """The share of runs that started on time, or None without runs."""
    states: Mapping[str, int]
    """The number of runs for each of STATES."""
    worst: timedelta | None
    """The greatest lateness."""


@dataclass(frozen=True, kw_only=True)
class Volume:
    """The number of runs in a part of a period."""

    start: datetime
    runs: int
    failed: int


def punctuality(session: Session, now: datetime, period: timedelta) -> Punctuality:
    """Return how many runs started on time in the last minutes. `period` consists of whole minutes and ends now."""
    sums = db.execute(session, _SUM_MINUTES, {"after": now - period, "until": now}).one()
    return summarize(sums._asdict(), sums.worst)


def first_minute(now: datetime, period: timedelta) -> datetime:
    """Return the earliest slot that `punctuality` counts."""
    return (now - period).replace(second=0, microsecond=0) + MINUTE


def summarize(sums: Mapping[str, int], worst: timedelta | None) -> Punctuality:
    """Return the punctuality of runs with these COUNTS."""
    runs = sums["started"] + sums["late"]
    return Punctuality(
        runs=runs,
        on_time=sums["on_time"],
        share=sums["on_time"] / runs if runs else None,
        states={name: sums[name] for name in STATES},
        worst=worst,
    )


def percentiles(session: Session, now: datetime, period: timedelta, shares: Sequence[float]) -> list[timedelta | None]:
    """Return percentiles of the lateness in the same period. This takes much longer than `punctuality`."""
    rows = db.execute(session, _SUM_HISTOGRAMS, {"after": now - period, "until": now}).all()
    histogram = {row.bucket: row.runs for row in rows}
    worst = max((row.worst for row in rows), default=None)
    return [_percentile(histogram, share, worst) for share in shares]


def late_minutes(session: Session, now: datetime, since: datetime, limit: int) -> list[datetime]:
    """Return the newest minutes with runs that started late."""
    # distinct, because each shard has its own row for a minute
    starts = select(Rollup.start).distinct().where(Rollup.start > since - MINUTE, Rollup.start <= now)
    starts = starts.where(Rollup.started > Rollup.on_time).order_by(Rollup.start.desc()).limit(limit)
    return list(session.scalars(starts))


def parameters(session: Session, now: datetime) -> dict[str, Any]:
    """Return the bind parameters for queries that use CONDITIONS."""
    return {"now": now, "unconnected_queues": nodes.unconnected_queues(session)}


def span(session: Session) -> tuple[datetime, datetime]:
    """Return the first minute with a rollup, and PostgreSQL's time. Without rollups, both are that time."""
    first = select(func.min(Rollup.start)).scalar_subquery()
    start, now = session.execute(select(first, func.clock_timestamp())).one()
    return start or now, now


def volumes(session: Session, start: datetime, step: timedelta, count: int) -> list[Volume]:
    """Return the number of runs in each of `count` consecutive steps. A step consists of whole minutes."""
    parameters = {"start": start, "step": step, "until": start + count * step}
    rows = {row.start: row for row in db.execute(session, _COUNT_RUNS, parameters)}
    starts = [start + number * step for number in range(count)]
    return [
        Volume(
            start=part_start,
            runs=rows[part_start].runs if part_start in rows else 0,
            failed=rows[part_start].failed if part_start in rows else 0,
        )
        for part_start in starts
    ]


def reopen(session: Session, slots: Collection[datetime]) -> None:
    """Mark the minutes of these slots to be computed again, because a run was added or restarted.

    If another transaction is computing one of them, wait for it, because it did not see the change.
    """
    if slots:
        # sorted, so that two calls cannot deadlock
        starts = sorted({slot.replace(second=0, microsecond=0) for slot in slots})
        db.execute(session, _REOPEN_MINUTES, db.table_values("reopened", start=starts))


def update(session: Session, now: datetime, limit: int = BATCH) -> tuple[int, bool]:
    """Compute up to `limit` open minutes, newest first.

    Return the number of computed minutes, and whether there may be more. Do nothing while another beat computes
    rollups.
    """
    if not db.try_lock(session, db.Lock.COMPUTE_ROLLUPS):
        return 0, False
    end = clock.monotonic() + MAX_SECONDS
    if db.execute(session, _DELETE_FUTURE_MINUTES, {"now": now}).rowcount:
        # the clock was ahead, so minutes that may still get runs were closed
        reopen(session, [now - number * MINUTE for number in range(MIN_CLOSING_AGE // MINUTE + 1)])
    db.execute(session, _CREATE_MINUTES, {"now": now, "limit": CREATED_PER_BATCH})
    # Lock the minutes before counting their runs. If another transaction then calls `reopen` for one of them, it waits
    # for this transaction and reopens the minute afterwards. Skip minutes that another transaction has locked, because
    # its new runs are not visible yet.
    due_minutes = db.execute(session, _LOCK_DUE_MINUTES, {"now": now, "limit": limit}).scalars().all()
    values = parameters(session, now)
    computed = []
    for start in due_minutes:
        db.execute(session, _COMPUTE_MINUTE, values | {"minute": start})
        computed.append(start)
        if clock.monotonic() > end:
            break
    return len(computed), len(computed) == limit or len(computed) < len(due_minutes)


def delete_old(session: Session, now: datetime, limit: int = DELETED_PER_BATCH) -> int:
    """Delete old minutes. Return their number."""
    if not db.try_lock(session, db.Lock.COMPUTE_ROLLUPS):
        return 0
    old = select(Rollup.start).where(Rollup.start < now - RETENTION).limit(limit).with_for_update(skip_locked=True)
    return len(session.scalars(delete(Rollup).where(Rollup.start.in_(old)).returning(Rollup.start)).all())


def _percentile(histogram: Mapping[str, int], share: float, worst: timedelta | None) -> timedelta | None:
    """Return the upper bound of the bucket with this percentile."""
    remaining = math.ceil(share * sum(histogram.values()))
    for bucket in sorted(histogram, key=int):
        remaining -= histogram[bucket]
        if remaining <= 0 and worst is not None:
            return min(timedelta(milliseconds=HISTOGRAM_BASE ** (int(bucket) + 1)), worst)
    return None


# SQL statements, built once at import.
_SUM_MINUTES = text(f"""
    SELECT {", ".join(f"coalesce(sum({name}), 0)::integer AS {name}" for name in COUNTS)}, max(worst) AS worst
    FROM rollups
    WHERE start > :after AND start <= :until
""")  # noqa: S608 - constants

_SUM_HISTOGRAMS = text("""
    SELECT bucket, sum(runs::integer) AS runs, max(worst) AS worst
    FROM rollups, jsonb_each_text(histogram) AS lateness (bucket, runs)
    WHERE start > :after AND start <= :until
    GROUP BY bucket
""")

_COUNT_RUNS = text("""
    SELECT
        date_bin(:step, start, :start) AS start,
        sum(succeeded + failed + cancelled + skipped + waiting)::integer AS runs,
        sum(failed)::integer AS failed
    FROM rollups
    WHERE start >= :start AND start < :until
    GROUP BY 1
""")

_REOPEN_MINUTES = text("""
    INSERT INTO rollups (start)
    SELECT start FROM unnest(CAST(:reopened_start AS timestamptz[])) AS reopened (start) ORDER BY start
    ON CONFLICT (start) DO UPDATE SET open = true, computed_at = NULL
""")

_DELETE_FUTURE_MINUTES = text("DELETE FROM rollups WHERE start > :now")

# Create the minutes within RETENTION that have runs or may still get some. Begin at the last computed minute, because
# `reopen` may have created a later one while no beat was running. A new database has only the minute of its creation.
# Leave out the existing minutes, because ON CONFLICT waits for a transaction that is reopening one.
_CREATE_MINUTES = text("""
    WITH RECURSIVE minutes (start) AS (
        SELECT greatest(
            coalesce(
                (SELECT max(start) FROM rollups WHERE computed_at IS NOT NULL),
                (SELECT min(start) FROM rollups),
                date_trunc('minute', :now)
            ),
            date_trunc('minute', :now - CAST(:retention AS interval))
        )
        UNION ALL
        SELECT date_trunc('minute', least(
            (SELECT min(scheduled_for) FROM runs WHERE scheduled_for >= start + interval '1 minute'),
            greatest(start + interval '1 minute', :now - CAST(:min_closing_age AS interval))
        ))
        FROM minutes
        WHERE start + interval '1 minute' <= :now
    )
    INSERT INTO rollups (start)
    SELECT start FROM (SELECT start FROM minutes LIMIT :limit) AS batch
    WHERE NOT EXISTS (SELECT FROM rollups WHERE rollups.start = batch.start)
    ON CONFLICT (start) DO NOTHING
""").bindparams(retention=RETENTION, min_closing_age=MIN_CLOSING_AGE)

_LOCK_DUE_MINUTES = text(f"""
    WITH open_runs AS MATERIALIZED (SELECT scheduled_for, target FROM runs WHERE {_OPEN} LIMIT :max_watched)
    SELECT start
    FROM rollups, abs(extract(epoch FROM :now - computed_at)) AS seconds_since_update
    WHERE open
        AND (
            computed_at IS NULL
            OR seconds_since_update
                >= greatest(:min_interval, (succeeded + failed + cancelled + skipped + waiting) / :runs_per_second)
            AND (
                seconds_since_update >= extract(epoch FROM :now - start) / :updates_per_age
                OR (SELECT count(*) < :max_watched FROM open_runs)
                AND waiting > 0
                AND (start, CAST(waiting AS bigint)) NOT IN (
                    SELECT date_trunc('minute', scheduled_for), count(*)
                    FROM open_runs
                    WHERE target NOT LIKE 'punctual.%'
                    GROUP BY 1
                )
            )
        )
    ORDER BY start DESC
    LIMIT :limit
    FOR UPDATE OF rollups SKIP LOCKED
""").bindparams(  # noqa: S608 - constants
    min_interval=MIN_INTERVAL,
    updates_per_age=UPDATES_PER_AGE,
    runs_per_second=RUNS_PER_SECOND,
    max_watched=MAX_WATCHED_RUNS,
)

# Group by bucket first, so that one pass over the runs yields the histogram and all other counts.
_COMPUTE_MINUTE = text(f"""
    WITH counted AS (
        SELECT
            CASE WHEN {STARTED} THEN
                floor(ln(greatest(CAST(extract(epoch FROM {LATENESS}) * 1000 AS double precision), 1)) / ln(:base))
            END AS bucket,
            max({LATENESS}) FILTER (WHERE {STARTED}) AS worst,
            {", ".join(f"count(*) FILTER (WHERE {condition}) AS {name}" for name, condition in CONDITIONS.items())}
        FROM runs
        WHERE scheduled_for >= :minute
            AND scheduled_for < :minute + interval '1 minute'
            AND target NOT LIKE 'punctual.%'
        GROUP BY bucket
    ),
    total AS (
        SELECT
            max(worst) AS worst,
            coalesce(jsonb_object_agg(bucket, started) FILTER (WHERE bucket IS NOT NULL), '{{}}') AS histogram,
            {", ".join(f"coalesce(sum({name}), 0) AS {name}" for name in COUNTS)}
        FROM counted
    )
    UPDATE rollups
    SET worst = total.worst,
        histogram = total.histogram,
        {", ".join(f"{name} = total.{name}" for name in COUNTS)},
        open = total.waiting > 0 OR :now < :minute + CAST(:min_closing_age AS interval),
        computed_at = :now
    FROM total
    WHERE start = :minute
""").bindparams(base=HISTOGRAM_BASE, min_closing_age=MIN_CLOSING_AGE)  # noqa: S608 - constants
