"""Until when an app's own schedulers have sent calls, if that is earlier than their last request.

Revision ID: 0143
"""

from alembic import op

revision = '0143'
down_revision = '0142'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE sources ADD COLUMN sent_until timestamptz')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
