"""Gives a restored task its incidents back, because its health follows from them."""

from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app.db import run_conditions
from app.enums import IncidentKind
from app.monitoring import causes, incidents, recovery


class Failures(NamedTuple):
    reported: list[incidents.Problem]
    after_calls: list[incidents.Problem]
    """Those whose incident is still about a failed call."""


def reopen_incidents(session: Session, task_id: UUID, deleted_at: datetime) -> Failures:
    """Reopen the incidents that the deletion has closed, and report runs that have failed since.

    Return the failures among both, because `notify.after_failures` may hold back their notification.
    """
    parameters = {"task_id": task_id, "deleted_at": deleted_at}
    session.execute(_LOCK_OPEN, parameters)
    reopened = [
        incidents.Problem(task_id=task_id, run_id=row.run_id)
        for row in session.execute(_REOPEN, parameters)
        if row.kind == IncidentKind.FAILED
    ]
    failed = session.execute(_FAILED_WHILE_DELETED, parameters).all()
    if not failed:
        return Failures(reopened, [])
    first, last = failed[0], failed[-1]
    problem = incidents.Problem(
        task_id=task_id,
        run_id=last.id,
        slot=first.scheduled_for,
        last_slot=last.scheduled_for,
        count=len(failed),
        cause=causes.of_failure(last.error or {}),
    )
    after_calls = incidents.report(session, IncidentKind.FAILED, [problem])
    return Failures([*reopened, problem], after_calls)


# A chore that has just seen the task as deleted skips locked incidents.
_LOCK_OPEN = text("SELECT FROM incidents WHERE task_id = :task_id AND closed_at IS NULL FOR UPDATE")

# Contacts that knew of the incident are notified again, because the deletion has resolved their alerts.
_REOPEN = text(f"""
    UPDATE incidents
    SET closed_at = NULL,
        resolution = NULL,
        changed_at = statement_timestamp(),
        notify_pending = notify_pending OR notified IS NOT NULL
    WHERE task_id = :task_id
        AND resolution = 'task_deleted'
        AND closed_at >= :deleted_at
        AND NOT (kind = 'failed' AND {recovery.HAS_SUCCEEDED})
        AND id = (
            SELECT id FROM incidents AS newest
            WHERE newest.task_id = :task_id AND newest.kind = incidents.kind
            ORDER BY opened_at DESC
            LIMIT 1
        )
    RETURNING kind, run_id
""")  # noqa: S608 - a constant

# A deletion does not stop runs that have started, and their failures open no incident.
_FAILED_WHILE_DELETED = text(f"""
    WITH recent AS MATERIALIZED (
        SELECT id, scheduled_for, state, finished_at, error
        FROM runs
        WHERE task_id = :task_id AND {run_conditions.HAS_OUTCOME}
        ORDER BY scheduled_for DESC
        LIMIT 100
    )
    SELECT id, scheduled_for, error
    FROM recent AS failed
    WHERE state = 'failed'
        AND finished_at > :deleted_at
        AND NOT EXISTS (
            SELECT FROM recent
            WHERE state <> 'failed' AND scheduled_for > failed.scheduled_for AND finished_at > failed.finished_at
        )
    ORDER BY scheduled_for
""")  # noqa: S608 - a constant
