"""The place of a database among the shards, and outcomes for followers in other shards. One database uses none of it.

Revision ID: 0117
"""

from alembic import op

revision = '0117'
down_revision = '0116'
branch_labels = None
depends_on = None

# Only shards get a trigger for it. It has the owner's rights, so that workers need no permission for the tables.
NOTE_OUTGOING = """
CREATE FUNCTION note_outgoing_outcomes() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
    BEGIN
        IF EXISTS (SELECT FROM followed_tasks WHERE task_id = NEW.task_id) THEN
            INSERT INTO outgoing_outcomes (
                shard, run_id, run_state, task_id, slot, run_name, run_trigger, result, error, due_at
            )
            SELECT shard, NEW.id, NEW.state, NEW.task_id, NEW.scheduled_for, NEW.task_name, NEW.trigger, NEW.result,
                NEW.error - 'traceback', coalesce(NEW.finished_at, statement_timestamp())
            FROM followed_tasks WHERE task_id = NEW.task_id
            ON CONFLICT DO NOTHING;
        END IF;
        RETURN NULL;
    END
    $$
"""


def upgrade() -> None:
    op.execute("""
        CREATE TABLE shard_membership (
            id smallint NOT NULL,
            installation uuid NOT NULL,
            number smallint NOT NULL,
            shards smallint NOT NULL,
            buckets smallint NOT NULL,
            state text NOT NULL,
            copied_from text,
            CONSTRAINT pk_shard_membership PRIMARY KEY (id),
            CONSTRAINT ck_shard_membership_one_row CHECK (id = 1)
        )
    """)
    op.execute("""
        CREATE TABLE followed_tasks (
            task_id uuid NOT NULL,
            shard smallint NOT NULL,
            CONSTRAINT pk_followed_tasks PRIMARY KEY (task_id, shard)
        )
    """)
    op.execute("""
        CREATE TABLE outgoing_outcomes (
            shard smallint NOT NULL,
            run_id uuid NOT NULL,
            run_state text NOT NULL,
            task_id uuid NOT NULL,
            slot timestamptz NOT NULL,
            run_name text NOT NULL,
            run_trigger text NOT NULL,
            result jsonb,
            error jsonb,
            due_at timestamptz NOT NULL,
            CONSTRAINT pk_outgoing_outcomes PRIMARY KEY (shard, run_id, run_state)
        )
    """)
    op.execute('CREATE INDEX ix_outgoing_outcomes_shard_due_at ON outgoing_outcomes (shard, due_at)')
    op.get_bind().exec_driver_sql(NOTE_OUTGOING)
    op.execute('REVOKE ALL ON FUNCTION note_outgoing_outcomes() FROM PUBLIC')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
