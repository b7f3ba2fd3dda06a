"""Outcomes that wait until an import has committed the followers in other shards.

Revision ID: 0123
"""

from alembic import op

revision = '0123'
down_revision = '0122'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE followed_tasks ADD COLUMN held_until timestamptz')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
