"""Notifications about runs that have ended, and incidents about slow runs.

Revision ID: 0148
"""

from alembic import op

revision = "0148"
down_revision = "0147"
branch_labels = None
depends_on = None

# The function of revision 0122. It now also writes `due_reports`, and one statement checks for both tables.
NOTE_DUE = """
CREATE OR REPLACE FUNCTION note_due_followers() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
    DECLARE
        has_follower boolean;
        has_report boolean;
    BEGIN
        -- most statements end no run with a follower or a report, and a lookup costs less than an INSERT without rows
        SELECT EXISTS (
            SELECT FROM new_runs AS run, LATERAL (
                SELECT FROM tasks WHERE predecessor_id = run.task_id AND state IN ('active', 'paused') OFFSET 0
            ) AS follower
            WHERE run.state IN ('succeeded', 'failed')
        ), EXISTS (SELECT FROM new_runs WHERE state IN ('succeeded', 'failed'))
        -- if no task has `notify.runs`, one lookup replaces that for each run
        AND (SELECT id FROM tasks WHERE notify ? 'runs' ORDER BY id LIMIT 1) IS NOT NULL
        AND EXISTS (
            SELECT FROM new_runs AS run, LATERAL (
                SELECT FROM tasks WHERE id = run.task_id AND notify ? 'runs' OFFSET 0
            ) AS task
            WHERE run.state IN ('succeeded', 'failed')
        ) INTO has_follower, has_report;
        IF has_follower THEN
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
        IF has_report THEN
            INSERT INTO due_reports (task_id, slot, attempt, state, run_id, run_name, error, finished_at, due_at)
            SELECT run.task_id, run.scheduled_for, run.attempt, run.state, run.id, run.task_name,
                run.error - 'traceback', ended_at, ended_at
            FROM new_runs AS run, coalesce(run.finished_at, statement_timestamp()) AS ended_at, LATERAL (
                SELECT FROM tasks WHERE id = run.task_id AND notify ? 'runs' OFFSET 0
            ) AS task
            WHERE run.state IN ('succeeded', 'failed') AND run.trigger <> 'backfill'
                AND (run.id, run.state) NOT IN (SELECT id, state FROM old_runs)
            ON CONFLICT DO NOTHING;
        END IF;
        RETURN NULL;
    END
    $$
"""

DUE_REPORTS = """
    CREATE TABLE due_reports (
        task_id uuid NOT NULL,
        slot timestamptz NOT NULL,
        attempt smallint NOT NULL,
        state text NOT NULL,
        run_id uuid NOT NULL,
        run_name text NOT NULL,
        error jsonb,
        finished_at timestamptz NOT NULL,
        due_at timestamptz NOT NULL,
        is_sent boolean NOT NULL DEFAULT false,
        CONSTRAINT pk_due_reports PRIMARY KEY (task_id, slot, attempt, state)
    )
"""

# as in revision 0140
RECOUNT = """
    CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON due_reports DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
    WHEN (random() < 0.01 AND (
        pg_stat_get_live_tuples(NEW.tableoid) + pg_stat_get_xact_tuples_inserted(NEW.tableoid)
        - pg_stat_get_xact_tuples_deleted(NEW.tableoid)
    ) >= 200)
    EXECUTE FUNCTION recount_own_table()
"""

INDEXES = {"ix_tasks_reported": "runs", "ix_tasks_slow_after": "slow_after"}
"""The indexes of the tasks that have a part of `notify`."""


def upgrade() -> None:
    # The indexes come first, because the trigger needs one of them, and because only these steps can be repeated.
    with op.get_context().autocommit_block():
        lock_timeout = op.get_bind().exec_driver_sql("SHOW lock_timeout").scalar()
        op.execute("SET lock_timeout = 0")  # these statements wait for open transactions, but block none
        for name, part in INDEXES.items():
            op.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # an interrupted build leaves it invalid
            op.execute(f"CREATE INDEX CONCURRENTLY {name} ON tasks (id) WHERE notify ? '{part}'")
        op.execute(f"SET lock_timeout = '{lock_timeout}'")
    op.execute(DUE_REPORTS)
    op.execute("CREATE INDEX ix_due_reports_due_at ON due_reports (due_at)")
    op.execute(RECOUNT)
    op.get_bind().exec_driver_sql(NOTE_DUE)
    op.execute("ALTER TABLE incidents ADD COLUMN slow_at timestamptz")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
