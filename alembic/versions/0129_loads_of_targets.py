"""The use of the processors by each target, for the forecast.

Revision ID: 0129
"""

from alembic import op

revision = "0129"
down_revision = "0128"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("ALTER TABLE targets ADD COLUMN processor_seconds double precision, ADD COLUMN load double precision")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
