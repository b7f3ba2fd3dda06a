"""Runs whose call a connected app sends itself, see `punctual.celery.shared.sending`.

Only one claim of an attempt may call `apply_async`, because that takes locks and writes records. The run stays queued,
and its message is claimed like any other. `app.runs.apps.resends` repeats that message if it is lost.
"""

from datetime import timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import func, select, update
from sqlalchemy.orm import Session

from app import settings
from app.db import run_conditions
from app.enums import CLAIMABLE, Reason, RunState
from app.messages import RunReference
from app.models import Run, Task
from app.runs import attempts, events, expiry
from app.runs.apps import resends

SENDING_TIME = timedelta(seconds=30)
"""Time that an app has for its sending code. Afterwards its attempt may count as lost."""


class Granted(NamedTuple):
    run: Run
    task: Task


def claim(session: Session, reference: RunReference, claim_id: UUID) -> Granted | None:
    """Grant the sending of an attempt, or return None. Repeating a claim does no harm."""
    query = select(Run, Task, Run.sending).join(Task, Task.id == Run.task_id).where(*_is_waiting(reference))
    row = session.execute(query.where(expiry.IS_EXPIRED.is_not(True)).with_for_update(of=Run)).one_or_none()
    if row is None:
        return None
    sending = {"attempt": reference.attempt, "claim": str(claim_id)}
    if row.sending and row.sending["attempt"] == reference.attempt and row.sending != sending:
        return None
    _update(session, reference, sending=sending, app_holds_until=func.statement_timestamp() + SENDING_TIME)
    return Granted(row.Run, row.Task)


def return_claim(session: Session, reference: RunReference) -> None:
    """Undo a claim of this transaction, and send the run again, because it must follow its task to another queue."""
    _update(session, reference, sending=None)
    resends.replace_outdated(session, *run_conditions.is_attempt(reference))


def record_sent(
    session: Session, reference: RunReference, claim_id: UUID, message: str | None, wait: timedelta
) -> None:
    """Keep the message that an app has sent. No worker is expected to hold it before `wait` has passed."""
    # This races with the claim of the message. If that was first, the message is no longer needed.
    if _lock_claimed(session, reference, claim_id):
        sending = {"attempt": reference.attempt, "claim": str(claim_id), "message": message}
        now = func.statement_timestamp()
        _update(session, reference, sending=sending, published_at=now, app_holds_until=now + wait)


def skip(session: Session, reference: RunReference, claim_id: UUID) -> None:
    """End a run for which the app has sent nothing. After a failed attempt, the run fails with that error."""
    if (run := _lock_claimed(session, reference, claim_id)) and expiry.end_unstarted(session, [run], Reason.OVERLAP):
        events.report_after(session, [reference], RunState.SKIPPED, Reason.OVERLAP)


def fail(session: Session, reference: RunReference, claim_id: UUID, error: dict[str, Any]) -> None:
    """Fail an attempt whose sending has raised an exception."""
    if _lock_claimed(session, reference, claim_id):
        attempts.fail_all(session, [attempts.Failure(reference=reference, reason=Reason.ERROR, error=error)], CLAIMABLE)


def _lock_claimed(session: Session, reference: RunReference, claim_id: UUID) -> Run | None:
    """Lock a waiting run if this claim holds its sending, and has not recorded a message yet."""
    is_claimed = Run.sending == {"attempt": reference.attempt, "claim": str(claim_id)}
    return session.scalars(select(Run).where(*_is_waiting(reference), is_claimed).with_for_update()).one_or_none()


def _is_waiting(reference: RunReference) -> tuple[Any, ...]:
    is_external = Run.queue.in_(settings.load().external_queues)
    return *run_conditions.is_attempt(reference), Run.state.in_(CLAIMABLE), Run.waits_for.is_(None), is_external


def _update(session: Session, reference: RunReference, **values: Any) -> None:
    statement = update(Run).where(*run_conditions.is_attempt(reference)).values(values)
    session.execute(statement.execution_options(synchronize_session=False))
