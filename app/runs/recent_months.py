"""Lets statements about open runs leave out the partitions of past months.

PostgreSQL plans each partition, and searches its index for each row. After a year, that would slow each run.
"""

from collections.abc import Iterable
from datetime import UTC, date, datetime, time, timedelta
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
    month = first_month()
    if _find_older(month)({}, session=session):
        return ALL
    return since(month)


def of_slots(slots: Iterable[datetime]) -> str:
    """Return an SQL condition that the runs of these slots meet. It needs no query."""
    month = first_month()
    start = datetime.combine(month, time.min, UTC)
    if any(slot < start for slot in slots):
        return ALL
    return since(month)


def first_month() -> date:
    """Return the first day of the recent months."""
    return (clock.now().astimezone(UTC) - MARGIN).date().replace(day=1)


def since(month: date) -> str:
    """Return the SQL condition that a run belongs to this month or a later one."""
    # Only a literal prunes partitions before they are planned. The OR keeps PostgreSQL from scanning an index of slots.
    return f"(scheduled_for >= '{month} UTC' OR scheduled_for = 'infinity')"


def open_before(month: date) -> str:
    """Return an SQL query that has a row if a run of an earlier month is open."""
    # Of the indexes of open runs, `ix_runs_open` has the fewest pages of dead entries, because its keys repeat.
    return f"""
        SELECT state FROM runs
        WHERE state IN ({OPEN_STATES}) AND (scheduled_for < '{month} UTC' OR scheduled_for = '-infinity')
        ORDER BY state, waits_for LIMIT 1
    """  # noqa: S608 - constants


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
    return db.DriverStatement(text(open_before(month)))
