"""The field `expires` of tasks, the deadlines of runs, and the reason `expired`.

Revision ID: 0107
"""

from alembic import op

revision = '0107'
down_revision = '0106'
branch_labels = None
depends_on = None

REASONS = """
    'error', 'timeout', 'lost', 'rejected', 'busy', 'by_user', 'overlap', 'task_deleted', 'missed', 'paused', 'expired'
"""

EXPIRING = "(expires_at) WHERE expires_at IS NOT NULL AND state IN ('pending', 'queued', 'retrying')"

PARTITIONS_WITHOUT_INDEX = """
    SELECT CAST(CAST(inhrelid AS regclass) AS text) FROM pg_inherits
    WHERE inhparent = to_regclass('runs') AND inhrelid NOT IN (
        SELECT indrelid FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid
        WHERE inhparent = to_regclass('ix_runs_expiring')
    )
"""


def upgrade() -> None:
    # every step can be repeated, because the runs are read outside of the transaction
    op.execute('ALTER TABLE tasks ADD COLUMN IF NOT EXISTS expires interval')
    op.execute('ALTER TABLE runs ADD COLUMN IF NOT EXISTS expires_at timestamptz')
    op.execute('ALTER TABLE runs DROP CONSTRAINT ck_runs_reason')
    op.execute(f'ALTER TABLE runs ADD CONSTRAINT ck_runs_reason CHECK (reason IN ({REASONS})) NOT VALID')
    op.execute(f'CREATE INDEX IF NOT EXISTS ix_runs_expiring ON ONLY runs {EXPIRING}')
    with op.get_context().autocommit_block():
        op.execute('ALTER TABLE runs VALIDATE CONSTRAINT ck_runs_reason')  # blocks neither reads nor writes
        for partition in op.get_bind().exec_driver_sql(PARTITIONS_WITHOUT_INDEX).scalars().all():
            _index(partition)


def _index(partition: str) -> None:
    index = f'{partition}_expires_at_idx'
    lock_timeout = op.get_bind().exec_driver_sql('SHOW lock_timeout').scalar()
    op.execute('SET lock_timeout = 0')  # these statements wait for open transactions, but block none
    op.execute(f'DROP INDEX CONCURRENTLY IF EXISTS {index}')  # an interrupted build leaves an invalid index
    op.execute(f'CREATE INDEX CONCURRENTLY {index} ON {partition} {EXPIRING}')
    op.execute(f"SET lock_timeout = '{lock_timeout}'")
    op.execute(f'ALTER INDEX ix_runs_expiring ATTACH PARTITION {index}')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
