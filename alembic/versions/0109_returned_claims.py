"""The claims that a connected app has given up.

Revision ID: 0109
"""

from alembic import op

revision = '0109'
down_revision = '0108'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE runs ADD COLUMN returned_claims uuid[]')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
