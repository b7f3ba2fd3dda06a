-- The functions, tables and triggers of revision 0157. `script/record schema` generates this file.
--
-- It is for reading: create a database with `alembic upgrade head`, which also adds the monthly partitions and the
-- first rows. app/models/ explains the columns, and deploy/permissions/postgresql.sql has the permissions.

SET check_function_bodies = off;

CREATE FUNCTION check_old_month(month date)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
BEGIN
    IF month IS NULL OR extract(day FROM month) <> 1
        OR month + interval '1 month' > (now() AT TIME ZONE 'UTC')::date - 28
    THEN
        RAISE 'no expired month begins on %', month USING ERRCODE = 'invalid_parameter_value';
    END IF;
END
$function$;
REVOKE ALL ON FUNCTION check_old_month(date) FROM PUBLIC;

CREATE FUNCTION close_months()
 RETURNS integer
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET lock_timeout TO '100ms'
AS $function$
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
$function$;
REVOKE ALL ON FUNCTION close_months() FROM PUBLIC;

CREATE FUNCTION compute_task_terms(ids uuid[])
 RETURNS TABLE(task_id uuid, terms integer[])
 LANGUAGE plpgsql
 STABLE SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET plan_cache_mode TO 'force_generic_plan'
 SET enable_seqscan TO 'off'
 SET jit TO 'off'
