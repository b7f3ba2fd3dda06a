"""Lets statements about open runs leave out the partitions of past months.

PostgreSQL plans each partition, and searches its index for each row. After a year, that would slow each burst.
"""

from datetime import UTC, date, timedelta
from functools import lru_cache

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import clock, db

ALL = "true"
"""The condition that leaves out no month."""

MARGIN = timedelta(days=1)
"""A month stays recent for this time after its end, because its last runs are still open at first."""


def condition(rows: int, session: Session | None = None) -> str:
    """Return an SQL condition that all open runs meet, for a statement about so many rows.

    Another transaction may open an old run right after the check. The result is the same as if it had committed just
    after the statement.
    """
    month = (clock.now().astimezone(UTC) - MARGIN).date().replace(day=1)
    if _find_older(month)({}, session=session, rows=rows):
        return ALL
    # Only a literal prunes partitions before they are planned. The OR keeps PostgreSQL from scanning an index of slots.
    return f"(scheduled_for >= '{month} UTC' OR scheduled_for = 'infinity')"


@lru_cache(maxsize=1)
def _find_older(month: date) -> db.DriverStatement:
    statement = f"""
        SELECT task_id FROM runs
        WHERE finished_at IS NULL AND (scheduled_for < '{month} UTC' OR scheduled_for = '-infinity')
        ORDER BY task_id LIMIT 1
    """  # noqa: S608 - a date
    return db.DriverStatement(text(statement))
