"""Drop the trigger that disabled a paused task when 0.5.0 disabled its entry.

It has its own revision, so that `tasks` is not locked while the migration waits for `source_entries`.

Revision ID: 0133
"""

from alembic import op

revision = "0133"
down_revision = "0132"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("DROP TRIGGER disable_paused ON source_entries")
    op.execute("DROP FUNCTION disable_paused_task()")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
