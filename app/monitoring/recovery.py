"""Closes incidents once a later run shows that the task works again.

A chore checks the runs since the last problem of each open incident. So runs themselves need not check for incidents.
"""

from datetime import timedelta
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.enums import WITHOUT_TASK
from app.monitoring import machines, nodes, slow_runs
from app.monitoring.incidents import CALL_FAILED_LAST, REOPEN_WITHIN
from app.monitoring.statistics import rollups
from app.schedules import policies
from punctual import schedule_types

EXPIRY = timedelta(days=1)
"""If a task is completed, its incident expires this long after the last problem, because no further slot can show a
recovery. It does not expire while its late run waits."""

PUNCTUAL_FOR = timedelta(minutes=5)
"""Time without a late run in a queue after which a single delay is over, even if its task has not run again."""

BATCH = 1_000
"""Maximum number of incidents that one transaction checks."""

# After a failed call, a success counts only once its own calls have had time to fail: as long as the failed call took,
# and REOPEN_WITHIN more. Otherwise each run would close the incident, and its calls would open it again.
# The wait is at most a day, because a call may have a countdown of weeks, and an open incident hides new failures.
_CALLS_HAVE_SUCCEEDED = f"""
    attempt_started_at > incidents.last_seen_at
    AND finished_at < statement_timestamp() - interval '{REOPEN_WITHIN.total_seconds()} seconds' - (
        SELECT least(greatest(incidents.last_seen_at - max(caller.finished_at), interval '0'), interval '24 hours')
        FROM runs AS caller
        WHERE caller.task_id = incidents.task_id AND caller.scheduled_for = incidents.last_slot
    )
"""  # noqa: S608 - constants

HAS_SUCCEEDED = f"""
    EXISTS (
        SELECT FROM runs
        WHERE task_id = incidents.task_id
            AND scheduled_for >= incidents.last_slot
            AND {run_conditions.IS_DONE}
            AND finished_at > incidents.last_seen_at
            AND (NOT {CALL_FAILED_LAST} OR {_CALLS_HAVE_SUCCEEDED})
    )
"""
"""The SQL condition that a run has succeeded, or had nothing to do, since the last failure of an incident."""

HAS_UNSTARTED_RUN = """
    (incidents.kind = 'late' AND EXISTS (
        SELECT FROM runs
        WHERE task_id = incidents.task_id
            AND scheduled_for >= incidents.scheduled_for -- a newer run may have replaced the late one
            AND started_at IS NULL
            AND finished_at IS NULL
    ))
"""
"""The SQL condition that a late run of an incident still waits for its start."""


def close(session: Session, after: UUID | None = None) -> tuple[UUID | None, int]:
    """Close incidents whose task has recovered, was deleted, or has no further slots.

    Check the open incidents with ids after `after`. Return the id to continue from, or None at the end, and the number
    of closed incidents. If a new problem is reported meanwhile, `occurrences` has changed and the incident stays open.
    """
    parameters = {
        "after": after or UUID(int=0),
        "limit": BATCH,
        "unconnected_queues": nodes.unconnected_queues(session),
    }
    # with a year of partitions, planning takes 25 times as long as executing
    db.join_by_key(session, reuses_plans=True)
    rows = db.execute(session, _FIND_RESOLUTIONS, parameters).all()
    ended_incidents = [row for row in rows if row.resolution is not None]
    closed = 0
    if ended_incidents:
        arrays = db.table_values(
            "ended",
            id=(row.id for row in ended_incidents),
            occurrences=(row.occurrences for row in ended_incidents),
            resolution=(row.resolution for row in ended_incidents),
        )
        closed = db.execute(session, _CLOSE, arrays).rowcount
    if lessened := [row for row in rows if row.only_calls_fail]:
        arrays = db.table_values("seen", id=(row.id for row in lessened), count=(row.occurrences for row in lessened))
        db.execute(session, _LESSEN, arrays)
    return rows[-1].id if len(rows) == BATCH else None, closed


_TYPES_WITHOUT_SLOTS = ", ".join(f"'{name}'" for name in schedule_types.names(lambda each: not each.has_slots))
_WITHOUT_TASK = ", ".join(f"'{subject}'" for subject in WITHOUT_TASK)

