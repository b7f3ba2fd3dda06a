"""An index of the unclaimed runs under limits, so that a pull finds the oldest one of a limit in any backlog.

Revision ID: 0128
"""

from alembic import op

revision = "0128"
down_revision = '0127'
branch_labels = None
depends_on = None

ADMITTED = """
    (queue, target, coalesce(overflow, ''), coalesce(priority, 5), "limit", scheduled_for)
    WHERE state IN ('pending', 'queued') AND waits_for IS NULL AND "limit" IS NOT NULL
"""

PARTITIONS_WITHOUT_INDEX = """
    SELECT CAST(CAST(inhrelid AS regclass) AS text) FROM pg_inherits
    WHERE inhparent = to_regclass('runs') AND inhrelid NOT IN (
        SELECT indrelid FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid
        WHERE inhparent = to_regclass('ix_runs_admitted')
    )
"""


def upgrade() -> None:
    # every step can be repeated, because the indexes are built outside of the transaction
    op.execute(f"CREATE INDEX IF NOT EXISTS ix_runs_admitted ON ONLY runs {ADMITTED}")
    with op.get_context().autocommit_block():
        for partition in op.get_bind().exec_driver_sql(PARTITIONS_WITHOUT_INDEX).scalars().all():
            _index(partition)


def _index(partition: str) -> None:
    index = f"{partition}_admitted_idx"
    lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
    op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
    op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {index}")  # an interrupted build leaves an invalid index
    op.execute(f"CREATE INDEX CONCURRENTLY {index} ON {partition} {ADMITTED}")
    op.execute(f"SET lock_timeout = '{lock_timeout}'")
    op.execute(f"ALTER INDEX ix_runs_admitted ATTACH PARTITION {index}")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
