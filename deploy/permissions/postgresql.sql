-- Sets the rights of each process in PostgreSQL. For psql, in Punctual's own database, as a superuser or as the
-- database's owner with CREATEROLE:
--
--   psql --no-psqlrc --dbname "$ADMIN_URL" --file deploy/permissions/postgresql.sql
--
-- Apply it with ROLES_ONLY=on before a migration, which punctual_owner runs, and without it afterwards. It can be
-- repeated, and revokes rights that it does not list. Passwords come from the environment: OWNER_PASSWORD, WEB_PASSWORD,
-- BEAT_PASSWORD, WORKER_PASSWORD and BACKUP_PASSWORD. A role keeps its password if the variable is not set. While a
-- password is being replaced, set WEB_PASSWORD_SECOND, BEAT_PASSWORD_SECOND or WORKER_PASSWORD_SECOND: a second role
-- with the same rights, such as punctual_web_second, can log in as long as its password is set.
-- With shards, apply it to each of them, and set LINK_PASSWORD for the role punctual_link, with which they read each
-- other. The first time, that needs a superuser, who creates the extension postgres_fdw.
\set ON_ERROR_STOP on
\getenv owner_password OWNER_PASSWORD
\getenv web_password WEB_PASSWORD
\getenv beat_password BEAT_PASSWORD
\getenv worker_password WORKER_PASSWORD
\getenv backup_password BACKUP_PASSWORD
\set link_password ''
\getenv link_password LINK_PASSWORD
\set web_second ''
\set beat_second ''
\set worker_second ''
\getenv web_second WEB_PASSWORD_SECOND
\getenv beat_second BEAT_PASSWORD_SECOND
\getenv worker_second WORKER_PASSWORD_SECOND
SELECT current_database() AS database, current_schema() AS schema, current_setting('is_superuser') AS is_superuser \gset
DO $$
BEGIN
    IF current_schema() IS DISTINCT FROM 'public' THEN
        RAISE 'Punctual supports only the schema public. Set search_path to it.';
    END IF;
END
$$;

BEGIN;
-- passwords must not appear in the server's log; only a superuser can ensure that
\if :is_superuser
SET LOCAL log_statement = 'none';
SET LOCAL log_min_error_statement = 'panic';
\endif
SET LOCAL client_min_messages = 'warning';
SELECT :'web_second' <> '' AS opens_web, :'beat_second' <> '' AS opens_beat, :'worker_second' <> '' AS opens_worker \gset

-- Roles. Punctual's connections set shorter timeouts themselves: these are for other clients that use the same role.
-- Each kind of process has its own connection limit, so that too many workers cannot block web or beat. For more
-- workers raise their limit and the server's max_connections. The limits below apply only when a role is created.
DO $$
DECLARE
    new_role record;
BEGIN
    FOR new_role IN
        SELECT * FROM (VALUES
            ('punctual_owner', 5, '0', NULL),
            ('punctual_web', 60, '10s', NULL),
            ('punctual_beat', 40, '10s', NULL),
            ('punctual_worker', 85, '10s', NULL),
            ('punctual_backup', 3, '0', NULL),
            ('punctual_web_second', 60, '10s', 'punctual_web'),
            ('punctual_beat_second', 40, '10s', 'punctual_beat'),
            ('punctual_worker_second', 85, '10s', 'punctual_worker')
        ) AS roles (name, connections, time_limit, first_name)
    LOOP
        IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = new_role.name) THEN
            EXECUTE format('CREATE ROLE %I', new_role.name);
            EXECUTE format('ALTER ROLE %I CONNECTION LIMIT %s', new_role.name, new_role.connections);
        END IF;
        EXECUTE format('ALTER ROLE %I LOGIN NOCREATEROLE NOINHERIT', new_role.name);
        IF current_setting('is_superuser')::boolean THEN
            EXECUTE format('ALTER ROLE %I NOSUPERUSER NOCREATEDB NOREPLICATION NOBYPASSRLS', new_role.name);
        END IF;
        EXECUTE format('ALTER ROLE %I SET statement_timeout = %L', new_role.name, new_role.time_limit);
        EXECUTE format('ALTER ROLE %I SET idle_in_transaction_session_timeout = %L', new_role.name, '60s');
        IF new_role.first_name IS NOT NULL THEN
            -- INHERIT gives the second role the rights of the first; SET makes the first the owner of new objects
            EXECUTE format('ALTER ROLE %I NOLOGIN INHERIT PASSWORD NULL', new_role.name);
            EXECUTE format('GRANT %I TO %I', new_role.first_name, new_role.name);
            EXECUTE format('ALTER ROLE %I SET role = %L', new_role.name, new_role.first_name);
        END IF;
    END LOOP;