_HAS_SETTLED = """(
    incidents.reopened = 0 OR incidents.last_seen_at < statement_timestamp() - CAST(:reopen_within AS interval)
)"""

# The late runs have ended, and the queue is punctual again. A task that was also late before this incident must show a
# punctual run instead, because its incident would otherwise open and close with each run. The same applies if the late
# run has expired. Recent incidents are ruled out first, so that a large outage does not compute `late_queues`.
_DELAY_IS_OVER = f"""
    incidents.reopened = 0
    AND incidents.last_seen_at < statement_timestamp() - CAST(:punctual_for AS interval)
    AND tasks.queue NOT IN (SELECT queue FROM late_queues)
    AND tasks.queue NOT IN ({nodes.UNSERVED_QUEUES})
    AND NOT EXISTS (
        SELECT FROM runs
        WHERE task_id = incidents.task_id AND finished_at IS NULL AND scheduled_for <= incidents.last_slot
    )
    AND NOT EXISTS (
        SELECT FROM runs
        WHERE task_id = incidents.task_id
            AND scheduled_for = incidents.last_slot
            AND (
                reason = 'expired'
                OR coalesce(started_at, finished_at) > statement_timestamp() - CAST(:punctual_for AS interval)
            )
    )
    AND (
        SELECT {rollups.CONDITIONS["on_time"]}
        FROM runs
        WHERE task_id = incidents.task_id AND scheduled_for < incidents.scheduled_for AND {rollups.STARTED}
        ORDER BY scheduled_for DESC
        LIMIT 1
    ) IS NOT FALSE
"""  # noqa: S608 - constants

# Failed calls keep an incident open. It must lose its graver subject, or the next failed run would not be notified.
# REOPEN_WITHIN keeps a task that fails every other minute from a notification for each failure.
_ONLY_CALLS_FAIL = f"""
    incidents.subject = 'failed_run'
    AND {CALL_FAILED_LAST}
    AND NOT incidents.notify_pending
    AND incidents.run_failed_at < statement_timestamp() - CAST(:reopen_within AS interval)
    AND EXISTS (
        SELECT FROM runs
        WHERE task_id = incidents.task_id
            AND scheduled_for >= least(incidents.last_slot, incidents.run_failed_at)
            AND {run_conditions.IS_DONE}
            AND finished_at > incidents.run_failed_at
    )
"""

