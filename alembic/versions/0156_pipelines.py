"""The last success of a task, and runs that have nothing to do.

`keep_texts` in env.py escapes the stored texts that look like the new placeholders.

Revision ID: 0156
"""

from alembic import op

revision = "0156"
down_revision = "0155"
branch_labels = None
depends_on = None

REASONS = """
    'error', 'timeout', 'lost', 'rejected', 'busy', 'by_user', 'overlap', 'task_deleted', 'missed', 'paused', 'expired',
    'nothing_to_do'
"""

LAST_SUCCESSES = """
    CREATE TABLE IF NOT EXISTS last_successes (
        task_id uuid NOT NULL,
        run_id uuid,
        planned_for timestamptz,
        started_at timestamptz,
        result jsonb,
        CONSTRAINT pk_last_successes PRIMARY KEY (task_id)
    )
"""

# as in revision 0140
RECOUNT = """
    CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON last_successes DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
    WHEN (random() < 0.01 AND (
        pg_stat_get_live_tuples(NEW.tableoid) + pg_stat_get_xact_tuples_inserted(NEW.tableoid)
        - pg_stat_get_xact_tuples_deleted(NEW.tableoid)
    ) >= 200)
    EXECUTE FUNCTION recount_own_table()
"""

# The message of the skip stays behind, because the readers of a distant wait may not be allowed to read it.
NOTE_SKIP = """
CREATE OR REPLACE FUNCTION note_skip(
    task uuid, its_slot timestamptz, run uuid, its_name text, its_trigger text, ended_at timestamptz,
    planned timestamptz
)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
BEGIN
    -- a skip starts only the waits after its task, and passes the active tasks between them
    WITH RECURSIVE reached (id, is_wait) AS (
        SELECT task, false
        UNION
        SELECT follower.id, follower.is_wait FROM reached, LATERAL (
            SELECT id, target = 'upstream.wait' AND wait_scope IS NOT NULL AS is_wait, state FROM tasks
            WHERE predecessor_id = reached.id AND state IN ('active', 'paused') AND schedule ->> 'on' <> 'failed'
            OFFSET 0
        ) AS follower
        WHERE NOT reached.is_wait AND (follower.is_wait OR follower.state = 'active')
    ), local_waits AS (
        INSERT INTO due_followers (task_id, slot, run_id, run_name, run_state, run_trigger, due_at, planned_for)
        SELECT id, its_slot, run, its_name, 'skipped', its_trigger, ended_at, planned FROM reached WHERE is_wait
        ON CONFLICT DO NOTHING
    )
    -- one skip may leave the shard behind several tasks, which the primary key must tell apart
    INSERT INTO outgoing_outcomes (shard, run_id, run_state, task_id, slot, run_name, run_trigger, due_at, planned_for)
    SELECT shard, run, 'skipped at ' || id, id, its_slot, its_name, its_trigger, ended_at, planned
    FROM reached JOIN followed_tasks ON task_id = id
    WHERE NOT is_wait
    ON CONFLICT DO NOTHING;
END
$function$
"""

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
    has_reader boolean;
    has_skip boolean;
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
    ), (SELECT task_id FROM last_successes ORDER BY task_id LIMIT 1) IS NOT NULL AND EXISTS (
        SELECT FROM new_runs AS run, LATERAL (SELECT FROM last_successes WHERE task_id = run.task_id OFFSET 0) AS kept
        WHERE run.state = 'succeeded'
    ), EXISTS (SELECT FROM new_runs WHERE reason = 'nothing_to_do')
    INTO has_follower, has_report, has_reader, has_skip;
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
    IF has_reader THEN
        -- an UPDATE would lock its rows in any order
        INSERT INTO last_successes AS kept (task_id, run_id, planned_for, started_at, result)
        SELECT DISTINCT ON (run.task_id) run.task_id, run.id, coalesce(run.planned_for, run.scheduled_for),
            coalesce(run.started_at, run.finished_at), run.result
        FROM new_runs AS run, LATERAL (SELECT FROM last_successes WHERE task_id = run.task_id OFFSET 0) AS tracked
        WHERE run.state = 'succeeded'
            AND (run.kwargs IS NULL OR run.planned_for = date_trunc('milliseconds', run.planned_for))
        ORDER BY 1, 3 DESC
        ON CONFLICT (task_id) DO UPDATE
        SET run_id = excluded.run_id, planned_for = excluded.planned_for, started_at = excluded.started_at,
            result = excluded.result
        WHERE coalesce(kept.planned_for < excluded.planned_for, true);
    END IF;
    IF has_skip THEN
        PERFORM note_skip(task_id, scheduled_for, id, task_name, trigger, finished_at, planned_for)
        FROM new_runs
        WHERE state = 'skipped' AND reason = 'nothing_to_do'
            AND id IN (SELECT id FROM old_runs WHERE state = 'running');
    END IF;
    RETURN NULL;
END
$function$
"""

DELETE_TASK_ROWS = """
CREATE OR REPLACE FUNCTION delete_task_rows(ids uuid[])
 RETURNS bigint
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
DECLARE
    forgotten bigint;
BEGIN
    WITH deleted AS (
        DELETE FROM tasks t
        WHERE t.id = ANY (ids) AND t.state = 'deleted' AND t.updated_at < now() - interval '1 day'
            AND NOT EXISTS (SELECT FROM runs r WHERE r.task_id = t.id)
        RETURNING t.id
    ), kept AS (
        DELETE FROM last_successes WHERE task_id = ANY (ARRAY(SELECT id FROM deleted))
    )
    SELECT count(*) FROM deleted INTO forgotten;
    RETURN forgotten;
END
$function$
"""


def upgrade() -> None:
    op.execute("ALTER TABLE runs DROP CONSTRAINT ck_runs_reason")
    op.execute(f"ALTER TABLE runs ADD CONSTRAINT ck_runs_reason CHECK (reason IN ({REASONS})) NOT VALID")
    with op.get_context().autocommit_block():
        op.execute("ALTER TABLE runs VALIDATE CONSTRAINT ck_runs_reason")  # blocks neither reads nor writes
    op.execute(LAST_SUCCESSES)
    op.execute("DROP TRIGGER IF EXISTS recount ON last_successes")
    op.execute(RECOUNT)
    for function in (NOTE_SKIP, NOTE_DUE, DELETE_TASK_ROWS):
        op.get_bind().exec_driver_sql(function)
    op.execute("REVOKE ALL ON FUNCTION note_skip FROM PUBLIC")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