END
$$;
\if :is_superuser
\else
GRANT punctual_owner TO CURRENT_USER;  -- to hand objects to it, and to grant rights on them
\endif
\if :{?owner_password}
ALTER ROLE punctual_owner PASSWORD :'owner_password';
\endif
\if :{?web_password}
ALTER ROLE punctual_web PASSWORD :'web_password';
\endif
\if :{?beat_password}
ALTER ROLE punctual_beat PASSWORD :'beat_password';
\endif
\if :{?worker_password}
ALTER ROLE punctual_worker PASSWORD :'worker_password';
\endif
\if :{?backup_password}
ALTER ROLE punctual_backup PASSWORD :'backup_password';
\endif
\if :opens_web
ALTER ROLE punctual_web_second LOGIN PASSWORD :'web_second';
\endif
\if :opens_beat
ALTER ROLE punctual_beat_second LOGIN PASSWORD :'beat_second';
\endif
\if :opens_worker
ALTER ROLE punctual_worker_second LOGIN PASSWORD :'worker_second';
\endif

-- Only these roles may use the database and its schema. Tables and functions of another owner, such as the superuser of
-- an older installation, get the right owner, because migrations change them.
REVOKE ALL ON DATABASE :"database" FROM PUBLIC;
GRANT CONNECT ON DATABASE :"database" TO punctual_owner, punctual_web, punctual_beat, punctual_worker, punctual_backup;
ALTER SCHEMA :"schema" OWNER TO punctual_owner;
REVOKE ALL ON SCHEMA :"schema" FROM PUBLIC, punctual_web, punctual_beat, punctual_worker, punctual_backup;
GRANT USAGE ON SCHEMA :"schema" TO punctual_web, punctual_beat, punctual_worker, punctual_backup;
DO $$
DECLARE
    owned_object record;
BEGIN
    FOR owned_object IN
        SELECT oid::regclass AS name FROM pg_class
        WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p')
            AND relowner <> 'punctual_owner'::regrole
            AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = pg_class.oid AND deptype = 'e')
    LOOP
        EXECUTE format('ALTER TABLE %s OWNER TO punctual_owner', owned_object.name);
    END LOOP;
    FOR owned_object IN
        SELECT oid::regprocedure AS name FROM pg_proc
        WHERE pronamespace = current_schema()::regnamespace AND proowner <> 'punctual_owner'::regrole
            AND (prosecdef OR prokind = 'f' AND pg_has_role(proowner, 'USAGE'))
            AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = pg_proc.oid AND deptype = 'e')
    LOOP
        EXECUTE format('ALTER FUNCTION %s OWNER TO punctual_owner', owned_object.name);
    END LOOP;
END
$$;

-- A split or migration replaces the views of all shards under this lock, which blocks no reader or writer.
SELECT 'LOCK TABLE shard_membership IN SHARE UPDATE EXCLUSIVE MODE' WHERE to_regclass('shard_membership') IS NOT NULL
\gexec

-- The owner of a shard creates views of all shards, and lets punctual_link read the rows of its own.
SELECT :'link_password' <> '' AS has_shards, to_regrole('punctual_link') IS NULL AS lacks_link \gset
\if :has_shards
\if :lacks_link
CREATE ROLE punctual_link;
\endif
ALTER ROLE punctual_link LOGIN NOCREATEROLE NOINHERIT PASSWORD :'link_password';
ALTER ROLE punctual_link SET default_transaction_read_only = on;
ALTER ROLE punctual_link SET idle_in_transaction_session_timeout = '60s';
GRANT CONNECT ON DATABASE :"database" TO punctual_link;
SELECT 'CREATE EXTENSION postgres_fdw' WHERE NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'postgres_fdw')
\gexec
GRANT USAGE ON FOREIGN DATA WRAPPER postgres_fdw TO punctual_owner;
GRANT CREATE ON DATABASE :"database" TO punctual_owner;
\endif

