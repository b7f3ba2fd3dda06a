"""The function of a call in the search terms, instead of its Python.

Revision ID: 0150
"""

from alembic import op

revision = "0150"
down_revision = "0149"
branch_labels = None
depends_on = None

# The function of revision 0134, with one more case. No earlier release has stored a call, so all terms stay valid.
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
    $$
"""


def upgrade() -> None:
    op.execute(COMPUTE)


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")
