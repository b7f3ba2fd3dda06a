"""The program after `bash -o pipefail -c` in the search terms.

Revision ID: 0134
"""

from uuid import UUID

from alembic import op

revision = "0134"
down_revision = "0133"
branch_labels = None
depends_on = None

# The function of revision 0115, with one more case. It only adds terms, so the previous release finds the same tasks.
COMPUTE = """
CREATE OR REPLACE FUNCTION compute_task_terms(ids uuid[]) RETURNS TABLE (task_id uuid, terms integer[])
    LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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
    $$
"""

# The trigger writes the terms. It holds the lock of the task, so it cannot overwrite those of a newer change.
RENEW_TERMS = """
    WITH batch AS (
        SELECT id FROM tasks WHERE id > %s ORDER BY id LIMIT 500
    ), renewed AS (
        UPDATE tasks SET target = target
        WHERE id = ANY (ARRAY(
            SELECT id FROM tasks
            WHERE id = ANY (ARRAY(SELECT id FROM batch)) AND target = 'shell.run' AND kwargs #>> '{argv,1}' = '-o'
            ORDER BY id
            FOR NO KEY UPDATE
        ))
    )
    SELECT id FROM batch ORDER BY id DESC LIMIT 1
"""


def upgrade() -> None:
    op.get_bind().exec_driver_sql(COMPUTE)
    with op.get_context().autocommit_block():
        after = UUID(int=0)
        while after is not None:
            after = op.get_bind().exec_driver_sql(RENEW_TERMS, (after,)).scalar()


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