-- Objects of later migrations are accessible to no process until they are listed below.
ALTER DEFAULT PRIVILEGES FOR ROLE punctual_owner REVOKE ALL ON TABLES FROM PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE punctual_owner REVOKE ALL ON SEQUENCES FROM PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE punctual_owner REVOKE ALL ON FUNCTIONS FROM PUBLIC;

-- Before a migration, the rights below may name columns that do not exist yet. The running release keeps its own.
\set roles_only off
\getenv roles_only ROLES_ONLY
\if :roles_only
COMMIT;
\quit
\endif

-- A backup may read everything, including partitions that beats create before this file is applied again. The objects
-- of extensions belong to the provider, and stay as they are.
SELECT
    format('REVOKE ALL ON %s FROM PUBLIC, punctual_web, punctual_beat, punctual_worker, punctual_backup', oid::regclass),
    format('GRANT SELECT ON %s TO punctual_backup', oid::regclass)
FROM pg_class
WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p', 'S', 'v', 'm', 'f')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = pg_class.oid AND deptype = 'e')
\gexec
ALTER DEFAULT PRIVILEGES FOR ROLE punctual_owner IN SCHEMA :"schema" GRANT SELECT ON TABLES TO punctual_backup;
ALTER DEFAULT PRIVILEGES FOR ROLE punctual_owner IN SCHEMA :"schema" GRANT SELECT ON SEQUENCES TO punctual_backup;

-- The rights of each process for each table. Tasks, runs and attempts can only be deleted by the functions below, which
-- keep recent rows. The arguments and slot of a run never change. A process that writes to the audit log cannot seal
-- entries, and the beat, which seals them, can change nothing else in them. A worker may count the tasks of a key,
-- because other apps can delete tasks, but it sees nothing else of keys. Missing tables are skipped.
-- app/db/rights.py reads the three lists below: a process that lacks one of its rights is not ready. Keep a right for
-- one release after its last use, because the previous release runs during an upgrade.
DO $$
DECLARE
    table_right record;
    maintenance_function record;
