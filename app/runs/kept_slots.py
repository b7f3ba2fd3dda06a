"""Slots that `catchup: all` keeps while the workers are down, and until the task has caught up.

They are held, and start one after the other. A task with nothing to catch up follows its overlap policy, so a slow run
or a busy worker begins no backlog.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from uuid import UUID

from sqlalchemy import Uuid, or_, select, text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.enums import Catchup, Overlap, Reason
from app.models import Run, TaskLike
from app.monitoring import nodes, offers
from app.runs import expiry
from app.schedules import policies
from punctual import schedule_types

CLAIM_TIME = timedelta(seconds=0.25)
"""Time in which a worker with room claims a run. If it takes longer, that worker is busy with other runs."""

MIN_WAIT = timedelta(seconds=0.25)
"""A run has waited for an earlier one if that ended more than this after the firing. Firing takes some time itself."""

MAX_OUTCOMES = 1_000
"""Held runs of a follower. One backfill of its predecessor or one outage may bring that many outcomes at once."""


def find_keeping(session: Session, open_tasks: Sequence[TaskLike]) -> set[UUID]:
    """Return those of these tasks with open runs that keep a due slot, despite their overlap policy."""
    task_ids = _may_keep(open_tasks)
    if not task_ids:
        return set()
    served = offers.by_queue(session, db.now(session))
    without_target = [task.id for task in open_tasks if offers.is_missing(task.target, served.get(task.queue, ()))]
    parameters = db.table_values("wanted", id=task_ids)
    parameters |= {"unconnected_queues": nodes.unconnected_queues(session), "without_target": without_target}
    return set(db.execute(session, _FIND_KEEPING, parameters).scalars())


def skip_oldest(session: Session, now: datetime, tasks: Sequence[TaskLike]) -> None:
    """Skip the kept slots and held outcomes that are older than the catch-up window, or too many."""
    task_ids = _may_keep(tasks) | {task.id for task in tasks if schedule_types.of(task.schedule).has_upstream}
    if not task_ids:
        return
    skipped = db.execute(session, _SKIP_OLDEST, db.table_values("wanted", id=task_ids) | {"now": now}).all()
    expiry.report_skipped(session, skipped, Reason.MISSED, "A run waited for longer than its catch-up policy allows.")


def keeps_together(task: TaskLike, due: Sequence[policies.DueSlot]) -> bool:
    """Return whether these slots form a line, because a beat has fallen behind and fires them at once."""
    return len(due) > 1 and task.id in _may_keep([task])


def _may_keep(tasks: Sequence[TaskLike]) -> set[UUID]:
    """Return the tasks whose policies keep slots. With `cancel`, each slot replaces the waiting run."""
    return {
        task.id
        for task in tasks
        if task.catchup_policy == Catchup.ALL and task.overlap in {Overlap.SKIP, Overlap.QUEUE}
    }


# SQL statements, built once at import. Only a worker that executes something sends heartbeats. A worker that started
# after the run was sent has just ended the outage. The run of an app that is not connected may have started.
_IS_RECENT = f"> statement_timestamp() - {db.interval(nodes.MAX_SILENCE)}"
_SERVES_QUEUE = nodes.serves("runs.queue")
_IS_UNDER_WAY = text(f"""
    CASE
        WHEN runs.waits_for = 'run' THEN false
        WHEN runs.queue = ANY (:unconnected_queues) THEN true
        WHEN runs.state = 'running' THEN runs.lease_until > statement_timestamp()
            OR EXISTS (SELECT FROM heartbeats WHERE worker = runs.worker AND seen_at {_IS_RECENT})
            OR runs.heartbeat_at {_IS_RECENT}
        WHEN runs.task_id = ANY (CAST(:without_target AS uuid[])) THEN false
        WHEN runs.waits_for = 'limit' OR runs.state = 'retrying' THEN EXISTS (SELECT FROM nodes WHERE {_SERVES_QUEUE})
        ELSE EXISTS (
            SELECT FROM nodes
            LEFT JOIN heartbeats ON heartbeats.worker = nodes.name,
            coalesce(runs.published_at, runs.fired_at) AS sent_at
            WHERE {_SERVES_QUEUE}
                AND nodes.started_at < sent_at
                AND CASE kind WHEN 'app' THEN nodes.seen_at ELSE heartbeats.seen_at END
                    > sent_at + {db.interval(CLAIM_TIME)}
        )
    END
