"""Indexes for the filters of the audit log by action and by subject.

Revision ID: 0139
"""

from alembic import op

revision = "0139"
down_revision = "0138"
branch_labels = None
depends_on = None

# Most entries are about the creation of a task. They fill a page without an index, and should not pay for one.
INDEXES = {
    "ix_audit_rare_actions": "(action, id) WHERE action <> 'create'",
    "ix_audit_rare_subjects": "(subject, id) WHERE subject <> 'task'",
}


def upgrade() -> None:
    # every step can be repeated, because the indexes are built outside of the transaction
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        for name, definition in INDEXES.items():
            op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # an interrupted build leaves it invalid
            op.execute(f"CREATE INDEX CONCURRENTLY {name} ON audit {definition}")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