# A late run of an app that is not connected counts as on time if it was fired on time, because its start is unknown.
_FIND_RESOLUTIONS = text(f"""
    WITH late_queues AS MATERIALIZED (
        SELECT DISTINCT (SELECT queue FROM tasks WHERE id = task_id) AS queue
        FROM incidents
        WHERE closed_at IS NULL
            AND kind = 'late'
            AND subject = 'late_run' -- a held or slow run says nothing about the queue
            AND last_seen_at > statement_timestamp() - CAST(:punctual_for AS interval)
    )
    SELECT
        incidents.id,
        incidents.occurrences,
        CASE
            WHEN incidents.subject IN ({_WITHOUT_TASK}) THEN
                CASE WHEN {_HAS_SETTLED} OR incidents.due_resolution = 'expired' THEN incidents.due_resolution END
            WHEN tasks.state = 'deleted' THEN 'task_deleted'
            WHEN {slow_runs.HAS_SLOW_RUN} THEN NULL
            WHEN {_HAS_SETTLED}
                AND CASE incidents.kind
                    WHEN 'failed' THEN {HAS_SUCCEEDED}
                    WHEN 'late' THEN (incidents.slow_at IS NOT NULL AND incidents.last_slot IS NULL) OR EXISTS (
                        SELECT FROM runs
                        WHERE task_id = incidents.task_id
                            AND scheduled_for >= incidents.last_slot
                            AND (
                                {rollups.CONDITIONS["on_time"]}
                                OR (
                                    queue = ANY (:unconnected_queues)
                                    AND fired_at <= {rollups.DUE_AT} + CAST(:tolerance AS interval)
                                )
                            )
                    ) OR (
                        tasks.next_run_at IS NULL
                        AND (tasks.predecessor_id IS NULL OR tasks.state = 'completed')
                        AND NOT EXISTS (
                            SELECT FROM runs
                            WHERE task_id = incidents.task_id AND finished_at IS NULL AND started_at IS NULL
                        )
                    ) OR ({_DELAY_IS_OVER})
                    WHEN 'missed' THEN EXISTS (
                        SELECT FROM runs
                        WHERE task_id = incidents.task_id
                            AND scheduled_for >= incidents.last_slot
                            AND fired_at <= {rollups.DUE_AT} + CAST(:tolerance AS interval)
                            AND (trigger = 'schedule' OR tasks.schedule ->> 'type' IN ({_TYPES_WITHOUT_SLOTS}))
                            AND missed = 0
                            AND reason IS DISTINCT FROM 'missed'
                            -- an outcome that a follower has left out shows no recovery
                            AND (caused_by IS NULL OR state <> 'skipped' OR reason = 'nothing_to_do')
                            -- a run with a deadline may still expire
                            AND (expires_at IS NULL OR started_at IS NOT NULL OR state IN ('succeeded', 'failed'))
                            AND reason IS DISTINCT FROM 'expired'
                            -- a newer run may still replace a run that waits for a worker or a joined machine
                            AND (started_at IS NOT NULL OR queue NOT IN (SELECT queue FROM {machines.READERS}))
                            AND (started_at IS NOT NULL OR queue NOT IN ({nodes.UNSERVED_QUEUES}))
                    )
                    WHEN 'paused' THEN tasks.state <> 'paused'
                END
                THEN 'recovered'
            WHEN incidents.kind <> 'paused'
                AND tasks.state = 'completed'
                AND incidents.last_seen_at < statement_timestamp() - CAST(:expiry AS interval)
                AND NOT {HAS_UNSTARTED_RUN}
                THEN 'expired'
        END AS resolution,
        {_ONLY_CALLS_FAIL} AS only_calls_fail
    FROM incidents
    LEFT JOIN tasks ON tasks.id = incidents.task_id
    -- With a range of ids, PostgreSQL might read the primary key, and so all closed incidents. `coalesce` hides it.
    WHERE incidents.id = ANY (ARRAY(SELECT id FROM incidents WHERE closed_at IS NULL AND coalesce(id > :after, false)))
    ORDER BY incidents.id
    LIMIT :limit
""").bindparams(  # noqa: S608 - constants
    reopen_within=REOPEN_WITHIN,
    tolerance=policies.START_TOLERANCE,
    expiry=EXPIRY,
    punctual_for=PUNCTUAL_FOR,
)

# Skip incidents that another transaction is reporting, to avoid deadlocks. `IS TRUE` makes PostgreSQL hash the locked
# rows once. As a join, it would lock them again for each incident if its statistics show few open ones.
_CLOSE = text("""
    UPDATE incidents
    SET closed_at = statement_timestamp(),
        resolution = ended.resolution,
        changed_at = statement_timestamp(),
        -- a pending start is notified even if the task is deleted. A start that was held back has no end to notify
        notified = CASE WHEN NOT incidents.notify_pending THEN incidents.notified END,
        notify_pending = incidents.notify_pending
            OR incidents.notified IS NOT DISTINCT FROM 'opened' AND ended.resolution <> 'expired'
    FROM unnest(
        CAST(:ended_id AS uuid[]),
        CAST(:ended_occurrences AS integer[]),
        CAST(:ended_resolution AS text[])
    ) AS ended (id, occurrences, resolution)
    WHERE incidents.id = ended.id
        AND incidents.occurrences = ended.occurrences
        AND incidents.closed_at IS NULL
        AND (incidents.id IN (
            SELECT id FROM incidents WHERE id = ANY (CAST(:ended_id AS uuid[])) FOR UPDATE SKIP LOCKED
        )) IS TRUE
""")

# A run may have failed since the check. That has changed `occurrences`, or still locks the incident.
_LESSEN = text("""
    UPDATE incidents SET subject = 'failed_call', cause = NULL, cause_code = NULL
    WHERE id = ANY (ARRAY(
        SELECT id
        FROM unnest(CAST(:seen_id AS uuid[]), CAST(:seen_count AS integer[])) AS seen (id, occurrences)
        JOIN incidents USING (id, occurrences)
        FOR UPDATE OF incidents SKIP LOCKED
    ))
""")
