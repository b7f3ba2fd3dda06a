"""Skips the older scheduled runs that wait for absent machines, because they would all start together at the return.

Only `overlap: allow` lets such runs pile up. Firing knows nothing of this, so a burst needs no further statement.
"""

from datetime import datetime

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import Reason
from app.monitoring import canary_runs, causes, machines, nodes
from app.runs import absent_workers, expiry
from punctual import schedule_types

BATCH = 500

NOTE = "Only the newest run waits for the machine."


def skip_older(session: Session, now: datetime) -> int:
    """Skip a batch of runs that a newer run of their task replaces. Return their number."""
    since = now - absent_workers.MIN_ABSENCE
    count = 0
    for unread in db.execute(session, _UNREAD_QUEUES, {"since": since}).all():
        # An ordinary worker may read the queue too. While it restarts, only the canary shows that.
        if unread.queue in settings.load().external_queues or canary_runs.has_run(session, unread.queue, since):
            continue
        db.join_by_key(session)
        values = {"queue": unread.queue, "since": since, "has_connected": unread.has_connected, "limit": BATCH - count}
        skipped = db.execute(session, _SKIP_OLDER, values).all()
        expiry.report_skipped(session, skipped, Reason.MISSED, NOTE, causes.absence_cause(unread.names))
        count += len(skipped)
    return count


_UNREAD_QUEUES = text(f"""
    SELECT queue, array_agg(name ORDER BY name) AS names, max(seen_at) IS NOT NULL AS has_connected
    FROM {machines.READERS}
    WHERE NOT EXISTS (SELECT FROM nodes WHERE {nodes.serves("queue")})
    GROUP BY queue HAVING coalesce(max(seen_at) < :since, true)
    ORDER BY queue
""")  # noqa: S608 - constants

_SERIES = schedule_types.names(lambda each: each.is_recurring and each.has_timetable)

# If no machine has ever connected, the absence has no known start, and counts from the creation of the task. A run
# counts toward `max_runs` as soon as it is fired, so skipping it would complete the task without executing it.
#
# This races with the claims of a machine that returns. The lock checks the state again, so a claimed run stays. It also
# races with firing: if the machine returns before the next turn, a new run and its predecessor both start.
_SKIP_OLDER = text(f"""
    WITH waiting AS MATERIALIZED (
        SELECT id, scheduled_for AS slot, task_id,
            scheduled_for < max(scheduled_for) OVER (PARTITION BY task_id) AS is_older
        FROM runs
        WHERE state IN ('pending', 'queued') AND queue = :queue AND waits_for IS DISTINCT FROM 'resume'
            AND trigger = 'schedule' AND caused_by IS NULL
            AND started_at IS NULL AND NOT {run_conditions.IS_MANUAL_RETRY}
    ), older AS MATERIALIZED (
        SELECT id, slot FROM waiting
        WHERE is_older AND (
            SELECT overlap = 'allow' AND catchup_policy <> 'all' AND max_runs IS NULL AND queue = :queue
                AND schedule ->> 'type' = ANY (CAST(:series AS text[])) AND (:has_connected OR created_at < :since)
            FROM tasks WHERE tasks.id = task_id
        )
        ORDER BY slot LIMIT :limit
    ), locked AS MATERIALIZED (
        SELECT older.* FROM older, LATERAL (
            SELECT FROM runs
            WHERE runs.id = older.id AND scheduled_for = slot
                AND CASE WHEN started_at IS NULL THEN state IN ('pending', 'queued') END
            FOR UPDATE SKIP LOCKED
        ) AS run
    )
    UPDATE runs SET state = 'skipped', reason = 'missed', waits_for = NULL, finished_at = statement_timestamp()
    FROM locked WHERE runs.id = locked.id AND scheduled_for = slot
    RETURNING runs.id, task_id, scheduled_for, attempt
""").bindparams(series=_SERIES)  # noqa: S608 - constants
