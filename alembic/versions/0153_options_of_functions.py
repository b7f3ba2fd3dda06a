"""The retries and the timeout that a task takes from its function. Stored tasks take neither.

Revision ID: 0153
"""

from alembic import op

revision = "0153"
down_revision = "0152"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute(
        "ALTER TABLE tasks ADD COLUMN IF NOT EXISTS celery_retries boolean NOT NULL DEFAULT false,"
        " ADD COLUMN IF NOT EXISTS default_timeout interval"
    )


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
