"""The app's last values for `max_lost` and the catch-up window, so that a person's own values can be recognized.

Revision ID: 0127
"""

from alembic import op

revision = '0127'
down_revision = '0126'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE source_entries ADD COLUMN defaults jsonb')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