BEGIN
    FOR table_right IN
        SELECT * FROM (VALUES
            ('punctual_web', 'punctual_version', 'SELECT'),
            ('punctual_web', 'shard_membership', 'SELECT'),
            ('punctual_web', 'tasks', 'SELECT, INSERT, UPDATE'),
            ('punctual_web', 'task_terms', 'SELECT'),
            ('punctual_web', 'task_versions', 'SELECT, INSERT, DELETE'),
            ('punctual_web', 'runs', 'SELECT, INSERT, UPDATE (trigger, state, reason, waits_for, cancel_reason,'
                ' fired_at, finished_at, retry_at, expires_at, "limit", priority, limited_for, respects_overlap,'
                ' resends, caused_by, handover, due_at, skipped_by, planned_for, retried_at, before_retry, error,'
                ' attempt, worker, attempt_started_at, sending)'),
            ('punctual_web', 'due_followers', 'SELECT, DELETE'),
            ('punctual_web', 'outgoing_outcomes', 'SELECT (task_id, slot, run_state)'),
            ('punctual_web', 'last_successes', 'SELECT, INSERT'),
            ('punctual_web', 'attempts', 'SELECT, INSERT'),
            ('punctual_web', 'output', 'SELECT'),
            ('punctual_web', 'long_output', 'SELECT'),
            ('punctual_web', 'targets', 'SELECT'),
            ('punctual_web', 'saved_responses', 'SELECT, INSERT, UPDATE'),
            ('punctual_web', 'clock', 'SELECT, UPDATE (held_for)'),
            ('punctual_web', 'write_probe', 'SELECT'),
            ('punctual_web', 'vanished_nodes', 'SELECT'),
            ('punctual_web', 'machines', 'SELECT'),
            ('punctual_web', 'nodes', 'SELECT'),
            ('punctual_web', 'rollups', 'SELECT, INSERT, UPDATE (open, computed_at)'),
            ('punctual_web', 'incidents', 'SELECT, INSERT, UPDATE (run_id, note, cause, occurrences, reopened,'
                ' last_seen_at, last_slot, closed_at, resolution, notify_pending, changed_at, subject, run_failed_at,'
                ' cause_code)'),
            ('punctual_web', 'offers', 'SELECT'),
            ('punctual_web', 'obstacles', 'SELECT'),
            ('punctual_web', 'survey', 'SELECT (unserved_queues)'),
            ('punctual_web', 'durations', 'SELECT'),
            ('punctual_web', 'forecasts', 'SELECT'),
            ('punctual_web', 'limits', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_web', 'calendars', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_web', 'sources', 'SELECT, INSERT, UPDATE'),
            ('punctual_web', 'source_entries', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_web', 'source_gates', 'SELECT, INSERT, UPDATE'),
            ('punctual_web', 'app_queues', 'SELECT'),
            ('punctual_web', 'keys', 'SELECT, INSERT, UPDATE'),
            ('punctual_web', 'audit', 'SELECT, INSERT (at, actor, actor_name, via, address, action, subject,'
                ' subject_id, subject_name, before, after)'),

            ('punctual_beat', 'punctual_version', 'SELECT'),
            ('punctual_beat', 'shard_membership', 'SELECT'),
            ('punctual_beat', 'followed_tasks', 'SELECT'),
            ('punctual_beat', 'tasks', 'SELECT, INSERT, UPDATE (state, note, auto_pause_reason, next_run_at,'
                ' last_run_at, run_count, updated_at, version, synced_version, resumes_at, calendar_version,'
                ' calendar_fired_until, maintenance, skips, slot_history, resumed_at, disabled_reason, is_also_paused,'
                ' next_maintenance)'),
            ('punctual_beat', 'calendars', 'SELECT, UPDATE (public_days, renewed_at, working_days, changed_at,'
                ' is_retiming)'),
            ('punctual_beat', 'task_versions', 'SELECT (task_id, version, replaced_at), DELETE'),
            ('punctual_beat', 'due_followers', 'SELECT, DELETE'),
            ('punctual_beat', 'outgoing_outcomes', 'SELECT (task_id, slot, run_state)'),
            ('punctual_beat', 'runs', 'SELECT, INSERT, UPDATE (target, queue, "limit", priority, state, reason, waits_for,'
                ' limited_for, cancel_reason, attempt, worker, published_at, started_at, attempt_started_at,'
                ' finished_at, heartbeat_at, claim_id, lease_until, overflow, retry_at, result, error, resends,'
                ' returned_claims, sending, time_limit, caused_by, handover, due_at, skipped_by, expires_at, trigger,'
                ' fired_at, before_retry, retried_at, respects_overlap)'),
            ('punctual_beat', 'heartbeats', 'SELECT, INSERT, UPDATE (seen_at), DELETE'),
            ('punctual_beat', 'attempts', 'SELECT, INSERT, UPDATE (outcome, error, finished_at)'),
            ('punctual_beat', 'output', 'SELECT'),
            ('punctual_beat', 'long_output', 'SELECT, DELETE'),
            ('punctual_beat', 'due_reports', 'SELECT, INSERT, UPDATE (due_at), DELETE'),
            ('punctual_beat', 'limits', 'SELECT, UPDATE (next_at, paused_until)'),
            ('punctual_beat', 'targets', 'SELECT, DELETE'),
            ('punctual_beat', 'saved_responses', 'SELECT (route, key, created_at), DELETE'),
            ('punctual_beat', 'clock', 'SELECT, INSERT, UPDATE (seen_at, held_for)'),
            ('punctual_beat', 'signing_key', 'SELECT'),
            ('punctual_beat', 'write_probe', 'SELECT, INSERT, UPDATE'),
            ('punctual_beat', 'vanished_nodes', 'SELECT, INSERT, UPDATE (known_hosts), DELETE'),
            ('punctual_beat', 'machines', 'SELECT, UPDATE (seen_at, release, queues), DELETE'),
            ('punctual_beat', 'nodes', 'SELECT, INSERT, UPDATE (seen_at, details), DELETE'),
            ('punctual_beat', 'rollups', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_beat', 'incidents', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_beat', 'sources', 'SELECT, DELETE'),
            ('punctual_beat', 'source_entries', 'SELECT, DELETE'),
            ('punctual_beat', 'source_gates', 'SELECT, UPDATE (watched_at, held_until), DELETE'),
            ('punctual_beat', 'app_queues', 'SELECT, DELETE'),
            ('punctual_beat', 'offers', 'SELECT, DELETE'),
            ('punctual_beat', 'obstacles', 'SELECT, INSERT, DELETE'),
            ('punctual_beat', 'unchecked_tasks', 'SELECT, INSERT, DELETE'),
            ('punctual_beat', 'survey', 'SELECT, INSERT, UPDATE'),
            ('punctual_beat', 'durations', 'SELECT, INSERT, UPDATE, DELETE'),
            ('punctual_beat', 'forecasts', 'SELECT, INSERT, UPDATE'),
            ('punctual_beat', 'audit', 'SELECT, UPDATE (position, previous, hash)'),

            ('punctual_worker', 'punctual_version', 'SELECT'),
            ('punctual_worker', 'shard_membership', 'SELECT'),
            ('punctual_worker', 'tasks', 'SELECT, INSERT, UPDATE'),
            ('punctual_worker', 'task_terms', 'SELECT'),
            ('punctual_worker', 'task_versions', 'SELECT (task_id, version), INSERT, DELETE'),
            ('punctual_worker', 'runs', 'SELECT, INSERT, UPDATE ("limit", priority, state, reason, waits_for, limited_for,'
                ' cancel_reason, worker, published_at, started_at, attempt_started_at, finished_at, heartbeat_at,'
                ' attempt, target, queue, claim_id, lease_until, overflow, retry_at, expires_at, result, error, resends,'
                ' returned_claims, sending, time_limit, skipped_by, handover, caused_by, due_at, trigger, fired_at,'
                ' before_retry)'),
            ('punctual_worker', 'due_followers', 'SELECT, DELETE'),
            ('punctual_worker', 'outgoing_outcomes', 'SELECT (task_id, slot, run_state)'),
            ('punctual_worker', 'last_successes', 'SELECT, INSERT'),
            ('punctual_worker', 'heartbeats', 'SELECT, INSERT, UPDATE (seen_at), DELETE'),
            ('punctual_worker', 'attempts', 'SELECT, INSERT, UPDATE (outcome, error, finished_at)'),
            ('punctual_worker', 'output', 'SELECT, INSERT, UPDATE (start, content)'),
            ('punctual_worker', 'long_output', 'SELECT, INSERT, UPDATE (size, content, stored_at)'),
            ('punctual_worker', 'limits', 'SELECT, UPDATE (next_at, paused_until)'),
            ('punctual_worker', 'targets', 'SELECT, INSERT, UPDATE'),
            ('punctual_worker', 'saved_responses', 'SELECT, INSERT, UPDATE'),
            ('punctual_worker', 'calendars', 'SELECT'),
            ('punctual_worker', 'sources', 'SELECT, UPDATE (on_broker)'),
            ('punctual_worker', 'source_entries', 'SELECT, UPDATE (digest)'),
            ('punctual_worker', 'source_gates', 'SELECT, UPDATE (held_until)'),
            ('punctual_worker', 'app_queues', 'SELECT, INSERT, UPDATE (seen_at)'),
            ('punctual_worker', 'offers', 'SELECT, INSERT, UPDATE (seen_at)'),
            ('punctual_worker', 'obstacles', 'SELECT'),
            ('punctual_worker', 'survey', 'SELECT'),
            ('punctual_worker', 'unchecked_tasks', 'SELECT'),
            ('punctual_worker', 'durations', 'SELECT'),
            ('punctual_worker', 'signing_key', 'SELECT'),
            ('punctual_worker', 'write_probe', 'SELECT'),
            ('punctual_worker', 'vanished_nodes', 'INSERT'),
            ('punctual_worker', 'machines', 'SELECT'),
            ('punctual_worker', 'nodes', 'SELECT, INSERT, UPDATE (seen_at, details), DELETE'),
            ('punctual_worker', 'rollups', 'SELECT, INSERT, UPDATE (open, computed_at)'),
            ('punctual_worker', 'incidents', 'SELECT, INSERT, UPDATE (run_id, note, cause, occurrences, reopened,'
                ' last_seen_at, last_slot, closed_at, resolution, notify_pending, changed_at, subject, run_failed_at,'
                ' cause_code)'),
            ('punctual_worker', 'keys', 'SELECT (id, tasks, max_tasks), UPDATE (tasks)'),
            ('punctual_worker', 'audit', 'SELECT, INSERT (at, actor, actor_name, via, address, action, subject,'
                ' subject_id, subject_name, before, after)')
        ) AS rights (role, table_name, rights)
    LOOP
        IF to_regclass(table_right.table_name) IS NOT NULL THEN
            EXECUTE format('GRANT %s ON %I TO %I', table_right.rights, table_right.table_name, table_right.role);
        END IF;
    END LOOP;
    -- A shard's beats also update its copies, and deliver outcomes.
    FOR table_right IN
        SELECT * FROM (VALUES
            ('punctual_web', 'followed_tasks', 'SELECT, INSERT, UPDATE'),
            ('punctual_beat', 'followed_tasks', 'INSERT, DELETE'),
            ('punctual_beat', 'outgoing_outcomes', 'SELECT, DELETE'),
            ('punctual_beat', 'due_followers', 'INSERT'),
            ('punctual_beat', 'limits', 'INSERT, UPDATE, DELETE'),
            ('punctual_beat', 'calendars', 'INSERT, UPDATE, DELETE'),
            ('punctual_beat', 'tasks', 'UPDATE (schedule, inherited_timezone)'),
            ('punctual_worker', 'followed_tasks', 'INSERT')
        ) AS shard_rights (role, table_name, rights)
        WHERE to_regclass('shard_membership') IS NOT NULL AND to_regrole('punctual_link') IS NOT NULL
            AND has_database_privilege('punctual_owner', current_database(), 'CREATE')
    LOOP
        EXECUTE format('GRANT %s ON %I TO %I', table_right.rights, table_right.table_name, table_right.role);
    END LOOP;
    -- No process uses this column, but a beat of 0.9.0 is not ready without the right. The next release can drop both.
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('runs') AND attname = 'batch_id') THEN
        GRANT UPDATE (batch_id) ON runs TO punctual_beat;
    END IF;
    -- A process may read in all shards what it may read in this one.
    FOR table_right IN
        SELECT relname AS table_name, role
        FROM pg_class, unnest(ARRAY['punctual_web', 'punctual_beat', 'punctual_worker']) AS role
        WHERE relnamespace = to_regnamespace('punctual_everywhere')
            AND has_table_privilege(role, to_regclass(format('public.%I', relname)), 'SELECT')
    LOOP
        EXECUTE format('GRANT USAGE ON SCHEMA punctual_everywhere TO %I', table_right.role);
        EXECUTE format('GRANT SELECT ON punctual_everywhere.%I TO %I', table_right.table_name, table_right.role);
    END LOOP;
    -- With these functions, a beat creates the partitions of the coming months, deletes expired data and corrects row
    -- counts, and passes on the skips of another shard. It cannot create or delete anything else.
    FOR maintenance_function IN
        SELECT oid::regprocedure AS name, role FROM (VALUES
            ('punctual_beat', 'make_partition', 'EXECUTE'),
            ('punctual_beat', 'close_months', 'EXECUTE'),
            ('punctual_beat', 'detach_month', 'EXECUTE'),
            ('punctual_beat', 'drop_month', 'EXECUTE'),
            ('punctual_beat', 'delete_runs', 'EXECUTE'),
            ('punctual_beat', 'delete_task_rows', 'EXECUTE'),
            ('punctual_beat', 'delete_keys', 'EXECUTE'),
            ('punctual_beat', 'delete_audit_entries', 'EXECUTE'),
            ('punctual_beat', 'note_skip', 'EXECUTE'),
            ('punctual_beat', 'outgrown_tables', 'EXECUTE'),
            ('punctual_beat', 'recount_tables', 'EXECUTE')
        ) AS function_rights (role, function_name, rights)
        JOIN pg_proc ON proname = function_name AND pronamespace = current_schema()::regnamespace
    LOOP
        EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC, punctual_web, punctual_worker', maintenance_function.name);
        -- The trigger `recount` calls one of them as punctual_owner, although another user may have created it.
        EXECUTE format(
            'GRANT EXECUTE ON FUNCTION %s TO %I, punctual_owner', maintenance_function.name, maintenance_function.role
        );
    END LOOP;
END
$$;
COMMIT;
