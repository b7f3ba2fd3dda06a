"""Who started a run by hand.

Revision ID: 0124
"""

from alembic import op

revision = '0124'
down_revision = '0123'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE runs ADD COLUMN started_by text')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
