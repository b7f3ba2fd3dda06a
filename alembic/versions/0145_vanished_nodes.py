"""The beats and workers that ended without a notice.

Revision ID: 0145
"""

from alembic import op

revision = '0145'
down_revision = '0144'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("""
        CREATE TABLE vanished_nodes (
            name text CONSTRAINT pk_vanished_nodes PRIMARY KEY,
            kind text NOT NULL,
            started_at timestamptz NOT NULL,
            seen_at timestamptz NOT NULL,
            queues jsonb NOT NULL,
            known_hosts jsonb NOT NULL
        )
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
