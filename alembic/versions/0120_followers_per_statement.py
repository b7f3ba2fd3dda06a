"""Look up followers once per statement, and drop an index that every HTTP call would now enter.

Revision ID: 0120
"""

from alembic import op

revision = '0120'
down_revision = '0119'
branch_labels = None
depends_on = None

# It has the owner's rights, so that workers need no permission for the table. OFFSET makes it look up each task.
NOTE_DUE = """
CREATE OR REPLACE FUNCTION note_due_followers() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
    BEGIN
        -- most statements end no run with a follower, and a lookup costs less than an INSERT without rows
        IF EXISTS (
            SELECT FROM new_runs AS run, LATERAL (
                SELECT FROM tasks WHERE predecessor_id = run.task_id AND state IN ('active', 'paused') OFFSET 0
            ) AS follower
            WHERE run.state IN ('succeeded', 'failed')
        ) THEN
            INSERT INTO due_followers (task_id, slot, run_id, run_name, run_state, run_trigger, result, error, due_at)
            SELECT follower.id, run.scheduled_for, run.id, run.task_name, run.state, run.trigger, run.result,
                run.error - 'traceback', coalesce(run.finished_at, statement_timestamp())
            FROM new_runs AS run, LATERAL (
                SELECT id FROM tasks
                WHERE predecessor_id = run.task_id AND state IN ('active', 'paused')
                    AND schedule ->> 'on' IN (run.state, 'ended')
                OFFSET 0
            ) AS follower
            WHERE run.state IN ('succeeded', 'failed') AND (run.id, run.state) NOT IN (SELECT id, state FROM old_runs)
            ON CONFLICT DO NOTHING;
        END IF;
        RETURN NULL;
    END
    $$
"""


def upgrade() -> None:
    op.execute('DROP TRIGGER note_followers ON runs')
    op.get_bind().exec_driver_sql(NOTE_DUE)
    op.execute("""
        CREATE TRIGGER note_followers AFTER UPDATE ON runs REFERENCING OLD TABLE AS old_runs NEW TABLE AS new_runs
        FOR EACH STATEMENT EXECUTE FUNCTION note_due_followers()
    """)
    op.execute('DROP INDEX ix_runs_overflow')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
