"""The loads behind the stored forecast, for dry runs.

Revision ID: 0138
"""

from alembic import op

revision = "0138"
down_revision = "0137"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("ALTER TABLE forecasts ADD COLUMN baseline bytea")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