""")  # noqa: S608 - constants
_IS_IN_LINE = f"trigger = 'schedule' AND priority IS DISTINCT FROM {run_conditions.LOWEST_PRIORITY}"  # no bulk retry

# A task catches up if an open run was missed, or the newest has joined a longer line than its overlap policy permits.
# `ahead` is the nearest earlier run that must have ended by then: with `queue`, one run may wait for another.
_IS_CATCHING_UP = text(f"""
    EXISTS (
        SELECT FROM (
            SELECT scheduled_for, fired_at, max(fired_at - scheduled_for) OVER () AS longest_delay FROM runs
            WHERE task_id BETWEEN wanted.id AND wanted.id AND finished_at IS NULL AND {_IS_IN_LINE}
            ORDER BY fired_at DESC, scheduled_for DESC LIMIT 1
        ) AS newest
        WHERE longest_delay > {db.interval(policies.START_TOLERANCE)} OR (
            SELECT coalesce(ahead.finished_at > newest.fired_at + {db.interval(MIN_WAIT)}, true)
            FROM runs AS ahead
            WHERE ahead.task_id = wanted.id AND ahead.scheduled_for < newest.scheduled_for
                AND {_IS_IN_LINE} AND (state NOT IN ('skipped', 'cancelled') OR {run_conditions.IS_DONE})
            ORDER BY ahead.scheduled_for DESC
            LIMIT 1 OFFSET (SELECT count(*) FROM tasks WHERE tasks.id = wanted.id AND overlap = 'queue')
        )
    )
""")  # noqa: S608 - constants
_wanted = db.parameter_table("wanted", id=Uuid())
_HAS_NO_WORKER = ~run_conditions.open_runs(Run, _wanted.c.id).where(_IS_UNDER_WAY).exists()
_FIND_KEEPING = select(_wanted.c.id).where(or_(_HAS_NO_WORKER, _IS_CATCHING_UP))

# This races with `publish_held`. The UPDATE checks the locked row again, so a run that was sent meanwhile stays.
_SKIP_OLDEST = text(f"""
    WITH oldest AS (
        SELECT held.id, slot
        FROM unnest(CAST(:wanted_id AS uuid[])) AS wanted (id)
        JOIN tasks ON tasks.id = wanted.id,
        LATERAL (
            SELECT id, scheduled_for AS slot, coalesce(due_at, scheduled_for) AS due_at,
                row_number() OVER (ORDER BY scheduled_for DESC) AS position
            FROM runs
            WHERE task_id BETWEEN wanted.id AND wanted.id AND waits_for = 'run' AND NOT {run_conditions.IS_MANUAL_RETRY}
        ) AS held
        WHERE position > CASE WHEN predecessor_id IS NULL THEN {policies.MAX_CATCHUP} ELSE {MAX_OUTCOMES} END
            OR held.due_at < :now - greatest(catchup_window, {db.interval(policies.START_TOLERANCE)})
                AND catchup_window IS NOT NULL
        ORDER BY held.id -- the order of locks, see `db.lock_rows`
    )
    UPDATE runs SET state = 'skipped', reason = 'missed', waits_for = NULL, finished_at = :now
    FROM oldest
    WHERE runs.id = oldest.id AND scheduled_for = slot AND CASE WHEN scheduled_for = slot THEN waits_for = 'run' END
    RETURNING runs.id, task_id, scheduled_for, attempt, runs.queue, 'run' AS waits_for
""")  # noqa: S608 - constants
