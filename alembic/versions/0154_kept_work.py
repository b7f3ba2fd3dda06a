"""Undone retries, pauses that join a maintenance, and downstream tasks that process every result.

Revision ID: 0154
"""

from alembic import op

revision = "0154"
down_revision = "0153"
branch_labels = None
depends_on = None

# A statement that clears `before_retry` restores an earlier outcome, which was passed on when it was new.
NOTE_DUE = """
CREATE OR REPLACE FUNCTION note_due_followers()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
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
            AND (run.before_retry IS NOT NULL OR run.id NOT IN (SELECT id FROM old_runs WHERE before_retry IS NOT NULL))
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
            AND (run.before_retry IS NOT NULL OR run.id NOT IN (SELECT id FROM old_runs WHERE before_retry IS NOT NULL))
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN NULL;
END
$function$
"""

NOTE_OUTGOING = """
CREATE OR REPLACE FUNCTION note_outgoing_outcomes()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
BEGIN
    IF OLD.before_retry IS NOT NULL AND NEW.before_retry IS NULL THEN
        RETURN NULL;
    END IF;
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
$function$
"""

# Each batch commits. The lock checks the condition again, because a running process may have changed the row.
KEEP_RESULTS = """
    WITH batch AS (
        SELECT id FROM tasks WHERE schedule ->> 'type' = 'after' AND overlap = 'skip' AND catchup_policy = 'latest'
        ORDER BY id LIMIT 500 FOR UPDATE
    )
    UPDATE tasks SET catchup_policy = 'all' FROM batch WHERE tasks.id = batch.id
"""

# The upgrade itself may happen in a maintenance.
MARK_PAUSES = """
    WITH newest AS (
        SELECT note, updated_at FROM tasks WHERE state = 'paused' AND maintenance IS NOT NULL AND note IS NOT NULL
        ORDER BY updated_at DESC LIMIT 1
    ), batch AS (
        SELECT id FROM tasks
        WHERE state = 'paused' AND resumes_at IS NOT NULL AND maintenance IS NULL AND next_maintenance IS NULL
            AND updated_at < (SELECT updated_at FROM newest)
        ORDER BY id LIMIT 500 FOR UPDATE
    )
    UPDATE tasks SET next_maintenance = newest.note FROM batch, newest WHERE tasks.id = batch.id
"""


def upgrade() -> None:
    op.execute("ALTER TABLE tasks ADD COLUMN IF NOT EXISTS next_maintenance text")
    with op.get_context().autocommit_block():
        for statement in (KEEP_RESULTS, MARK_PAUSES):
            while op.get_bind().exec_driver_sql(statement).rowcount:
                pass
    op.execute("ALTER TABLE runs ADD COLUMN IF NOT EXISTS before_retry jsonb")
    op.get_bind().exec_driver_sql(NOTE_DUE)
    op.get_bind().exec_driver_sql(NOTE_OUTGOING)


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
