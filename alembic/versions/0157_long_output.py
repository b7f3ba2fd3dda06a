"""The middle of long outputs.

Revision ID: 0157
"""

from alembic import op

revision = "0157"
down_revision = "0156"
branch_labels = None
depends_on = None

LONG_OUTPUT = """
    CREATE TABLE IF NOT EXISTS long_output (
        run_id uuid NOT NULL,
        attempt smallint NOT NULL,
        start bigint NOT NULL,
        size integer NOT NULL,
        task_id uuid NOT NULL,
        stored_at timestamptz NOT NULL,
        content bytea NOT NULL,
        CONSTRAINT pk_long_output PRIMARY KEY (run_id, attempt, start)
    )
"""

# as in revision 0140
RECOUNT = """
    CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON long_output DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
    WHEN (random() < 0.01 AND (
        pg_stat_get_live_tuples(NEW.tableoid) + pg_stat_get_xact_tuples_inserted(NEW.tableoid)
        - pg_stat_get_xact_tuples_deleted(NEW.tableoid)
    ) >= 200)
    EXECUTE FUNCTION recount_own_table()
"""


def upgrade() -> None:
    op.execute(LONG_OUTPUT)
    op.execute("CREATE INDEX IF NOT EXISTS ix_long_output_stored_at ON long_output (stored_at)")
    op.execute("CREATE INDEX IF NOT EXISTS ix_long_output_task_id_stored_at ON long_output (task_id, stored_at)")
    op.execute("DROP TRIGGER IF EXISTS recount ON long_output")
    op.execute(RECOUNT)


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
