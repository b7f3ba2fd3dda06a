"""Runs of targets that belong to other apps.

An app that is connected with `punctual.celery` claims these runs (`app.runs.apps.app_claims`), or reports their start,
and sends heartbeats. Other apps only answer at the end, through Celery's callbacks. Their runs stay queued until then,
or until the time limit passes. Reports of earlier attempts are ignored, because their attempt number does not match.
"""

import math
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Select, func, select, update
from sqlalchemy.orm import Session

from app import settings
from app.db import run_conditions
from app.enums import CLAIMABLE, Reason, RunState, SentBy
from app.messages import CLEANUP, EXTERNAL_GRACE, MAX_APP_ABSENCE, RunReference
from app.models import Run, Target, Task
from app.runs import attempts

ANSWER_GRACE = timedelta(seconds=10)
"""Time that is added to the timeout of a task for its hard time limit and for the transfer of the answer."""

MAX_SILENCE = timedelta(seconds=60)
"""Time without a heartbeat after which a run of a connected app counts as lost. It covers an outage of the broker."""

MAX_REPORT_DELAY = timedelta(seconds=5)
"""Maximum time until a heartbeat of a connected app contains a run that it has received."""

ERROR_REPORT_DELAY = timedelta(seconds=10)
"""Maximum time between Celery's callback for a failed task and the detailed report of a connected app."""

MAX_BACKLOG = timedelta(hours=1)
"""Time for which the next message of a started attempt, such as a retry or a member of a chain, may wait in a queue."""

BATCH = 500
MAX_CANCELLED = 10_000

UNSENDABLE_ERROR = {
    "type": "AppCannotSend",
    "message": 'This task has "sent_by": "app", but no worker of its app can send it. Call'
    ' `punctual.celery.connect(app)` in the app, or set "sent_by": "punctual".',
    "traceback": None,
}


def lease() -> timedelta:
    """Return the silence after which an attempt of a connected app is lost."""
    return max(MAX_SILENCE, timedelta(seconds=settings.load().PUNCTUAL_LOST_AFTER))


def drop(session: Session, references: Sequence[RunReference]) -> None:
    """Record that a connected app no longer has these runs, because it lost its connection before they started."""
    is_dropped = run_conditions.is_in_with_state(run_conditions.attempts_table(), {RunState.QUEUED})
    is_external = Run.queue.in_(settings.load().external_queues)
    statement = update(Run).where(is_dropped, is_external).values(app_holds_until=None, lease_until=None)
    session.execute(statement.execution_options(synchronize_session=False), run_conditions.attempts_values(references))


def finish(
    session: Session,
    ending: attempts.Success | attempts.Failure,
    worker: str | None,
    started_ago: float | None = None,
    claim_id: UUID | None = None,
) -> RunState | None:
    """Record an outcome from another app. Return None if the run is not external, has ended or was superseded."""
    reference = ending.reference
    # the app may have reported no start, or another process may record that report later
    if not attempts.claim_reported(session, reference, worker, started_ago, lease(), claim_id):
        queue = session.scalar(select(Run.queue).where(Run.id == reference.run, Run.scheduled_for == reference.slot))
        if queue not in settings.load().external_queues:
            return None
    return attempts.finish_in(session, [ending]).get(reference)


def succeed(session: Session, reference: RunReference, result: str | None, worker: str | None) -> bool:
    """Record Celery's callback for a success, see `finish`."""
    success = attempts.Success(reference, result=result)
    return not has_started(session, reference) and finish(session, success, worker) is not None


def fail(session: Session, reference: RunReference, worker: str | None) -> RunState | None:
    """Record Celery's callback for a failure, which contains no error: see `finish`."""
    is_connected = select(Run.id).where(*run_conditions.is_attempt(reference), connected_target(MAX_SILENCE).exists())
    if session.scalar(is_connected) or has_started(session, reference):
        # A report with the error follows. Celery 5.4 sends none after its hard time limit: then the run counts as lost.
        return RunState.RUNNING if attempts.claim_reported(session, reference, worker, 0, ERROR_REPORT_DELAY) else None
    message = (
        f"The task failed in its own app, which does not report the error. Search that app's logs for {reference.run}."
        " To see errors here, connect the app with `punctual.celery.connect(app)`."
    )
    error = {"type": "ExternalTaskFailed", "message": message, "traceback": None}
    return finish(session, attempts.Failure(reference=reference, reason=Reason.ERROR, error=error), worker)


def revoke(session: Session, reference: RunReference) -> None:
    """Record that somebody has revoked an attempt with Celery's own means, so that it ends as cancelled."""
    is_external = Run.queue.in_(settings.load().external_queues)
    statement = update(Run).where(*run_conditions.is_attempt(reference), Run.finished_at.is_(None), is_external)
    session.execute(statement.values(cancel_reason=func.coalesce(Run.cancel_reason, Reason.BY_USER)))


