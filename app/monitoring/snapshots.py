"""Finds an old snapshot. PostgreSQL keeps every earlier state of a run for it, and each search for runs reads these."""

from datetime import timedelta
from typing import NamedTuple

from sqlalchemy import text
from sqlalchemy.orm import Session

MIN_RUNS = 20_000
"""Runs since a snapshot from which searches take several times as long."""

MIN_AGE = timedelta(seconds=30)
"""A burst can have so many runs during one ordinary statement, so a younger snapshot does not count."""

MIN_TRANSACTIONS = 100
"""Replaces MIN_AGE if the age is unknown. A restricted role does not see when the transaction of another role began."""


class OldSnapshot(NamedTuple):
    holder: str
    remedy: str

    @property
    def text(self) -> str:
        return f"{self.holder} holds an old snapshot, which slows the searches for runs"


def find_old(session: Session) -> OldSnapshot | None:
    """Return the oldest snapshot, if so many runs have passed since then that it matters."""
    oldest = session.execute(_OLDEST, {"age": MIN_AGE, "transactions": MIN_TRANSACTIONS}).first()
    if oldest is None:
        return None
    runs = session.execute(_COUNT_RUNS, {"runs": MIN_RUNS, "transactions": oldest.transactions}).scalar_one()
    return OldSnapshot(oldest.holder, oldest.remedy) if runs == MIN_RUNS else None


# A standby's connection has no database, and holds the rows of all. The snapshot of a VACUUM holds none.
# Every statement has the `xmin` of the oldest open transaction, so without its age it is not to blame for that.
_OLDEST = text("""
    WITH open_transactions AS (
        SELECT backend_xid FROM pg_stat_activity WHERE backend_xid IS NOT NULL
        UNION ALL
        SELECT transaction FROM pg_prepared_xacts
    )
    SELECT * FROM (
        SELECT concat('connection ', pid, ' (', concat_ws(', ', usename, nullif(application_name, '')), ')') AS holder,
            concat('Wait for its end, or end it with `SELECT pg_terminate_backend(', pid, ')`.') AS remedy,
            greatest(age(backend_xid), CASE
                WHEN xact_start IS NOT NULL OR backend_xmin NOT IN (TABLE open_transactions) THEN age(backend_xmin)
            END) AS transactions,
            xact_start AS since, age(backend_xid) AS since_write
        FROM pg_stat_activity
        WHERE coalesce(datname = current_database(), true) AND pid <> pg_backend_pid()
            AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
        UNION ALL
        SELECT concat('the standby of replication slot ', slot_name),
            'End the long query on that standby, or drop the slot if the standby is gone.', age(xmin), NULL, NULL
        FROM pg_replication_slots
        UNION ALL
        SELECT concat('the prepared transaction ', gid), 'Commit it, or roll it back.',
            age(transaction), prepared, age(transaction)
        FROM pg_prepared_xacts WHERE database = current_database()
    ) AS held
    WHERE transactions > 0 AND coalesce(since <= clock_timestamp() - :age, transactions >= :transactions)
    ORDER BY transactions DESC, since, since_write DESC NULLS LAST LIMIT 1
""")

_COUNT_RUNS = text("""
    SELECT count(*) FROM (SELECT xmin FROM runs ORDER BY scheduled_for DESC LIMIT :runs) AS newest
    WHERE age(xmin) BETWEEN 0 AND :transactions
""")
