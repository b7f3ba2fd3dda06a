"""Placeholders with a shift, such as `{{scheduled_for-1d}}`.

Revision ID: 0130
"""

revision = "0130"
down_revision = "0129"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Change no table. `keep_texts` in env.py escapes the stored texts in the transaction of this revision."""


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