AS $function$
BEGIN
    RETURN QUERY
    SELECT id, ARRAY[hashtext('target ' || target), hashtext('queue ' || queue)]
        || ARRAY(SELECT hashtext('label ' || key || ' ' || coalesce(value, '')) FROM jsonb_each_text(labels))
        || ARRAY(
            SELECT hashtext(substr(piece, generate_series(1, length(piece) - 2), 3))
            FROM (
                -- `substr` counts from the start each time, so long words are cut into overlapping pieces
                SELECT substr(word, generate_series(1, length(word) - 2, 64), 66) AS piece
                FROM (
                    SELECT unnest(string_to_array(translate(
                        concat(lower(words COLLATE "C"), ' ', nullif(folded, lower(words COLLATE "C"))),
                        '":,', '   '
                    ), ' ')) AS word
                ) AS split
            ) AS pieces
        )
    FROM (
        SELECT *, lower(words) AS folded
        FROM (
            SELECT id, target, queue, labels, concat(name, ' ', description, ' ', target, ' ', labels, ' ',
                CASE target
                    WHEN 'http.request' THEN split_part(split_part(split_part(
                        split_part(coalesce(kwargs ->> 'url', args ->> 0), '/', 3), '?', 1), '#', 1), '@', -1)
                        || regexp_replace(
                            coalesce(substring(
                                coalesce(kwargs ->> 'url', args ->> 0) FROM '^[^/]*//[^/?#]*(/[^?#]*)'
                            ), ''),
                            '/(?![a-z]{1,15}[0-9]{0,2}([-_.][a-z]{1,15}[0-9]{0,2})+(/|$))'
                                || '([^/]{20,}|(?=[^/]*[0-9])[^/]{9,})',
                            '/ ', 'g'
                        )
                    WHEN 'shell.run' THEN CASE
                        WHEN coalesce(kwargs #>> '{call,function}', args #>> '{3,function}') IS NOT NULL
                        THEN coalesce(kwargs #>> '{call,function}', args #>> '{3,function}')
                        WHEN kwargs #>> '{argv,0}' IN ('sh', '/bin/sh', 'bash', '/bin/bash')
                            AND kwargs #>> '{argv,1}' = '-c'
                        THEN split_part(split_part(kwargs #>> '{argv,2}', ' ', 1), '=', 1)
                        WHEN kwargs #>> '{argv,0}' = 'bash' AND kwargs #>> '{argv,1}' = '-o'
                            AND kwargs #>> '{argv,3}' = '-c'
                        THEN concat('bash ', split_part(split_part(kwargs #>> '{argv,4}', ' ', 1), '=', 1))
                        ELSE coalesce(kwargs #>> '{argv,0}', args #>> '{0,0}')
                    END
                END
            ) AS words
            FROM tasks WHERE id = ANY (ids)
            OFFSET 0 -- computes the text only once
        ) AS texts
    ) AS chosen;
END
$function$;
REVOKE ALL ON FUNCTION compute_task_terms(uuid[]) FROM PUBLIC;

CREATE FUNCTION delete_audit_entries(age interval)
 RETURNS bigint
 LANGUAGE sql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
WITH oldest AS (
    SELECT id, position, at >= now() - greatest(age, interval '90 days') AS is_young
    FROM audit WHERE position IS NOT NULL ORDER BY position LIMIT 5000
), old AS (
    SELECT id, position FROM oldest
    WHERE position < coalesce((SELECT min(position) FROM oldest WHERE is_young), 9223372036854775807)
), gone AS (
    DELETE FROM audit USING old
    WHERE audit.id = old.id AND old.position < (SELECT max(position) FROM old)
    RETURNING audit.id
)
SELECT count(*) FROM gone
$function$;
REVOKE ALL ON FUNCTION delete_audit_entries(interval) FROM PUBLIC;

CREATE FUNCTION delete_keys()
 RETURNS bigint
 LANGUAGE sql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
WITH gone AS (
    DELETE FROM keys WHERE least(revoked_at, expires_at) < now() - interval '90 days' RETURNING id
)
SELECT count(*) FROM gone
$function$;
REVOKE ALL ON FUNCTION delete_keys() FROM PUBLIC;

CREATE FUNCTION delete_runs(ids uuid[], slots timestamp with time zone[])
 RETURNS bigint
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
DECLARE
    forgotten bigint;
BEGIN
    WITH old AS (
        SELECT r.id, r.scheduled_for
        FROM unnest(ids, slots) AS given (id, slot)
        JOIN runs r ON r.id = given.id AND r.scheduled_for = given.slot
        WHERE r.state IN ('succeeded', 'failed', 'cancelled', 'skipped') AND given.slot < now() - interval '1 day'
        FOR UPDATE OF r SKIP LOCKED
    ), tries AS (
        DELETE FROM attempts a USING old WHERE a.run_id = old.id AND a.scheduled_for = old.scheduled_for
    ), printed AS (
        DELETE FROM output o USING old WHERE o.run_id = old.id AND o.scheduled_for = old.scheduled_for
    ), deleted AS (
        DELETE FROM runs r USING old WHERE r.id = old.id AND r.scheduled_for = old.scheduled_for RETURNING r.id
    )
    SELECT count(*) FROM deleted INTO forgotten;
    RETURN forgotten;
END
$function$;
REVOKE ALL ON FUNCTION delete_runs(uuid[], timestamp with time zone[]) FROM PUBLIC;

CREATE FUNCTION delete_task_rows(ids uuid[])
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
$function$;
REVOKE ALL ON FUNCTION delete_task_rows(uuid[]) FROM PUBLIC;

CREATE FUNCTION detach_month(month date)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET lock_timeout TO '100ms'
AS $function$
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
$function$;
REVOKE ALL ON FUNCTION detach_month(date) FROM PUBLIC;

CREATE FUNCTION drop_month(month date)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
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
$function$;
REVOKE ALL ON FUNCTION drop_month(date) FROM PUBLIC;

CREATE FUNCTION is_month_partition(table_name text)
 RETURNS boolean
 LANGUAGE sql
 STABLE
 SET search_path TO 'public', 'pg_temp'
AS $function$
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
$function$;

CREATE FUNCTION make_partition(parent text, month date)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET lock_timeout TO '100ms'
AS $function$
DECLARE
    name text := format('%s_%s', parent, to_char(month, 'YYYY_MM'));
    start text := month || ' 00:00:00+00';
    after text := (month + interval '1 month')::date || ' 00:00:00+00';
    today date := (now() AT TIME ZONE 'UTC')::date;
BEGIN
    IF parent NOT IN ('runs', 'attempts', 'output') OR extract(day FROM month) <> 1
        OR NOT month BETWEEN today - 62 AND today + 366
    THEN
        RAISE 'no partition of % begins on %', parent, month USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF to_regclass(name) IS NOT NULL THEN
        RETURN false;
    END IF;
    BEGIN
        EXECUTE format('LOCK TABLE ONLY %I, %I IN ACCESS EXCLUSIVE MODE', parent, parent || '_default');
    EXCEPTION WHEN lock_not_available THEN
        RETURN false; -- another transaction, such as a backup, uses the table
    END;
    IF to_regclass(name) IS NOT NULL THEN
        RETURN false; -- another beat has created it meanwhile
    END IF;
    EXECUTE format('CREATE TABLE %I (LIKE %I INCLUDING DEFAULTS INCLUDING CONSTRAINTS)', name, parent);
    -- the default partition has rows of this month if the month began while no beat was running
    EXECUTE format(
        'WITH moved AS (DELETE FROM %I WHERE scheduled_for >= %L AND scheduled_for < %L RETURNING *)'
        ' INSERT INTO %I SELECT * FROM moved',
        parent || '_default', start, after, name
    );
    EXECUTE format('ALTER TABLE %I ATTACH PARTITION %I FOR VALUES FROM (%L) TO (%L)', parent, name, start, after);
    RETURN true;
END
$function$;
REVOKE ALL ON FUNCTION make_partition(text, date) FROM PUBLIC;

CREATE FUNCTION note_due_followers()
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
$function$;
REVOKE ALL ON FUNCTION note_due_followers() FROM PUBLIC;

CREATE FUNCTION note_outgoing_outcomes()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
BEGIN
    IF OLD.before_retry IS NOT NULL AND NEW.before_retry IS NULL THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM followed_tasks WHERE task_id = NEW.task_id) THEN
        INSERT INTO outgoing_outcomes (
            shard, run_id, run_state, task_id, slot, run_name, run_trigger, result, error, due_at, planned_for
        )
        SELECT shard, NEW.id, NEW.state, NEW.task_id, NEW.scheduled_for, NEW.task_name, NEW.trigger, NEW.result,
            NEW.error - 'traceback', coalesce(NEW.finished_at, statement_timestamp()), NEW.planned_for
        FROM followed_tasks WHERE task_id = NEW.task_id
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN NULL;
END
$function$;
REVOKE ALL ON FUNCTION note_outgoing_outcomes() FROM PUBLIC;

CREATE FUNCTION note_skip(task uuid, its_slot timestamp with time zone, run uuid, its_name text, its_trigger text, ended_at timestamp with time zone, planned timestamp with time zone)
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
$function$;
REVOKE ALL ON FUNCTION note_skip(uuid, timestamp with time zone, uuid, text, text, timestamp with time zone, timestamp with time zone) FROM PUBLIC;

CREATE FUNCTION note_unchecked_tasks()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
BEGIN
    IF TG_LEVEL = 'ROW' THEN
        INSERT INTO unchecked_tasks VALUES (NEW.id, gen_random_uuid());
    ELSE
        INSERT INTO unchecked_tasks SELECT id, gen_random_uuid() FROM changed WHERE state IN ('active', 'paused');
    END IF;
    RETURN NULL;
END
$function$;
REVOKE ALL ON FUNCTION note_unchecked_tasks() FROM PUBLIC;

CREATE FUNCTION outgrown_tables()
 RETURNS SETOF oid
 LANGUAGE sql
 STABLE
AS $function$
SELECT tgrelid FROM pg_trigger
        WHERE tgname = 'recount' AND tgfoid = (SELECT to_regprocedure('public.recount_own_table()')::oid)
            AND (
    pg_stat_get_live_tuples(tgrelid) + pg_stat_get_xact_tuples_inserted(tgrelid)
    - pg_stat_get_xact_tuples_deleted(tgrelid)
) >= 200
            AND (
    pg_stat_get_live_tuples(tgrelid) + pg_stat_get_xact_tuples_inserted(tgrelid)
    - pg_stat_get_xact_tuples_deleted(tgrelid)
) > (SELECT 4 * reltuples FROM pg_class WHERE oid = tgrelid AND relkind = 'r')
$function$;

CREATE FUNCTION recount_own_table()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET plan_cache_mode TO 'force_generic_plan'
AS $function$
BEGIN
    PERFORM recount_table(outgrown) FROM outgrown_tables() AS outgrown WHERE outgrown = TG_RELID;
    RETURN NULL;
END
$function$;
REVOKE ALL ON FUNCTION recount_own_table() FROM PUBLIC;

CREATE FUNCTION recount_table(outgrown regclass)
 RETURNS void
 LANGUAGE plpgsql
 SET default_statistics_target TO '10'
AS $function$
BEGIN
    EXECUTE 'ANALYZE (SKIP_LOCKED) ' || outgrown || ' (' || (
        SELECT quote_ident(attname) FROM pg_attribute
        WHERE attrelid = outgrown AND attnum > 0 AND NOT attisdropped ORDER BY attnum LIMIT 1
    ) || ')';
    PERFORM pg_stat_clear_snapshot();
END
$function$;

CREATE FUNCTION recount_tables()
 RETURNS integer
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
AS $function$
BEGIN
    RETURN (SELECT count(recount_table(outgrown)) FROM outgrown_tables() AS outgrown);
END
$function$;
REVOKE ALL ON FUNCTION recount_tables() FROM PUBLIC;

CREATE FUNCTION store_task_terms()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'public', 'pg_temp'
 SET plan_cache_mode TO 'force_generic_plan'
 SET enable_seqscan TO 'off'
AS $function$
DECLARE
    ids uuid[];
BEGIN
    IF TG_LEVEL = 'ROW' THEN
        ids := ARRAY[NEW.id];
    ELSE
        ids := ARRAY(SELECT id FROM changed);
    END IF;
    IF TG_OP = 'DELETE' THEN
        DELETE FROM task_terms WHERE task_id = ANY (ids);
    ELSE
        INSERT INTO task_terms SELECT * FROM compute_task_terms(ids)
        ON CONFLICT (task_id) DO UPDATE SET terms = excluded.terms WHERE task_terms.terms <> excluded.terms;
    END IF;
    RETURN NULL;
END
$function$;
REVOKE ALL ON FUNCTION store_task_terms() FROM PUBLIC;

CREATE TABLE app_queues (
    name text NOT NULL,
    created_at timestamp with time zone NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    CONSTRAINT pk_app_queues PRIMARY KEY (name)
);

CREATE TABLE attempts (
    run_id uuid NOT NULL,
    scheduled_for timestamp with time zone NOT NULL,
    attempt smallint NOT NULL,
    worker text,
    started_at timestamp with time zone,
    finished_at timestamp with time zone NOT NULL,
    outcome text NOT NULL,
    error jsonb,
    CONSTRAINT pk_attempts PRIMARY KEY (run_id, scheduled_for, attempt)
) PARTITION BY RANGE (scheduled_for);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON attempts DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE attempts_default PARTITION OF attempts DEFAULT;

CREATE TABLE audit (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    at timestamp with time zone NOT NULL,
    actor text NOT NULL,
    actor_name text NOT NULL,
    via text NOT NULL,
    address text,
    action text NOT NULL,
    subject text NOT NULL,
    subject_id text NOT NULL,
    subject_name text NOT NULL,
    before jsonb,
    after jsonb,
    "position" bigint,
    previous text,
    hash text,
    CONSTRAINT ck_audit_subject CHECK ((subject = ANY (ARRAY['task', 'run', 'key', 'limit', 'calendar']))),
    CONSTRAINT ck_audit_via CHECK ((via = ANY (ARRAY['api', 'page', 'celery']))),
    CONSTRAINT pk_audit PRIMARY KEY (id),
    CONSTRAINT uq_audit_position UNIQUE ("position")
);
CREATE INDEX ix_audit_actor ON audit (actor, id);
CREATE INDEX ix_audit_at ON audit (at);
CREATE INDEX ix_audit_deletions ON audit (id)
    WHERE (action = 'delete');
CREATE INDEX ix_audit_rare_actions ON audit (action, id)
    WHERE (action <> 'create');
CREATE INDEX ix_audit_rare_subjects ON audit (subject, id)
    WHERE (subject <> 'task');
CREATE INDEX ix_audit_subject ON audit (subject_id, id);
CREATE INDEX ix_audit_unsealed ON audit (id)
    WHERE ("position" IS NULL);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON audit DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE calendars (
    name text NOT NULL,
    holidays text,
    weekend jsonb,
    closed jsonb NOT NULL,
    open jsonb NOT NULL,
    public_days jsonb,
    renewed_at timestamp with time zone NOT NULL,
    working_days text NOT NULL,
    changed_at timestamp with time zone NOT NULL,
    is_retiming boolean NOT NULL,
    categories jsonb,
    CONSTRAINT pk_calendars PRIMARY KEY (name)
);
CREATE INDEX ix_calendars_retiming ON calendars (name)
    WHERE is_retiming;

CREATE TABLE clock (
    id smallint NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    held_for interval NOT NULL,
    CONSTRAINT ck_clock_one_row CHECK ((id = 1)),
    CONSTRAINT pk_clock PRIMARY KEY (id)
);

CREATE TABLE due_followers (
    task_id uuid NOT NULL,
    slot timestamp with time zone NOT NULL,
    run_id uuid NOT NULL,
    run_name text NOT NULL,
    run_state text NOT NULL,
    run_trigger text NOT NULL,
    result jsonb,
    error jsonb,
    due_at timestamp with time zone NOT NULL,
    planned_for timestamp with time zone,
    CONSTRAINT pk_due_followers PRIMARY KEY (task_id, slot)
);
CREATE INDEX ix_due_followers_due_at ON due_followers (due_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON due_followers DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE due_reports (
    task_id uuid NOT NULL,
    slot timestamp with time zone NOT NULL,
    attempt smallint NOT NULL,
    state text NOT NULL,
    run_id uuid NOT NULL,
    run_name text NOT NULL,
    error jsonb,
    finished_at timestamp with time zone NOT NULL,
    due_at timestamp with time zone NOT NULL,
    is_sent boolean NOT NULL DEFAULT false,
    CONSTRAINT pk_due_reports PRIMARY KEY (task_id, slot, attempt, state)
);
CREATE INDEX ix_due_reports_due_at ON due_reports (due_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON due_reports DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE durations (
    task_id uuid NOT NULL,
    target text NOT NULL,
    seconds double precision NOT NULL,
    runs smallint NOT NULL,
    newest timestamp with time zone NOT NULL,
    computed_at timestamp with time zone NOT NULL,
    CONSTRAINT pk_durations PRIMARY KEY (task_id)
);
CREATE INDEX ix_durations_long ON durations (newest)
    WHERE (seconds > (1)::double precision);
CREATE INDEX ix_durations_target ON durations (target, task_id);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON durations DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE followed_tasks (
    task_id uuid NOT NULL,
    shard smallint NOT NULL,
    held_until timestamp with time zone,
    CONSTRAINT pk_followed_tasks PRIMARY KEY (task_id, shard)
);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON followed_tasks DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE forecasts (
    id smallint NOT NULL,
    content bytea NOT NULL,
    baseline bytea,
    CONSTRAINT ck_forecasts_one_row CHECK ((id = 1)),
    CONSTRAINT pk_forecasts PRIMARY KEY (id)
);

CREATE TABLE heartbeats (
    worker text NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    CONSTRAINT pk_heartbeats PRIMARY KEY (worker)
);

CREATE TABLE incidents (
    id uuid NOT NULL,
    task_id uuid NOT NULL,
    task_name text NOT NULL,
    kind text NOT NULL,
    run_id uuid,
    scheduled_for timestamp with time zone,
    note text,
    cause text,
    occurrences integer NOT NULL,
    reopened integer NOT NULL DEFAULT 0,
    opened_at timestamp with time zone NOT NULL,
    last_seen_at timestamp with time zone NOT NULL,
    last_slot timestamp with time zone,
    closed_at timestamp with time zone,
    resolution text,
    notify_pending boolean NOT NULL DEFAULT true,
    changed_at timestamp with time zone NOT NULL,
    notified text,
    notified_by uuid,
    slow_at timestamp with time zone,
    subject text,
    run_failed_at timestamp with time zone,
    remedy text,
    cause_code text,
    due_resolution text,
    CONSTRAINT ck_incidents_kind CHECK ((kind = ANY (ARRAY['failed', 'late', 'missed', 'paused']))),
    CONSTRAINT ck_incidents_notified CHECK ((notified = ANY (ARRAY['opened', 'closed', 'nothing']))),
    CONSTRAINT ck_incidents_resolution CHECK ((resolution = ANY (ARRAY['recovered', 'task_deleted', 'expired', 'dismissed']))),
    CONSTRAINT pk_incidents PRIMARY KEY (id)
);
CREATE INDEX ix_incidents_closed ON incidents (closed_at)
    WHERE (closed_at IS NOT NULL);
CREATE INDEX ix_incidents_notify ON incidents (changed_at)
    WHERE notify_pending;
CREATE INDEX ix_incidents_opened ON incidents (opened_at, id);
CREATE INDEX ix_incidents_paused ON incidents (subject)
    WHERE ((closed_at IS NULL) AND (kind = 'paused'));
CREATE INDEX ix_incidents_task ON incidents (task_id, kind, opened_at);
CREATE UNIQUE INDEX uq_incidents_open ON incidents (task_id, kind)
    WHERE (closed_at IS NULL);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON incidents DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE keys (
    id text NOT NULL,
    name text NOT NULL,
    role text NOT NULL,
    digest text NOT NULL,
    queues jsonb,
    labels jsonb NOT NULL,
    max_tasks integer,
    tasks integer NOT NULL DEFAULT 0,
    created_at timestamp with time zone NOT NULL,
    created_by text NOT NULL,
    expires_at timestamp with time zone,
    revoked_at timestamp with time zone,
    last_used_at timestamp with time zone,
    "limit" text,
    CONSTRAINT ck_keys_role CHECK ((role = ANY (ARRAY['viewer', 'operator', 'editor', 'admin']))),
    CONSTRAINT pk_keys PRIMARY KEY (id)
);
CREATE INDEX ix_keys_created ON keys (created_at, id);

CREATE TABLE last_successes (
    task_id uuid NOT NULL,
    run_id uuid,
    planned_for timestamp with time zone,
    started_at timestamp with time zone,
    result jsonb,
    CONSTRAINT pk_last_successes PRIMARY KEY (task_id)
);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON last_successes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE limits (
    name text NOT NULL,
    concurrency integer,
    per_second double precision,
    next_at timestamp with time zone NOT NULL DEFAULT now(),
    paused_until timestamp with time zone,
    CONSTRAINT pk_limits PRIMARY KEY (name)
);

CREATE TABLE long_output (
    run_id uuid NOT NULL,
    attempt smallint NOT NULL,
    start bigint NOT NULL,
    size integer NOT NULL,
    task_id uuid NOT NULL,
    stored_at timestamp with time zone NOT NULL,
    content bytea NOT NULL,
    CONSTRAINT pk_long_output PRIMARY KEY (run_id, attempt, start)
);
CREATE INDEX ix_long_output_stored_at ON long_output (stored_at);
CREATE INDEX ix_long_output_task_id_stored_at ON long_output (task_id, stored_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON long_output DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE machines (
    name text NOT NULL,
    is_removed boolean NOT NULL DEFAULT false,
    seen_at timestamp with time zone,
    release text,
    queues jsonb NOT NULL DEFAULT '[]'::jsonb,
    CONSTRAINT pk_machines PRIMARY KEY (name)
);

CREATE TABLE nodes (
    name text NOT NULL,
    kind text NOT NULL,
    started_at timestamp with time zone NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    details jsonb NOT NULL,
    CONSTRAINT ck_nodes_kind CHECK ((kind = ANY (ARRAY['beat', 'worker', 'app']))),
    CONSTRAINT pk_nodes PRIMARY KEY (name)
);

CREATE TABLE obstacles (
    task_id uuid NOT NULL,
    kind text NOT NULL,
    message text NOT NULL,
    remedy text NOT NULL,
    since timestamp with time zone NOT NULL,
    predecessor_queue text,
    predecessor_labels jsonb,
    CONSTRAINT pk_obstacles PRIMARY KEY (task_id, kind)
);
CREATE INDEX ix_obstacles_followers ON obstacles (task_id)
    WHERE (predecessor_queue IS NOT NULL);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON obstacles DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE offers (
    digest text NOT NULL,
    content jsonb NOT NULL,
    app_queues jsonb NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    CONSTRAINT pk_offers PRIMARY KEY (digest)
);

CREATE TABLE outgoing_outcomes (
    shard smallint NOT NULL,
    run_id uuid NOT NULL,
    run_state text NOT NULL,
    task_id uuid NOT NULL,
    slot timestamp with time zone NOT NULL,
    run_name text NOT NULL,
    run_trigger text NOT NULL,
    result jsonb,
    error jsonb,
    due_at timestamp with time zone NOT NULL,
    planned_for timestamp with time zone,
    CONSTRAINT pk_outgoing_outcomes PRIMARY KEY (shard, run_id, run_state)
);
CREATE INDEX ix_outgoing_outcomes_shard_due_at ON outgoing_outcomes (shard, due_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON outgoing_outcomes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE output (
    run_id uuid NOT NULL,
    scheduled_for timestamp with time zone NOT NULL,
    attempt smallint NOT NULL,
    part smallint NOT NULL,
    start bigint NOT NULL,
    content text NOT NULL,
    CONSTRAINT pk_output PRIMARY KEY (run_id, scheduled_for, attempt, part)
) PARTITION BY RANGE (scheduled_for);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON output DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE output_default PARTITION OF output DEFAULT;

CREATE TABLE rollups (
    start timestamp with time zone NOT NULL,
    open boolean NOT NULL DEFAULT true,
    computed_at timestamp with time zone,
    succeeded integer NOT NULL DEFAULT 0,
    failed integer NOT NULL DEFAULT 0,
    cancelled integer NOT NULL DEFAULT 0,
    skipped integer NOT NULL DEFAULT 0,
    waiting integer NOT NULL DEFAULT 0,
    started integer NOT NULL DEFAULT 0,
    on_time integer NOT NULL DEFAULT 0,
    late integer NOT NULL DEFAULT 0,
    worst interval,
    histogram jsonb NOT NULL DEFAULT '{}'::jsonb,
    searched_at timestamp with time zone,
    CONSTRAINT pk_rollups PRIMARY KEY (start)
);
CREATE INDEX ix_rollups_open ON rollups (start)
    WHERE open;

CREATE TABLE runs (
    id uuid NOT NULL,
    task_id uuid NOT NULL,
    scheduled_for timestamp with time zone NOT NULL,
    task_name text NOT NULL,
    target text NOT NULL,
    queue text NOT NULL,
    trigger text NOT NULL,
    missed integer NOT NULL,
    args jsonb,
    kwargs jsonb,
    state text NOT NULL,
    reason text,
    attempt smallint NOT NULL,
    worker text,
    fired_at timestamp with time zone NOT NULL,
    published_at timestamp with time zone,
    started_at timestamp with time zone,
    attempt_started_at timestamp with time zone,
    finished_at timestamp with time zone,
    heartbeat_at timestamp with time zone,
    retry_at timestamp with time zone,
    result jsonb,
    error jsonb,
    batch_id uuid,
    cancel_reason text,
    "limit" text,
    priority smallint,
    waits_for text,
    limited_for interval,
    claim_id uuid,
    lease_until timestamp with time zone,
    respects_overlap boolean,
    overflow text,
    expires_at timestamp with time zone,
    resends smallint,
    returned_claims uuid[],
    sending jsonb,
    time_limit interval,
    caused_by uuid,
    handover jsonb,
    due_at timestamp with time zone,
    skipped_by text,
    planned_for timestamp with time zone,
    started_by text,
    retried_at timestamp with time zone,
    repeat_of uuid,
    before_retry jsonb,
    CONSTRAINT ck_runs_reason CHECK ((reason = ANY (ARRAY['error', 'timeout', 'lost', 'rejected', 'busy', 'by_user', 'overlap', 'task_deleted', 'missed', 'paused', 'expired', 'nothing_to_do']))),
    CONSTRAINT ck_runs_state CHECK ((state = ANY (ARRAY['pending', 'queued', 'running', 'retrying', 'succeeded', 'failed', 'cancelled', 'skipped']))),
    CONSTRAINT ck_runs_trigger CHECK ((trigger = ANY (ARRAY['schedule', 'manual', 'backfill']))),
    CONSTRAINT ck_runs_waits_for CHECK ((waits_for = ANY (ARRAY['run', 'limit', 'resume']))),
    CONSTRAINT pk_runs PRIMARY KEY (id, scheduled_for),
    CONSTRAINT uq_runs_task_slot UNIQUE (task_id, scheduled_for)
) PARTITION BY RANGE (scheduled_for);
CREATE INDEX ix_runs_admitted ON runs (queue, target, COALESCE(overflow, ''), COALESCE((priority)::integer, 5), "limit", scheduled_for)
    WHERE ((state = ANY (ARRAY['pending', 'queued'])) AND (waits_for IS NULL) AND ("limit" IS NOT NULL));
CREATE INDEX ix_runs_expiring ON runs (expires_at)
    WHERE ((expires_at IS NOT NULL) AND (state = ANY (ARRAY['pending', 'queued', 'retrying'])));
CREATE INDEX ix_runs_held ON runs (task_id)
    WHERE (waits_for = 'run');
CREATE INDEX ix_runs_in_limit ON runs ("limit")
    WHERE (("limit" IS NOT NULL) AND (waits_for IS NULL) AND (finished_at IS NULL));
CREATE INDEX ix_runs_limited ON runs ("limit", priority DESC, scheduled_for)
    WHERE (waits_for = 'limit');
CREATE INDEX ix_runs_open ON runs (state, waits_for)
    WHERE (state = ANY (ARRAY['pending', 'queued', 'retrying', 'running']));
CREATE INDEX ix_runs_open_task ON runs (task_id)
    WHERE (finished_at IS NULL);
CREATE INDEX ix_runs_repeats ON runs (task_id, scheduled_for)
    WHERE ((trigger = 'manual') AND (planned_for IS NOT NULL));
CREATE INDEX ix_runs_scheduled ON runs (scheduled_for, id);
CREATE INDEX ix_runs_unclaimed ON runs (queue, target, COALESCE(overflow, ''), COALESCE((priority)::integer, 5), COALESCE(published_at, fired_at), scheduled_for)
    WHERE ((state = ANY (ARRAY['pending', 'queued'])) AND (waits_for IS NULL));
CREATE INDEX ix_runs_unsuccessful ON runs (state, scheduled_for, id)
    WHERE (state = ANY (ARRAY['cancelled', 'failed', 'skipped']));
CREATE TRIGGER note_followers AFTER UPDATE ON runs REFERENCING OLD TABLE AS old_runs NEW TABLE AS new_runs
    FOR EACH STATEMENT EXECUTE FUNCTION note_due_followers();
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON runs DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE runs_default PARTITION OF runs DEFAULT;

CREATE TABLE saved_responses (
    route text NOT NULL,
    key text NOT NULL,
    digest text NOT NULL,
    response jsonb NOT NULL,
    created_at timestamp with time zone NOT NULL,
    CONSTRAINT pk_saved_responses PRIMARY KEY (route, key)
);
CREATE INDEX ix_saved_responses_created_at ON saved_responses (created_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON saved_responses DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE shard_membership (
    id smallint NOT NULL,
    installation uuid NOT NULL,
    number smallint NOT NULL,
    shards smallint NOT NULL,
    buckets smallint NOT NULL,
    state text NOT NULL,
    copied_from text,
    CONSTRAINT ck_shard_membership_one_row CHECK ((id = 1)),
    CONSTRAINT pk_shard_membership PRIMARY KEY (id)
);

CREATE TABLE signing_key (
    key bytea NOT NULL,
    CONSTRAINT pk_signing_key PRIMARY KEY (key)
);

CREATE TABLE source_entries (
    task_id uuid NOT NULL,
    source text NOT NULL,
    key text NOT NULL,
    digest text NOT NULL,
    task_version integer NOT NULL,
    is_enabled boolean NOT NULL,
    is_static boolean NOT NULL,
    is_missing boolean NOT NULL,
    count_offset bigint NOT NULL,
    written_count bigint NOT NULL,
    defaults jsonb,
    CONSTRAINT pk_source_entries PRIMARY KEY (task_id),
    CONSTRAINT uq_source_entries_key UNIQUE (source, key)
);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON source_entries DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE source_gates (
    source text NOT NULL,
    reported_at timestamp with time zone NOT NULL,
    watched_at timestamp with time zone NOT NULL,
    held_until timestamp with time zone NOT NULL,
    open_until timestamp with time zone,
    process text,
    storage text,
    CONSTRAINT pk_source_gates PRIMARY KEY (source)
);

CREATE TABLE sources (
    name text NOT NULL,
    scope jsonb NOT NULL,
    holder text NOT NULL,
    lease_until timestamp with time zone NOT NULL,
    version bigint NOT NULL,
    compared_at timestamp with time zone NOT NULL,
    error text,
    problem text,
    problem_since timestamp with time zone,
    released_at timestamp with time zone,
    on_broker jsonb NOT NULL DEFAULT '[]'::jsonb,
    scheduler text,
    sent_until timestamp with time zone,
    CONSTRAINT pk_sources PRIMARY KEY (name)
);

CREATE TABLE survey (
    id smallint NOT NULL,
    offers jsonb NOT NULL DEFAULT '{}'::jsonb,
    stale_queues jsonb NOT NULL DEFAULT '["*"]'::jsonb,
    checked_name text NOT NULL DEFAULT '',
    failing_digest text,
    notified jsonb NOT NULL,
    known_offers jsonb NOT NULL DEFAULT '{}'::jsonb,
    passes jsonb NOT NULL DEFAULT '[]'::jsonb,
    unserved_queues jsonb NOT NULL DEFAULT '[]'::jsonb,
    CONSTRAINT ck_survey_one_row CHECK ((id = 1)),
    CONSTRAINT pk_survey PRIMARY KEY (id)
);

CREATE TABLE targets (
    name text NOT NULL,
    queue text NOT NULL,
    signature text NOT NULL,
    documentation text NOT NULL,
    last_seen_at timestamp with time zone NOT NULL,
    duration interval,
    parameters jsonb,
    is_async boolean NOT NULL DEFAULT false,
    is_batchable boolean NOT NULL DEFAULT true,
    is_supervised boolean NOT NULL DEFAULT false,
    own_time_limit integer,
    own_max_attempts integer,
    processor_seconds double precision,
    load double precision,
    CONSTRAINT pk_targets PRIMARY KEY (name)
);

CREATE TABLE task_terms (
    task_id uuid NOT NULL,
    terms integer[] NOT NULL,
    CONSTRAINT pk_task_terms PRIMARY KEY (task_id)
);
CREATE INDEX ix_task_terms_terms ON task_terms USING gin (terms) WITH (gin_pending_list_limit='512');
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON task_terms DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE task_versions (
    task_id uuid NOT NULL,
    version integer NOT NULL,
    definition jsonb NOT NULL,
    predecessor_id uuid,
    replacement jsonb NOT NULL,
    replaced_at timestamp with time zone NOT NULL,
    replaced_by text NOT NULL,
    CONSTRAINT pk_task_versions PRIMARY KEY (task_id, version)
);
CREATE INDEX ix_task_versions_replaced_at ON task_versions (replaced_at);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON task_versions DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE tasks (
    id uuid NOT NULL,
    bucket smallint NOT NULL,
    name text NOT NULL,
    description text NOT NULL,
    labels jsonb NOT NULL,
    target text NOT NULL,
    args jsonb NOT NULL,
    kwargs jsonb NOT NULL,
    queue text NOT NULL,
    priority smallint NOT NULL,
    schedule jsonb NOT NULL,
    starts_at timestamp with time zone,
    ends_at timestamp with time zone,
    max_runs integer,
    jitter interval NOT NULL,
    overlap text NOT NULL,
    catchup_policy text NOT NULL,
    catchup_window interval,
    max_attempts integer NOT NULL,
    backoff interval NOT NULL,
    backoff_max interval NOT NULL,
    backoff_jitter boolean NOT NULL,
    timeout interval NOT NULL,
    state text NOT NULL,
    note text,
    next_run_at timestamp with time zone,
    last_run_at timestamp with time zone,
    run_count integer NOT NULL,
    created_at timestamp with time zone NOT NULL,
    updated_at timestamp with time zone NOT NULL,
    version integer NOT NULL,
    synced_version integer NOT NULL,
    auto_pause_reason text,
    pause_after_failures integer,
    created_by text,
    notify jsonb,
    "limit" text,
    max_lost integer,
    call_id text,
    call text,
    expires interval,
    message_headers jsonb NOT NULL DEFAULT '{}'::jsonb,
    message_priority smallint,
    sent_by text NOT NULL DEFAULT 'punctual',
    predecessor_id uuid,
    inherited_timezone text,
    resumes_at timestamp with time zone,
    skips jsonb,
    calendar_name text,
    calendar_version timestamp with time zone,
    calendar_fired_until timestamp with time zone,
    maintenance text,
    resumed_at timestamp with time zone,
    slot_history text,
    disabled_reason text,
    is_also_paused boolean NOT NULL DEFAULT false,
    wait_scope jsonb,
    celery_retries boolean NOT NULL DEFAULT false,
    default_timeout interval,
    next_maintenance text,
    CONSTRAINT ck_tasks_catchup_policy CHECK ((catchup_policy = ANY (ARRAY['latest', 'all', 'none']))),
    CONSTRAINT ck_tasks_overlap CHECK ((overlap = ANY (ARRAY['allow', 'skip', 'queue', 'cancel']))),
    CONSTRAINT ck_tasks_sent_by CHECK ((sent_by = ANY (ARRAY['punctual', 'app']))),
    CONSTRAINT ck_tasks_state CHECK ((state = ANY (ARRAY['active', 'paused', 'completed', 'deleted']))),
    CONSTRAINT pk_tasks PRIMARY KEY (id)
);
CREATE INDEX ix_tasks_auto_paused ON tasks (updated_at)
    WHERE (auto_pause_reason IS NOT NULL);
CREATE INDEX ix_tasks_calendar ON tasks (calendar_name, calendar_version)
    WHERE ((calendar_name IS NOT NULL) AND (state = ANY (ARRAY['active', 'paused'])));
CREATE INDEX ix_tasks_call_id ON tasks (call_id)
    WHERE (call_id IS NOT NULL);
CREATE INDEX ix_tasks_channels ON tasks (((notify -> 'channels')), id)
    WHERE ((state = 'active') AND ((notify -> 'channels') <> '[]'::jsonb));
CREATE INDEX ix_tasks_completed_at ON tasks (GREATEST(updated_at, last_run_at), id)
    WHERE ((state = 'completed') AND ((labels ->> 'owner') IS NULL));
CREATE INDEX ix_tasks_created ON tasks (created_at, id);
CREATE INDEX ix_tasks_created_by ON tasks (created_by)
    WHERE ((created_by IS NOT NULL) AND (state = ANY (ARRAY['active', 'paused'])));
CREATE INDEX ix_tasks_deleted ON tasks (name)
    WHERE (state = 'deleted');
CREATE INDEX ix_tasks_deleted_at ON tasks (updated_at, id)
    WHERE (state = 'deleted');
CREATE INDEX ix_tasks_due ON tasks (next_run_at, id)
    WHERE (state = 'active');
CREATE INDEX ix_tasks_followers ON tasks (predecessor_id)
    WHERE ((predecessor_id IS NOT NULL) AND (state = ANY (ARRAY['active', 'paused'])));
CREATE INDEX ix_tasks_groups ON tasks (queue, state, target, id)
    WHERE ((state = ANY (ARRAY['active', 'paused'])) AND (NOT (target ~~ 'punctual.%')));
CREATE INDEX ix_tasks_idle ON tasks (id)
    WHERE ((state = 'active') AND (calendar_name IS NOT NULL) AND (next_run_at IS NULL));
CREATE INDEX ix_tasks_listed ON tasks (name, created_at)
    WHERE (state <> 'deleted');
CREATE INDEX ix_tasks_maintenance ON tasks ("left"(note, 200))
    WHERE ((maintenance IS NOT NULL) AND (state = 'paused'));
CREATE INDEX ix_tasks_noted ON tasks (state)
    WHERE (note IS NOT NULL);
CREATE INDEX ix_tasks_reported ON tasks (id)
    WHERE (notify ? 'runs');
CREATE INDEX ix_tasks_resuming ON tasks (resumes_at)
    WHERE ((resumes_at IS NOT NULL) AND (state = 'paused'));
CREATE INDEX ix_tasks_slow_after ON tasks (id)
    WHERE (notify ? 'slow_after');
CREATE INDEX ix_tasks_state ON tasks (state, created_at, id)
    WHERE (state <> 'active');
CREATE INDEX ix_tasks_system ON tasks (target)
    WHERE (target ~~ 'punctual.%');
CREATE INDEX ix_tasks_unsynced ON tasks (bucket, next_run_at)
    WHERE (version <> synced_version);
CREATE UNIQUE INDEX uq_tasks_name ON tasks (name)
    WHERE ((state = ANY (ARRAY['active', 'paused'])) OR ((state = 'completed') AND (target ~~ 'punctual.%')));
CREATE TRIGGER delete_terms AFTER DELETE ON tasks REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION store_task_terms();
CREATE TRIGGER insert_terms AFTER INSERT ON tasks REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION store_task_terms();
CREATE TRIGGER insert_unchecked AFTER INSERT ON tasks REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION note_unchecked_tasks();
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON tasks DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();
CREATE TRIGGER update_terms AFTER UPDATE OF id, name, description, labels, target, args, kwargs, queue ON tasks
    FOR EACH ROW EXECUTE FUNCTION store_task_terms();
CREATE TRIGGER update_unchecked AFTER UPDATE OF version, updated_at, target, args, kwargs, queue ON tasks
    FOR EACH ROW EXECUTE FUNCTION note_unchecked_tasks();

CREATE TABLE unchecked_tasks (
    task_id uuid NOT NULL,
    change uuid NOT NULL,
    CONSTRAINT pk_unchecked_tasks PRIMARY KEY (task_id, change)
);
CREATE CONSTRAINT TRIGGER recount AFTER INSERT ON unchecked_tasks DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (random() < 0.01::double precision AND (pg_stat_get_live_tuples(new.tableoid) + pg_stat_get_xact_tuples_inserted(new.tableoid) - pg_stat_get_xact_tuples_deleted(new.tableoid)) >= 200) EXECUTE FUNCTION recount_own_table();

CREATE TABLE vanished_nodes (
    name text NOT NULL,
    kind text NOT NULL,
    started_at timestamp with time zone NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    queues jsonb NOT NULL,
    known_hosts jsonb NOT NULL,
    CONSTRAINT pk_vanished_nodes PRIMARY KEY (name)
);

CREATE TABLE write_probe (
    id smallint NOT NULL,
    written_at timestamp with time zone NOT NULL,
    outage_from timestamp with time zone,
    outage_until timestamp with time zone,
    CONSTRAINT ck_write_probe_one_row CHECK ((id = 1)),
    CONSTRAINT pk_write_probe PRIMARY KEY (id)
);
