"""The number of times that the run of a connected app was sent again.

Revision ID: 0108
"""

from alembic import op

revision = '0108'
down_revision = '0107'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE runs ADD COLUMN resends smallint')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
