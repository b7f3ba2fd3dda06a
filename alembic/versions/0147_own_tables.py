"""Keep the recount and the retention job away from the tables of other apps.

Revision ID: 0147
"""

from alembic import op

revision = "0147"
down_revision = "0146"
branch_labels = None
depends_on = None

ROWS = """(
    pg_stat_get_live_tuples(tgrelid) + pg_stat_get_xact_tuples_inserted(tgrelid)
    - pg_stat_get_xact_tuples_deleted(tgrelid)
)"""

# The function of revision 0140, but another app's trigger may also be named `recount`.
OUTGROWN_TABLES = f"""
CREATE OR REPLACE FUNCTION outgrown_tables() RETURNS SETOF oid
    LANGUAGE sql STABLE
    AS $$
        SELECT tgrelid FROM pg_trigger
        WHERE tgname = 'recount' AND tgfoid = (SELECT to_regprocedure('public.recount_own_table()')::oid)
            AND {ROWS} >= 200
            AND {ROWS} > (SELECT 4 * reltuples FROM pg_class WHERE oid = tgrelid AND relkind = 'r')
    $$
"""  # noqa: S608 - constants

# `app.db.ownership.LIST_MONTHS` makes the same decision. A detached month has the key and the columns of its parent.
# If it was detached at revision 0014, it also has two former columns.
IS_MONTH_PARTITION = """
CREATE FUNCTION is_month_partition(table_name text) RETURNS boolean
    LANGUAGE sql STABLE
    SET search_path TO 'public', 'pg_temp'
    AS $$
        SELECT EXISTS (
            SELECT FROM pg_class AS month, to_regclass(left(table_name, -8)) AS parent
            WHERE month.oid = to_regclass(table_name) AND month.relkind = 'r' AND CASE
                WHEN month.relispartition THEN pg_partition_root(month.oid) = parent
                ELSE (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = month.oid AND contype = 'p')
                    = (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = parent AND contype = 'p')
                    AND NOT EXISTS (
                        SELECT attname, atttypid FROM pg_attribute
                        WHERE attrelid = month.oid AND NOT attisdropped AND attname NOT IN ('held', 'pack_id')
                        EXCEPT SELECT attname, atttypid FROM pg_attribute WHERE attrelid = parent
                    )
            END
        )
    $$
"""

# The functions of revision 0100, but they skip a table that only has the name of a month.
DETACH_MONTH = """
CREATE OR REPLACE FUNCTION detach_month(month date) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET lock_timeout TO '100ms'
    AS $$
    DECLARE
        parents CONSTANT text[] := ARRAY['runs', 'attempts', 'output'];
        -- while a password is replaced, a second user acts as this role
        caller CONSTANT text := nullif(current_setting('role'), 'none');
        names text[] := ARRAY(SELECT parent || to_char(month, '_YYYY_MM') FROM unnest(parents) AS parent);
        found record;
        is_open boolean := false;
        has_open_runs CONSTANT text := 'SELECT EXISTS (SELECT FROM %I'
            ' WHERE state IN (''pending'', ''queued'', ''retrying'', ''running''))';
    BEGIN
        PERFORM check_old_month(month);
        names := ARRAY(SELECT CASE WHEN is_month_partition(name) THEN name END FROM unnest(names) AS name);
        IF EXISTS (SELECT FROM pg_inherits JOIN unnest(names) AS name ON inhrelid = to_regclass(name)) THEN
            IF to_regclass(names[1]) IS NOT NULL THEN
                -- check before locking, so that a month with open runs does not block other transactions
                EXECUTE format(has_open_runs, names[1]) INTO is_open;
                IF NOT is_open THEN
                    LOCK TABLE ONLY runs, ONLY attempts, ONLY output IN ACCESS EXCLUSIVE MODE;
                    EXECUTE format(has_open_runs, names[1]) INTO is_open;
                END IF;
            END IF;
            IF is_open THEN
                RETURN false;
            END IF;
            FOR found IN
                SELECT inhparent::regclass AS parent, inhrelid::regclass AS name FROM pg_inherits
                JOIN unnest(names) AS expired ON inhrelid = to_regclass(expired)
                WHERE inhparent = ANY (parents::regclass[])
            LOOP
                EXECUTE format('ALTER TABLE %s DETACH PARTITION %s', found.parent, found.name);
            END LOOP;
        END IF;
        -- the archive must read the detached table, to which the permissions of its parent no longer apply
        FOR found IN SELECT name FROM unnest(names) AS name WHERE to_regclass(name) IS NOT NULL LOOP
            EXECUTE format('GRANT SELECT ON %I TO %I', found.name, coalesce(caller, session_user));
        END LOOP;
        RETURN true;
    END
    $$
"""

DROP_MONTH = """
CREATE OR REPLACE FUNCTION drop_month(month date) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $$
    DECLARE
        name text;
    BEGIN
        PERFORM check_old_month(month);
        FOREACH name IN ARRAY ARRAY['runs', 'attempts', 'output'] LOOP
            name := name || to_char(month, '_YYYY_MM');
            CONTINUE WHEN NOT is_month_partition(name);
            IF EXISTS (SELECT FROM pg_inherits WHERE inhrelid = to_regclass(name)) THEN
                RAISE '% is in use', name USING ERRCODE = 'invalid_parameter_value';
            END IF;
            EXECUTE format('DROP TABLE IF EXISTS %I', name);
        END LOOP;
    END
    $$
"""


def upgrade() -> None:
    for function in (OUTGROWN_TABLES, IS_MONTH_PARTITION, DETACH_MONTH, DROP_MONTH):
        op.get_bind().exec_driver_sql(function.replace("%", "%%"))


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
