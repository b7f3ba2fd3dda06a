"""When the last pause of a task ended.

Revision ID: 0121
"""

from alembic import op

revision = '0121'
down_revision = '0120'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE tasks ADD COLUMN resumed_at timestamptz')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
