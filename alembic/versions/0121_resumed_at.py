"""When the last pause of a task ended.

Revision ID: 0121
"""

from alembic import op

revision = '0121'
down_revision = '0120'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE tasks ADD COLUMN resumed_at timestamptz')
    # Earlier releases did not store it. No slot of a follower's present pause is older than its last run.
    op.execute("""
        UPDATE tasks SET resumed_at = CASE state WHEN 'paused' THEN last_run_at ELSE now() END
        WHERE predecessor_id IS NOT NULL AND state IN ('active', 'paused')
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
