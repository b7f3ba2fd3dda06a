"""Deadlines of runs. No attempt starts after `expires_at`, which is the slot plus the `expires` of the task.

The claim refuses a run after its deadline, and the chore `end_expired` ends it. An attempt that has started is never
interrupted. Backfills and runs that a person has retried have no deadline.
"""

import json
from collections import defaultdict
from collections.abc import Sequence
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, case, func, or_, select, text, update
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import CLAIMABLE, WAITING, IncidentKind, Reason, RunState, Trigger
from app.messages import EXTERNAL_GRACE, MAX_APP_ABSENCE, RunReference
from app.models import Run, Task
from app.monitoring import causes, incidents, nodes
from app.runs import attempts, events
from app.runs.attempts import external, failures

BATCH = 500

STOPPED_ERROR = attempts.LOST_ERROR | {"message": "Its worker was stopped, and the run expired before another attempt."}

NOTE = "A run expired before it could start."

IS_EXPIRED = run_conditions.in_state(*WAITING) & (Run.expires_at < func.statement_timestamp())
"""Selects waiting runs whose deadline has passed."""


def end_expired(session: Session, *, has_read_reports: bool) -> int:
    """End waiting runs whose deadline has passed. Return their number.

    A run that was sent to another app may have started, so it ends only when that app's report is overdue.
    `has_read_reports` means that workers have read all reports that are older than `external.ANSWER_GRACE`.
    """
    is_sent = run_conditions.in_state(*CLAIMABLE) & Run.waits_for.is_(None)
    has_not_started = [~(is_sent & Run.queue.in_(settings.load().external_queues))]
    if has_read_reports:
        has_not_started.append(_is_report_overdue())
    # This races with the claim. Both lock the row and check its state, so only one of them changes the run.
    query = select(Run).join(Task, Task.id == Run.task_id).where(IS_EXPIRED, or_(*has_not_started))
    locked = query.order_by(Run.expires_at).limit(BATCH).with_for_update(of=Run, skip_locked=True)
    runs = session.scalars(locked).all()
    _end(session, runs)
    return len(runs)


def _is_report_overdue() -> ColumnElement[bool]:
    """Return the condition that another app would have reported an attempt that it started before the deadline.

    A connected app reports the start. Any other app answers only at the end, which the task's timeout bounds.
    """
    now = func.statement_timestamp()
    last_start = func.least(Run.expires_at, Run.published_at + EXTERNAL_GRACE)
    is_unanswered = last_start + Task.timeout + external.ANSWER_GRACE < now
    is_unreported = Run.expires_at + external.ANSWER_GRACE + external.MAX_REPORT_DELAY < now
    return case((external.connected_target(MAX_APP_ABSENCE).exists(), is_unreported), else_=is_unanswered)


def end_dropped(session: Session, reference: RunReference) -> bool:
    """End a run whose message another app has dropped as expired, unless its deadline has moved since.

    Return False if the attempt has started or ended.
    """
    query = select(Run).where(
        *run_conditions.is_attempt(reference),
        Run.state.in_(CLAIMABLE),
        Run.queue.in_(settings.load().external_queues),
    )
    run = session.scalars(query.with_for_update()).one_or_none()
    if run is None:
        return False
    if reference.expires_at is None:  # the deadline is the app's own, and Celery reports no problem either
        db.execute(session, _SKIP, run_conditions.attempts_values([reference]))
        events.report_after(session, [reference], RunState.SKIPPED, Reason.EXPIRED)
    elif run.expires_at == reference.expires_at:  # otherwise the message counts as lost, see `app.runs.apps.resends`
        _end(session, [run])
    return True


def update_deadlines(session: Session, task: Task) -> None:
    """Apply the changed `expires` of a task to its open runs, except backfills and runs that a person has retried."""
    deadline = None if task.expires is None else func.coalesce(Run.due_at, Run.scheduled_for) + task.expires
    is_open = (Run.task_id == task.id) & Run.finished_at.is_(None)
    is_due = (Run.trigger != Trigger.BACKFILL) & ~Run.is_manual_retry
    session.execute(update(Run).where(is_open, is_due).values(expires_at=deadline))


