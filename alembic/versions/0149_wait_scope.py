"""Remember which tasks the author of a wait for other tasks could read.

Revision ID: 0149
"""

from alembic import op

revision = "0149"
down_revision = "0148"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("ALTER TABLE tasks ADD COLUMN wait_scope jsonb")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
