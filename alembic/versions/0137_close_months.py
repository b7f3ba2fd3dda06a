"""A function with which beats let autovacuum clean the partitions of past months.

Revision ID: 0137
"""

from alembic import op

revision = "0137"
down_revision = "0136"
branch_labels = None
depends_on = None

# Autovacuum waits until a fifth of a table is dead, and leaves the indexes alone if few pages have dead rows. A month
# that has ended never gets there, so each search for open runs would read the dead entries of its last days forever.
CLOSE_MONTHS = r"""
CREATE FUNCTION close_months() RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET lock_timeout TO '100ms'
    AS $$
    DECLARE
        month regclass;
        number integer := 0;
    BEGIN
        FOR month IN
            SELECT oid FROM pg_class JOIN pg_inherits ON inhrelid = oid
            WHERE inhparent = 'runs'::regclass AND relname ~ '^runs_\d{4}_\d{2}$'
                AND relname < to_char(now() AT TIME ZONE 'UTC' - interval '1 day', '"runs_"YYYY_MM')
                AND NOT EXISTS (
                    SELECT FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_vacuum_scale_factor'
                )
        LOOP
            BEGIN
                EXECUTE 'ALTER TABLE ' || month || ' SET (autovacuum_vacuum_scale_factor = 0,'
                    ' autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on)';
                number := number + 1;
            EXCEPTION WHEN lock_not_available THEN
                NULL; -- it is being vacuumed or indexed, so a later call changes it
            END;
        END LOOP;
        RETURN number;
    END
    $$
"""


def upgrade() -> None:
    op.get_bind().exec_driver_sql(CLOSE_MONTHS)
    op.execute("REVOKE ALL ON FUNCTION close_months() FROM PUBLIC")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