def _end(session: Session, runs: Sequence[Run]) -> None:
    if runs:
        report_skipped(session, end_unstarted(session, runs, Reason.EXPIRED), Reason.EXPIRED, NOTE)


def end_unstarted(session: Session, runs: Sequence[Run], reason: Reason) -> list[Run]:
    """End locked runs: as failed if an earlier attempt has failed, otherwise as skipped. Return the skipped ones."""
    by_id = {run.id: run for run in runs}
    values = run_conditions.attempts_values([run_conditions.reference(run) for run in runs])
    db.join_by_key(session)
    failed = db.execute(session, _FAIL, values | {"stopped": json.dumps(STOPPED_ERROR)}).all()
    skipped = [by_id[run_id] for run_id in db.execute(session, _SKIP, values | {"reason": reason}).scalars()]
    failures.report_ended(
        session,
        [
            attempts.Failure(reference=run_conditions.reference(row), reason=Reason(row.reason), error=row.error)
            for row in failed
        ],
    )
    return skipped


def report_skipped(
    session: Session, runs: Sequence[Any], reason: Reason, note: str, cause: causes.Cause | None = None
) -> None:
    """Count runs that waited too long, and report them as missed.

    Without a `cause`, their `waits_for` must be that of the wait.
    """
    if not runs:
        return
    events.report_after(session, [run_conditions.reference(run) for run in runs], RunState.SKIPPED, reason)
    served = nodes.served_queues(session)
    by_task: dict[UUID, list[Any]] = defaultdict(list)
    for run in sorted(runs, key=lambda run: run.scheduled_for):
        by_task[run.task_id].append(run)
    problems = [
        incidents.Problem(
            task_id=task_id,
            run_id=first.id,
            slot=first.scheduled_for,
            last_slot=max(run.scheduled_for for run in (first, *later)),
            count=1 + len(later),
            note=note,
            cause=cause or causes.late_run_cause("held" if first.waits_for else "started", first.queue, served),
        )
        for task_id, (first, *later) in by_task.items()
    ]
    incidents.report(session, IncidentKind.MISSED, problems)


# SQL statements, built once at import. The row of a run describes its current attempt, so a failed run returns to its
# last past one. An attempt that was requeued before it began is no failure.
_FAIL = text(f"""
    UPDATE runs
    SET state = 'failed', finished_at = statement_timestamp(), retry_at = NULL, waits_for = NULL, overflow = NULL,
        attempt = CASE WHEN state = 'retrying' THEN runs.attempt ELSE runs.attempt - 1 END,
        reason = CASE outcome WHEN 'failed' THEN 'error' WHEN 'requeued' THEN 'lost' ELSE outcome END,
        error = coalesce(past.error, CAST(:stopped AS jsonb)), worker = past.worker,
        attempt_started_at = past.started_at, sending = NULL
    FROM unnest({run_conditions.ATTEMPT_ARRAYS}) AS wanted (id, slot, attempt),
    LATERAL (
        SELECT outcome, error, worker, started_at
        FROM attempts
        WHERE run_id = wanted.id AND scheduled_for = slot AND (outcome <> 'requeued' OR started_at IS NOT NULL)
        ORDER BY attempt DESC
        LIMIT 1
    ) AS past
    WHERE runs.id = wanted.id AND scheduled_for = slot
    RETURNING runs.id, task_id, scheduled_for, runs.attempt, reason, runs.error
""")  # noqa: S608 - constants

# A retrying run gets the next number, because `attempts` has its present one, and a person may still execute the run.
_SKIP = text(f"""
    UPDATE runs
    SET state = 'skipped', reason = :reason, finished_at = statement_timestamp(), sending = NULL,
        attempt = CASE WHEN state = 'retrying' THEN runs.attempt + 1 ELSE runs.attempt END,
        retry_at = NULL, waits_for = NULL, overflow = NULL, worker = NULL, lease_until = NULL, heartbeat_at = NULL
    FROM unnest({run_conditions.ATTEMPT_ARRAYS}) AS wanted (id, slot, attempt)
    WHERE runs.id = wanted.id AND scheduled_for = slot AND CASE WHEN runs.attempt = wanted.attempt
        THEN finished_at IS NULL
    END
    RETURNING runs.id
""").bindparams(reason=Reason.EXPIRED.value)  # noqa: S608 - constants
