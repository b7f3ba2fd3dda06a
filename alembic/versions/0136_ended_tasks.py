"""Indexes of completed and of deleted tasks, in the order in which they expire.

Revision ID: 0136
"""

from alembic import op

revision = "0136"
down_revision = "0135"
branch_labels = None
depends_on = None

INDEXES = {
    "ix_tasks_completed_at": """
        tasks (greatest(updated_at, last_run_at), id) WHERE state = 'completed' AND labels ->> 'owner' IS NULL
    """,
    "ix_tasks_deleted_at": "tasks (updated_at, id) WHERE state = 'deleted'",
}


def upgrade() -> None:
    # every step can be repeated, because the indexes are built outside of the transaction
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        for name, definition in INDEXES.items():
            op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # an interrupted build leaves an invalid index
            op.execute(f"CREATE INDEX CONCURRENTLY {name} ON {definition}")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
