"""The obstacles of tasks, the offers of workers, and the tasks that have changed since their last check.

Revision ID: 0131
"""

from alembic import op

revision = "0131"
down_revision = "0130"
branch_labels = None
depends_on = None

TABLES = {
    "offers": """
        digest text CONSTRAINT pk_offers PRIMARY KEY,
        content jsonb NOT NULL,
        app_queues jsonb NOT NULL,
        seen_at timestamptz NOT NULL
    """,
    "obstacles": """
        task_id uuid NOT NULL,
        kind text NOT NULL,
        message text NOT NULL,
        remedy text NOT NULL,
        since timestamptz NOT NULL,
        predecessor_queue text,
        predecessor_labels jsonb,
        CONSTRAINT pk_obstacles PRIMARY KEY (task_id, kind)
    """,
    "unchecked_tasks": """
        task_id uuid NOT NULL,
        change uuid NOT NULL,
        CONSTRAINT pk_unchecked_tasks PRIMARY KEY (task_id, change)
    """,
    "survey": """
        id smallint CONSTRAINT pk_survey PRIMARY KEY CONSTRAINT ck_survey_one_row CHECK (id = 1),
        offers jsonb NOT NULL,
        stale_queues jsonb NOT NULL,
        checked_name text NOT NULL,
        failing_digest text,
        notified jsonb NOT NULL
    """,
}

# It has the owner's rights, so that processes of the previous release need no new permissions.
NOTE = """
CREATE FUNCTION note_unchecked_tasks() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
    BEGIN
        IF TG_LEVEL = 'ROW' THEN
            INSERT INTO unchecked_tasks VALUES (NEW.id, gen_random_uuid());
        ELSE
            INSERT INTO unchecked_tasks SELECT id, gen_random_uuid() FROM changed WHERE state IN ('active', 'paused');
        END IF;
        RETURN NULL;
    END
    $$
"""

# Each edit, pause, resumption and deletion sets `version`. Firing sets none of these columns.
TRIGGERS = {
    "insert_unchecked": "INSERT ON tasks REFERENCING NEW TABLE AS changed",
    "update_unchecked": "UPDATE OF version, updated_at, target, args, kwargs, queue ON tasks FOR EACH ROW",
}


def upgrade() -> None:
    for name, columns in TABLES.items():
        op.execute(f"CREATE TABLE {name} ({columns})")
    op.execute("CREATE INDEX ix_obstacles_followers ON obstacles (task_id) WHERE predecessor_queue IS NOT NULL")
    op.execute(NOTE)
    op.execute("REVOKE ALL ON FUNCTION note_unchecked_tasks() FROM PUBLIC")
    for name, event in TRIGGERS.items():
        op.execute(f"CREATE TRIGGER {name} AFTER {event} EXECUTE FUNCTION note_unchecked_tasks()")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
