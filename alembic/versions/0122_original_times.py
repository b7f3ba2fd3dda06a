"""The original times of moved runs, those that tasks remember, and categories of holidays.

Revision ID: 0122
"""

from alembic import op

revision = '0122'
down_revision = '0121'
branch_labels = None
depends_on = None

# Both functions now also copy `planned_for`.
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
            INSERT INTO due_followers (
                task_id, slot, run_id, run_name, run_state, run_trigger, result, error, due_at, planned_for
            )
            SELECT follower.id, run.scheduled_for, run.id, run.task_name, run.state, run.trigger, run.result,
                run.error - 'traceback', coalesce(run.finished_at, statement_timestamp()), run.planned_for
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

NOTE_OUTGOING = """
CREATE OR REPLACE FUNCTION note_outgoing_outcomes() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
    BEGIN
        IF EXISTS (SELECT FROM followed_tasks WHERE task_id = NEW.task_id) THEN
            INSERT INTO outgoing_outcomes (
                shard, run_id, run_state, task_id, slot, run_name, run_trigger, result, error, due_at, planned_for
            )
            SELECT shard, NEW.id, NEW.state, NEW.task_id, NEW.scheduled_for, NEW.task_name, NEW.trigger, NEW.result,
                NEW.error - 'traceback', coalesce(NEW.finished_at, statement_timestamp()), NEW.planned_for
            FROM followed_tasks WHERE task_id = NEW.task_id
            ON CONFLICT DO NOTHING;
        END IF;
        RETURN NULL;
    END
    $$
"""


def upgrade() -> None:
    # every step can be repeated, because the index is built outside of the transaction
    op.execute("ALTER TABLE calendars ADD COLUMN IF NOT EXISTS categories jsonb")
    op.execute("ALTER TABLE tasks ADD COLUMN IF NOT EXISTS slot_history text")
    for table in ("runs", "due_followers", "outgoing_outcomes"):
        op.execute(f"ALTER TABLE {table} ADD COLUMN IF NOT EXISTS planned_for timestamptz")
    op.get_bind().exec_driver_sql(NOTE_DUE)
    op.get_bind().exec_driver_sql(NOTE_OUTGOING)
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        op.execute("DROP INDEX CONCURRENTLY IF EXISTS ix_tasks_idle")  # an interrupted build leaves it invalid
        op.execute("""
            CREATE INDEX CONCURRENTLY ix_tasks_idle ON tasks (id)
            WHERE state = 'active' AND calendar_name IS NOT NULL AND next_run_at IS NULL
        """)
        op.execute(f"SET lock_timeout = '{lock_timeout}'")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