def is_given_up_call(session: Session, reference: RunReference) -> bool:
    """Return whether an attempt of a deferred call was lost, and no other one follows."""
    query = select(Run.id).join(Task, Task.id == Run.task_id).where(*run_conditions.is_attempt(reference))
    is_given_up = Run.state == RunState.FAILED, Run.reason == Reason.LOST, Task.call_id.is_not(None)
    return session.scalar(query.where(*is_given_up)) is not None


def has_started(session: Session, reference: RunReference) -> bool:
    """Return whether a connected app executes the attempt. Then its own report counts, not a callback."""
    return session.scalar(select(Run.state).where(*run_conditions.is_attempt(reference))) == RunState.RUNNING


def fail_unanswered(session: Session, now: datetime | None = None) -> tuple[int, int]:
    """Fail the attempts that were not answered in time. Return how many runs are retried, and how many failed.

    The broker has already dropped their messages, so the other app cannot start these attempts later. Runs of a
    connected app wait until it returns, see `app.runs.apps.resends`.
    """
    unsendable = _fail_unsendable(session)
    time_limit = Task.timeout + EXTERNAL_GRACE + ANSWER_GRACE
    unanswered_runs = session.scalars(
        select(Run)
        .join(Task, Task.id == Run.task_id)
        .where(run_conditions.in_state(RunState.QUEUED), Run.queue.in_(settings.load().external_queues))
        .where(Run.published_at + time_limit < (now or func.statement_timestamp()))
        .where(~connected_target(MAX_APP_ABSENCE).exists(), Task.call_id.is_(None))
        .where((Run.expires_at < func.statement_timestamp()).is_not(True))  # see `app.runs.expiry`
        .limit(BATCH)
        .with_for_update(of=Run, skip_locked=True)
    ).all()
    lost = [
        attempts.Failure(reference=run_conditions.reference(run), reason=Reason.LOST, error=_timeout_error(run.queue))
        for run in unanswered_runs
    ]
    states = list(attempts.fail_all(session, lost, [RunState.QUEUED]).values())
    return states.count(RunState.RETRYING), unsendable + states.count(RunState.FAILED)


def _fail_unsendable(session: Session) -> int:
    """Fail the runs that their app must send but cannot, because it is not connected."""
    runs = session.scalars(
        select(Run)
        .join(Task, Task.id == Run.task_id)
        .where(run_conditions.in_state(*CLAIMABLE), Run.queue.in_(settings.load().external_queues))
        .where(Task.sent_by == SentBy.APP, Run.waits_for.is_(None))
        .where(Run.sending["attempt"].as_integer().is_distinct_from(Run.attempt))
        .where(Run.fired_at < func.statement_timestamp() - MAX_SILENCE)
        .where(~connected_target(MAX_APP_ABSENCE).exists())
        .limit(BATCH)
        .with_for_update(of=Run, skip_locked=True)
    )
    failures = [
        attempts.Failure(
            reference=run_conditions.reference(run),
            reason=Reason.REJECTED,
            error=UNSENDABLE_ERROR,
            retry_after=math.inf,
        )
        for run in runs
    ]
    return len(attempts.fail_all(session, failures, CLAIMABLE))


def connected_target(within: timedelta) -> Select[Any]:
    """Return a subquery for the target of a run, if an app has announced it with `punctual.celery` in this time."""
    is_recent = Target.last_seen_at > func.now() - within
    is_external = Target.queue.in_(settings.load().external_queues)
    is_cleanup = (Run.target == CLEANUP) & (Target.queue == Run.queue)
    return select(Target.name).where((Target.name == Run.target) | is_cleanup, is_external, is_recent)


def _timeout_error(queue: str) -> dict[str, Any]:
    message = f"The app that owns queue {queue} did not answer in time."
    return {"type": "ExternalTaskTimeout", "message": message, "traceback": None}


def cancelled_in_queue(session: Session, queues: Collection[str], since: datetime | None) -> list[str]:
    """Return the latest attempts that were cancelled while their messages waited in these queues, as RUN/ATTEMPT."""
    oldest = func.statement_timestamp() - MAX_APP_ABSENCE
    query = (
        select(func.concat(Run.id, "/", Run.attempt))
        .where(run_conditions.in_state(RunState.CANCELLED), Run.scheduled_for > oldest)
        .where(Run.queue.in_(settings.load().external_queues.intersection(queues)), Run.published_at.is_not(None))
        .where(Run.finished_at > (since - ANSWER_GRACE if since else oldest))  # a cancellation may commit late
    )
    return list(session.scalars(query.order_by(Run.scheduled_for.desc()).limit(MAX_CANCELLED)))
