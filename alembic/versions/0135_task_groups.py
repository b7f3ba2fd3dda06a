"""Indexes that find tasks by their queue, target and channels, and the state of a survey that uses them.

Revision ID: 0135
"""

from alembic import op

revision = "0135"
down_revision = "0134"
branch_labels = None
depends_on = None

# with defaults, because a beat of the previous release may insert the row
COLUMNS = {"known_offers": "{}", "passes": "[]", "unserved_queues": "[]"}

INDEXES = {
    "ix_tasks_groups": """
        (queue, state, target, id) WHERE state IN ('active', 'paused') AND NOT target LIKE 'punctual.%'
    """,
    "ix_tasks_channels": "((notify -> 'channels'), id) WHERE state = 'active' AND notify -> 'channels' <> '[]'",
}


def upgrade() -> None:
    # every step can be repeated, because the indexes are built outside of the transaction
    for name, default in COLUMNS.items():
        op.execute(f"ALTER TABLE survey ADD COLUMN IF NOT EXISTS {name} jsonb NOT NULL DEFAULT '{default}'")
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        for name, definition in INDEXES.items():
            op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # an interrupted build leaves it invalid
            op.execute(f"CREATE INDEX CONCURRENTLY {name} ON tasks {definition}")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
