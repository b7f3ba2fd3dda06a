"""Lets statements about open runs leave out the partitions of past months.

PostgreSQL plans each partition, and searches its index for each row. After a year, that would slow each burst.
"""

from datetime import UTC, date, timedelta
from functools import lru_cache

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import clock, db, shards
from app.models.base import OPEN_STATES

ALL = "true"
"""The condition that leaves out no month."""

MARGIN = timedelta(days=1)
"""A month stays recent for this time after its end, because its last runs are still open at first."""

CHECK_INTERVAL = 2.0
"""Seconds for which `cached_condition` reuses a check of the past months."""

LARGE_BATCH = 40
"""Rows of a statement from which `condition` saves more than it costs."""


def condition(session: Session | None = None) -> str:
    """Return an SQL condition that all open runs meet.

    Another transaction may open an old run right after the check. The result is the same as if it had committed just
    after the statement.
    """
    month = (clock.now().astimezone(UTC) - MARGIN).date().replace(day=1)
    if _find_older(month)({}, session=session):
        return ALL
    # Only a literal prunes partitions before they are planned. The OR keeps PostgreSQL from scanning an index of slots.
    return f"(scheduled_for >= '{month} UTC' OR scheduled_for = 'infinity')"


def cached_condition() -> str:
    """Return a recent result of `condition`, for statements that are repeated until they have found all runs.

    A retry or a backfill may open an old run meanwhile. Such a statement then finds it up to CHECK_INTERVAL later.
    """
    return _condition_in(shards.current(), clock.monotonic() // CHECK_INTERVAL)


@lru_cache(maxsize=1)
def _condition_in(_shard: int, _period: float) -> str:
    return condition()


@lru_cache(maxsize=1)
def _find_older(month: date) -> db.DriverStatement:
    # Of the indexes of open runs, `ix_runs_open` has the fewest pages of dead entries, because its keys repeat.
    statement = f"""
        SELECT state FROM runs
        WHERE state IN ({OPEN_STATES}) AND (scheduled_for < '{month} UTC' OR scheduled_for = '-infinity')
        ORDER BY state, waits_for LIMIT 1
    """  # noqa: S608 - constants
    return db.DriverStatement(text(statement))
