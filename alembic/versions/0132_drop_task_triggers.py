"""Drop the triggers that translated the pauses of 0.5.0. Later releases write `disabled_reason` themselves.

Revision ID: 0132
"""

from alembic import op

revision = "0132"
down_revision = "0131"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("DROP TRIGGER read_disabling_note ON tasks")
    op.execute("DROP TRIGGER keep_disabled ON tasks")
    op.execute("DROP FUNCTION read_disabling_note()")
    op.execute("DROP FUNCTION keep_task_disabled()")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
