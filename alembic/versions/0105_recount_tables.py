"""A function with which beats correct the row counts of tables that have suddenly grown.

Revision ID: 0105
"""

from alembic import op

revision = '0105'
down_revision = '0104'
branch_labels = None
depends_on = None

# Autovacuum races with large transactions: it counts their pages, but not their uncommitted rows. PostgreSQL then takes
# the table for empty at any size, and compares each key of a batch with all rows until the next ANALYZE.
# A small sample of one column is quick, and autovacuum still analyzes the whole table later.
RECOUNT = """
CREATE FUNCTION recount_tables() RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET default_statistics_target TO '10'
    AS $$
    DECLARE
        miscounted regclass;
        number integer := 0;
    BEGIN
        FOR miscounted IN
            SELECT oid FROM pg_class
            WHERE oid = ANY (ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = 'runs'::regclass)
                    || 'tasks'::regclass::oid)
                AND reltuples >= 0 AND reltuples < least(relpages, 1000)
                AND pg_stat_get_live_tuples(oid) >= reltuples + 500
        LOOP
            EXECUTE format('ANALYZE (SKIP_LOCKED) %s (id)', miscounted);
            number := number + 1;
        END LOOP;
        RETURN number;
    END
    $$
"""


def upgrade() -> None:
    op.execute(RECOUNT)
    op.execute('REVOKE ALL ON FUNCTION recount_tables() FROM PUBLIC')


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
