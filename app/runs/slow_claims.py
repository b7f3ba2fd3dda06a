"""Begins the pause of a limit again after a slow claim.

A claim counts its late starts itself, see `admission.COUNT_LATE_STARTS`. But its runs start only after its commit and
its answer, which can take as long as the pause.
"""

from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime

from sqlalchemy import text

from app import db, errors
from app.runs import admission


def count_starts(names: Iterable[str | None], claimed_at: datetime, seconds: float) -> None:
    """Delay the next starts of these limits, in a separate transaction, if a claim of so many seconds is slow."""
    if seconds <= admission.BURST.total_seconds():
        return
    if limited := set(filter(None, names)):
        with suppress(errors.Unavailable):  # the claim holds, so its runs must start
            _COUNT_STARTS({"names": list(limited), "since": claimed_at - admission.START_DELAY})


# The claims of other processes may have been just as slow, so their runs count too. This waits for a locked limit,
# because a beat locks it as soon as it sees the claim. Both lock in the order of names.
_COUNT_STARTS = db.DriverStatement(
    text(f"""
        WITH locked AS MATERIALIZED (
            SELECT name, starting.runs
            FROM limits
            CROSS JOIN LATERAL (
                SELECT count(*) AS runs, min({admission.ADMITTED_AT}) AS sent_at FROM runs
                WHERE "limit" = limits.name AND waits_for IS NULL AND finished_at IS NULL AND state <> 'retrying'
                    AND (attempt_started_at IS NULL OR attempt_started_at >= :since)
            ) AS starting
            WHERE name = ANY(CAST(:names AS text[])) AND per_second IS NOT NULL
                AND sent_at < statement_timestamp() - {db.interval(admission.START_DELAY)}
            ORDER BY name COLLATE "C"
            FOR UPDATE OF limits
        )
        UPDATE limits
        SET next_at = greatest(next_at, clock_timestamp() + interval '1 s' / per_second * least(runs, ceil(per_second)))
        FROM locked
        WHERE limits.name = locked.name
        RETURNING limits.name
    """)  # noqa: S608 - constants
)
