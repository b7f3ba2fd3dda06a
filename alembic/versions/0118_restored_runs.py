"""Runs that wait until their task is resumed, after `punctual restore --hold`.

Revision ID: 0118
"""

from alembic import op

revision = '0118'
down_revision = '0117'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute('ALTER TABLE runs DROP CONSTRAINT ck_runs_waits_for')
    op.execute("""
        ALTER TABLE runs ADD CONSTRAINT ck_runs_waits_for CHECK (waits_for IN ('run', 'limit', 'resume')) NOT VALID
    """)
    with op.get_context().autocommit_block():
        op.execute('ALTER TABLE runs VALIDATE CONSTRAINT ck_runs_waits_for')  # blocks neither reads nor writes


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
