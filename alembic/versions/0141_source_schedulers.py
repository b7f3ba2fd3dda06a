"""The scheduler class whose schedule a source holds. It is null until a client of this release has named it.

Revision ID: 0141
"""

from alembic import op

revision = '0141'
down_revision = '0140'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE sources ADD COLUMN scheduler text')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
