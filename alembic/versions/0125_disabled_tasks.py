"""Whether a task is disabled, apart from its pause. 0.5.0 stored both as a pause, and distinguished them by the note.

The triggers only translate the writes of 0.5.0. A release that no longer runs beside it can drop them.

Revision ID: 0125
"""

from alembic import op

revision = '0125'
down_revision = '0124'
branch_labels = None
depends_on = None

NOTES = """(VALUES
    ('app', 'Disabled in the app.'),
    ('rejected', 'Its entry in the app cannot be followed.'),
    ('released', 'The app''s own scheduler has taken over again.'),
    ('import', 'disabled in the imported schedule')
) AS notes (reason, note)"""

# 0.5.0 has paused a task, with one of these notes or over one.
READ_NOTE = f"""
DECLARE
    noted text := (
        SELECT reason FROM {NOTES} WHERE note = NEW.note AND NEW.resumes_at IS NULL AND NEW.maintenance IS NULL
    );
BEGIN
    NEW.disabled_reason := coalesce(noted, NEW.disabled_reason);
    NEW.is_also_paused := noted IS NULL AND NEW.disabled_reason IS NOT NULL;
    RETURN NEW;
END
"""

# 0.5.0 does not write to a task that a person has paused when its entry is disabled.
DISABLE_PAUSED = """
BEGIN
    UPDATE tasks SET disabled_reason = 'app', is_also_paused = true
    WHERE id = NEW.task_id AND state = 'paused' AND disabled_reason IS NULL;
    RETURN NULL;
END
"""

# 0.5.0 has resumed a disabled task. Only at the commit does the entry show whether the app has asked for that. If it
# has not, only the pause ends. The resume may have recorded the run of a one-time task, which nobody has seen yet.
KEEP_DISABLED = f"""
DECLARE
    task tasks;
    is_enabled boolean;
BEGIN
    SELECT * INTO task FROM tasks WHERE id = NEW.id;
    IF task.disabled_reason IS NULL OR task.state NOT IN ('active', 'completed') THEN
        RETURN NULL;
    END IF;
    SELECT task_version = task.version INTO is_enabled FROM source_entries WHERE task_id = task.id;
    IF OLD.state <> 'paused' OR coalesce(is_enabled, NOT OLD.is_also_paused) THEN
        UPDATE tasks SET disabled_reason = NULL, is_also_paused = false WHERE id = task.id;
        RETURN NULL;
    END IF;
    IF task.run_count > OLD.run_count THEN
        DELETE FROM runs
        WHERE task_id = task.id AND scheduled_for = OLD.next_run_at AND state = 'pending' AND started_at IS NULL;
        UPDATE tasks SET next_run_at = OLD.next_run_at, last_run_at = OLD.last_run_at, run_count = OLD.run_count
        WHERE id = task.id;
    END IF;
    UPDATE tasks SET state = 'paused', is_also_paused = false, note = notes.note
    FROM {NOTES} WHERE id = task.id AND reason = task.disabled_reason;
    RETURN NULL;
END
"""

BY_NOTE = f"""
    SELECT id, reason, false AS has_pause FROM tasks JOIN {NOTES} USING (note)
    WHERE note IS NOT NULL AND state IN ('paused', 'deleted') AND resumes_at IS NULL AND maintenance IS NULL
"""

BY_ENTRY = """
    SELECT id, CASE WHEN is_enabled THEN 'rejected' ELSE 'app' END AS reason, true AS has_pause
    FROM tasks JOIN source_entries ON task_id = id
    WHERE state = 'paused' AND (NOT is_enabled OR digest = '')
"""

# Each batch commits. It locks only tasks that no beat fires, in the same order as other changes of many tasks.
CONVERT_SOME = """
    WITH batch AS ({disabled} AND disabled_reason IS NULL ORDER BY id LIMIT 1000 FOR UPDATE OF tasks)
    UPDATE tasks SET disabled_reason = reason, is_also_paused = has_pause FROM batch WHERE tasks.id = batch.id
"""

FUNCTIONS = {
    'read_disabling_note': ('INVOKER', READ_NOTE),
    'disable_paused_task': ('INVOKER', DISABLE_PAUSED),
    'keep_task_disabled': ('DEFINER', KEEP_DISABLED),
}


def upgrade() -> None:
    op.execute("""
        ALTER TABLE tasks ADD COLUMN IF NOT EXISTS disabled_reason text,
            ADD COLUMN IF NOT EXISTS is_also_paused boolean NOT NULL DEFAULT false
    """)
    for name, (rights, body) in FUNCTIONS.items():
        op.execute(f"""
            CREATE OR REPLACE FUNCTION {name}() RETURNS trigger
            LANGUAGE plpgsql SECURITY {rights} SET search_path TO 'public', 'pg_temp' AS $${body}$$
        """)
        op.execute(f'REVOKE ALL ON FUNCTION {name}() FROM PUBLIC')
    op.execute("""
        CREATE OR REPLACE TRIGGER read_disabling_note BEFORE UPDATE OF note, resumes_at ON tasks FOR EACH ROW
        WHEN (NEW.state = 'paused') EXECUTE FUNCTION read_disabling_note()
    """)
    op.execute('DROP TRIGGER IF EXISTS keep_disabled ON tasks')
    op.execute("""
        CREATE CONSTRAINT TRIGGER keep_disabled AFTER UPDATE OF state, run_count ON tasks INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.disabled_reason IS NOT NULL) EXECUTE FUNCTION keep_task_disabled()
    """)
    # after the commit, so that the table of tasks is not locked meanwhile
    with op.get_context().autocommit_block():
        op.execute("""
            CREATE OR REPLACE TRIGGER disable_paused AFTER UPDATE OF is_enabled ON source_entries FOR EACH ROW
            WHEN (NOT NEW.is_enabled) EXECUTE FUNCTION disable_paused_task()
        """)
        for disabled in (BY_NOTE, BY_ENTRY):
            while op.get_bind().exec_driver_sql(CONVERT_SOME.format(disabled=disabled)).rowcount:
                pass


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
