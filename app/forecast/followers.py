"""The followers that are expected to run, each with the first task of its chain."""

from collections.abc import Sequence
from uuid import UUID

from sqlalchemy import ARRAY, Double, Subquery, Text, Uuid, bindparam, column, text
from sqlalchemy.dialects.postgresql import TIMESTAMP

# A forecast assumes that runs succeed, so it leaves out tasks that follow a failure. `delay` is the usual duration of
# the earlier tasks. A slot runs only if no task up to the follower is paused or skips it.
_CHAINS = text("""
        WITH RECURSIVE followers AS (
            SELECT id, predecessor_id, resumes_at, starts_at, ends_at, skips, coalesce(seconds, 0) AS wait
            FROM tasks LEFT JOIN durations ON durations.task_id = predecessor_id
            WHERE id = ANY (:chained) AND coalesce( -- so that PostgreSQL does not use the index of all followers
                predecessor_id IS NOT NULL AND state IN ('active', 'paused')
                    AND (state = 'active' OR resumes_at IS NOT NULL) AND schedule ->> 'on' <> 'failed',
                false
            )
        ), chains AS (
            SELECT id, predecessor_id AS first_id, wait AS delay, greatest(resumes_at, starts_at) AS not_before,
                ends_at, coalesce(skips, '{}') AS skips
            FROM followers
            WHERE (predecessor_id IN (
                SELECT id FROM tasks
                WHERE id = ANY (array(SELECT predecessor_id FROM followers)) AND predecessor_id IS NULL
            )) IS TRUE -- one query per shard and a hash table, whatever PostgreSQL expects of the number of followers
            UNION ALL
            SELECT followers.id, first_id, delay + wait, greatest(not_before, resumes_at, starts_at),
                least(chains.ends_at, followers.ends_at), chains.skips || coalesce(followers.skips, '{}')
            FROM chains JOIN followers ON predecessor_id = chains.id
        )
        SELECT id, first_id, delay, not_before, ends_at, skips FROM chains
    """).columns(
    column("id", Uuid),
    column("first_id", Uuid),
    column("delay", Double),
    column("not_before", TIMESTAMP(timezone=True)),
    column("ends_at", TIMESTAMP(timezone=True)),
    column("skips", Text),
)


def chains(task_ids: Sequence[UUID]) -> Subquery:
    """Return the chains of some tasks, which must include all tasks before them."""
    return _CHAINS.bindparams(bindparam("chained", task_ids, ARRAY(Uuid))).subquery("chain")
