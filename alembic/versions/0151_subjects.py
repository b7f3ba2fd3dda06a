"""The subject of an incident, the time of a manual retry, and the run that a run repeats.

Revision ID: 0151
"""

from alembic import op

revision = "0151"
down_revision = "0150"
branch_labels = None
depends_on = None

# It also lists the repeats that earlier releases have recorded, which have no `repeat_of`.
REPEATS = "(task_id, scheduled_for) WHERE trigger = 'manual' AND planned_for IS NOT NULL"

PARTITIONS_WITHOUT_INDEX = """
    SELECT CAST(CAST(inhrelid AS regclass) AS text) FROM pg_inherits
    WHERE inhparent = to_regclass('runs') AND inhrelid NOT IN (
        SELECT indrelid FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid
        WHERE inhparent = to_regclass('ix_runs_repeats')
    )
"""


def upgrade() -> None:
    # The index comes first, because only these steps can be repeated.
    op.execute(f"CREATE INDEX IF NOT EXISTS ix_runs_repeats ON ONLY runs {REPEATS}")
    with op.get_context().autocommit_block():
        for partition in op.get_bind().exec_driver_sql(PARTITIONS_WITHOUT_INDEX).scalars().all():
            _index(partition)
    # in the order in which a failure locks these tables
    op.execute("ALTER TABLE runs ADD COLUMN retried_at timestamptz, ADD COLUMN repeat_of uuid")
    op.execute("ALTER TABLE incidents ADD COLUMN subject text, ADD COLUMN run_failed_at timestamptz")


def _index(partition: str) -> None:
    index = f"{partition}_repeats_idx"
    lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
    op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
    op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {index}")  # an interrupted build leaves an invalid index
    op.execute(f"CREATE INDEX CONCURRENTLY {index} ON {partition} {REPEATS}")
    op.execute(f"SET lock_timeout = '{lock_timeout}'")
    op.execute(f"ALTER INDEX ix_runs_repeats ATTACH PARTITION {index}")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
