"""Drop the index that only the retention job of 0.6.0 used.

Revision ID: 0142
"""

from alembic import op

revision = "0142"
down_revision = "0141"
branch_labels = None
depends_on = None


def upgrade() -> None:
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # the statement waits for open transactions, but blocks none
        op.execute("DROP INDEX CONCURRENTLY IF EXISTS ix_tasks_ended")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
