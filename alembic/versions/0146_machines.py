"""The machines that have joined `punctual server`.

Revision ID: 0146
"""

from alembic import op

revision = '0146'
down_revision = '0145'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("""
        CREATE TABLE machines (
            name text CONSTRAINT pk_machines PRIMARY KEY,
            is_removed boolean NOT NULL DEFAULT false,
            seen_at timestamptz,
            release text,
            queues jsonb NOT NULL DEFAULT '[]'
        )
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
