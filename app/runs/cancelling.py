"""Cancels runs: for a person, for a newer run of their task, or because their task is gone."""

from collections.abc import Collection, Sequence
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from sqlalchemy import (
    case,
    func,
    select,
    update,
)
from sqlalchemy.orm import Session

from app import db, errors
from app.access import audit_log
from app.db import run_conditions
from app.enums import OPEN, WAITING, Action, Reason, RunState
from app.models import Run
from app.runs import manual_retries
from app.telemetry import metrics
from punctual.celery.shared import claims


def cancel(session: Session, now: datetime, run_id: UUID, *, tag: str | None = None) -> Run:
    """Cancel a run. A waiting run never starts. A running one is stopped by its worker, unless it ends first.

    Raise NotFound, PreconditionFailed if the run no longer matches `tag`, or Conflict if it has ended.
    """
    # the lock waits for a claim in progress, so that its result is visible here
    run = session.scalars(select(Run).where(Run.id == run_id).with_for_update()).one_or_none()
    if run is None:
        raise errors.NotFound("There is no such run.")
    run_conditions.require_tag(run, tag)
    if run.state not in OPEN:
        raise errors.Conflict(f"Only a run that has not ended can be cancelled; this one is {run.state}.")
    cancel_locked(session, now, [run])
    return run


def is_waiting(run: Run) -> bool:
    """Return whether no worker executes an open run that this transaction has locked."""
    # an app's next message must claim the run, and the lock makes that claim wait
    is_between_executions = run.claim_id is not None and run.claim_id == claims.ended_id(run.claim_id)
    return run.state in WAITING or is_between_executions


def cancel_locked(session: Session, now: datetime, runs: Sequence[Run]) -> None:
    """Cancel open runs that this transaction has locked. A manual retry that has not started is undone instead."""
    with audit_log.log_changes(session, now, Action.CANCEL, runs):
        restored = manual_retries.undo(session, Run.id.in_(run.id for run in runs))
        if restored:
            session.scalars(select(Run).where(Run.id.in_(restored)).execution_options(populate_existing=True)).all()
        for run in (run for run in runs if run.id not in restored):
            if is_waiting(run):
                run.state, run.reason, run.finished_at, run.waits_for = RunState.CANCELLED, Reason.BY_USER, now, None
                db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, Reason.BY_USER))
            else:
                run.cancel_reason = Reason.BY_USER


def supersede(session: Session, now: datetime, task_ids: Collection[UUID]) -> set[UUID]:
    """Cancel the open runs of tasks in favour of a newer one. Return the tasks with a run that still has to stop.

    Backfills and runs that were retried in bulk are not cancelled.

    This must be a single UPDATE, because an UPDATE sees the latest state of each row that it changes. It therefore does
    not miss a run that a worker claims or requeues at the same moment.
    """
    is_open = Run.task_id.in_(task_ids), Run.finished_at.is_(None), run_conditions.can_overlap(Run)
    db.lock_rows(session, Run, *is_open)
    manual_retries.undo(session, *is_open)
    running = Run.state == RunState.RUNNING
    updated = session.execute(
        update(Run)
        .where(*is_open)
        .values(
            state=case((running, Run.state), else_=RunState.CANCELLED),
            reason=case((running, Run.reason), else_=Reason.OVERLAP),
            finished_at=case((running, Run.finished_at), else_=now),
            cancel_reason=case((running, func.coalesce(Run.cancel_reason, Reason.OVERLAP))),
            waits_for=None,
        )
        .returning(Run.task_id, Run.state)
        .execution_options(synchronize_session=False)
    )
    rows = updated.all()
    ended = sum(row.state == RunState.CANCELLED for row in rows)
    db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, Reason.OVERLAP, ended))
    return {row.task_id for row in rows if row.state == RunState.RUNNING}


def cancel_waiting(session: Session, now: datetime, task_ids: Collection[UUID], reason: Reason) -> None:
    """Cancel all runs of these tasks that no worker has claimed."""
    is_unclaimed = Run.task_id.in_(task_ids), Run.finished_at.is_(None), Run.state.in_(WAITING)
    if not db.lock_rows(session, Run, *is_unclaimed):
        return
    manual_retries.undo(session, *is_unclaimed)
    cancelled = {"state": RunState.CANCELLED, "reason": reason, "finished_at": now, "waits_for": None}
    updated: Any = session.execute(update(Run).where(*is_unclaimed).values(cancelled))
    db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, reason, updated.rowcount))
