"""Incidents store their remedy and the code of their cause, and those without a task how they have ended.

The sentences here are copies of those in the stored rows. The tasks that 0.9.0 pauses for its problems must stay while
its beats run, so a chore deletes them.

Revision ID: 0155
"""

from alembic import op

revision = "0155"
down_revision = "0154"
branch_labels = None
depends_on = None

CODE = """CASE
    WHEN kind = 'failed' THEN 'host'
    WHEN cause = 'No beat was running' THEN 'no_beat'
    WHEN cause = 'Beats were late' THEN 'late_beats'
    WHEN cause = 'The broker did not accept messages in time' THEN 'late_broker'
    WHEN cause = 'PostgreSQL had no free connections' THEN 'no_connections'
    WHEN starts_with(cause, 'PostgreSQL accepted no writes') THEN 'no_writes'
    WHEN cause ~ '^Queue .+ has no worker$' THEN 'no_worker:' || substring(cause FROM '^Queue (.+) has no worker$')
    WHEN cause ~ '^Queue .+ is behind$' THEN 'queue_behind'
    WHEN starts_with(cause, 'No worker') THEN 'unknown_target'
    WHEN starts_with(cause, 'Machine') THEN 'machine_absent'
END"""

# Only open incidents need their code. Each batch commits.
ADD_CODES = f"""
    WITH batch AS (
        SELECT id FROM incidents
        WHERE closed_at IS NULL AND cause IS NOT NULL AND cause_code IS NULL AND {CODE} IS NOT NULL
        ORDER BY task_id LIMIT 500 FOR UPDATE
    )
    UPDATE incidents SET cause_code = {CODE} FROM batch WHERE incidents.id = batch.id
"""  # noqa: S608 - a constant

IS_OPEN_PAUSE = "closed_at IS NULL AND kind = 'paused'"


def upgrade() -> None:
    op.execute("""
        ALTER TABLE incidents ADD COLUMN IF NOT EXISTS remedy text, ADD COLUMN IF NOT EXISTS cause_code text,
            ADD COLUMN IF NOT EXISTS due_resolution text
    """)
    with op.get_context().autocommit_block():
        while op.get_bind().exec_driver_sql(ADD_CODES).rowcount:
            pass
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        op.execute(
            "DROP INDEX CONCURRENTLY IF EXISTS ix_incidents_paused"
        )  # an interrupted build leaves an invalid one
        op.execute(f"CREATE INDEX CONCURRENTLY ix_incidents_paused ON incidents (subject) WHERE {IS_OPEN_PAUSE}")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
