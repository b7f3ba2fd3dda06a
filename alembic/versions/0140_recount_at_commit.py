"""Recount a table when a transaction has made it four times as large, which also drops all its cached plans.

Revision ID: 0140
"""

from alembic import op

revision = "0140"
down_revision = "0139"
branch_labels = None
depends_on = None

TABLES = (
    "attempts",
    "audit",
    "due_followers",
    "durations",
    "followed_tasks",
    "incidents",
    "obstacles",
    "outgoing_outcomes",
    "output",
    "runs",
    "saved_responses",
    "source_entries",
    "task_terms",
    "task_versions",
    "tasks",
    "unchecked_tasks",
)
"""The tables that can get a row for each task or run."""

SMALL = 200
"""Rows up to which every plan is fast."""

# The number of pages would not do, because a burst may fill those that a vacuum has left.
ROWS = """(
    pg_stat_get_live_tuples({table}) + pg_stat_get_xact_tuples_inserted({table})
    - pg_stat_get_xact_tuples_deleted({table})
)"""

OUTGROWN_TABLES = f"""
CREATE OR REPLACE FUNCTION outgrown_tables() RETURNS SETOF oid
    LANGUAGE sql STABLE
    AS $$
        SELECT tgrelid FROM pg_trigger
        WHERE tgname = 'recount' AND {ROWS.format(table="tgrelid")} >= {SMALL}
            AND {ROWS.format(table="tgrelid")} > (
                SELECT 4 * reltuples FROM pg_class WHERE oid = tgrelid AND relkind = 'r'
            )
    $$
"""  # noqa: S608 - constants

# A small sample of one column is quick, and autovacuum still analyzes the whole table later.
RECOUNT_TABLE = """
CREATE OR REPLACE FUNCTION recount_table(outgrown regclass) RETURNS void
    LANGUAGE plpgsql
    SET default_statistics_target TO '10'
    AS $$
    BEGIN
        EXECUTE 'ANALYZE (SKIP_LOCKED) ' || outgrown || ' (' || (
            SELECT quote_ident(attname) FROM pg_attribute
            WHERE attrelid = outgrown AND attnum > 0 AND NOT attisdropped ORDER BY attnum LIMIT 1
        ) || ')';
        PERFORM pg_stat_clear_snapshot();
    END
    $$
"""

RECOUNT_OWN_TABLE = """
CREATE OR REPLACE FUNCTION recount_own_table() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
    BEGIN
        PERFORM recount_table(outgrown) FROM outgrown_tables() AS outgrown WHERE outgrown = TG_RELID;
        RETURN NULL;
    END
    $$
"""

# The trigger races with autovacuum, which may hold the table's lock and miss the uncommitted rows. Beats repair that.
RECOUNT_TABLES = """
CREATE OR REPLACE FUNCTION recount_tables() RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
    BEGIN
        RETURN (SELECT count(recount_table(outgrown)) FROM outgrown_tables() AS outgrown);
    END
    $$
"""

# It is deferred, because a rollback would keep the new count, but drop no plan of another connection. Only one row in
# a hundred checks the table, so that a single run pays almost nothing.
TRIGGER = f"""
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON {{table}} DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
    WHEN (random() < 0.01 AND {ROWS.format(table="NEW.tableoid")} >= {SMALL})
    EXECUTE FUNCTION recount_own_table()
"""

# Writers queue up behind a trigger's lock. Behind a pooler, autocommit mode lacks the connection's own timeout.
LIMIT_WAIT = "SET LOCAL lock_timeout = '200ms';"

HAS_TRIGGER = "SELECT true FROM pg_trigger WHERE tgrelid = '{table}'::regclass AND tgname = 'recount'"


def upgrade() -> None:
    # every step can be repeated, because each table is locked in a separate transaction
    for function in (OUTGROWN_TABLES, RECOUNT_TABLE, RECOUNT_OWN_TABLE, RECOUNT_TABLES):
        op.execute(function)
    op.execute("REVOKE ALL ON FUNCTION recount_own_table() FROM PUBLIC")
    with op.get_context().autocommit_block():
        for table in TABLES:
            if not op.get_bind().exec_driver_sql(HAS_TRIGGER.format(table=table)).scalar():
                op.execute(LIMIT_WAIT + TRIGGER.format(table=table))


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
