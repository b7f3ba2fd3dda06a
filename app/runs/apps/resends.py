"""Sends the unclaimed runs of connected apps again, as the same attempt, and a limited number of times.

A copy is harmless if all workers of its queue claim, and if its run may execute more than once. Other runs are sent
again only if their message is known to be lost, see `workers.apps.app_queues`.
"""

import math
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, Select, Text, and_, case, func, select, tuple_, update
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import NodeKind, Reason, RunState, Trigger
from app.messages import EXTERNAL_GRACE, MAX_APP_ABSENCE, Message, RunReference
from app.models import AppQueue, Node, Run, Target, Task
from app.monitoring import clients
from app.runs import attempts, expiry
from app.runs.attempts import external

OVERDUE_AFTER = timedelta(seconds=3)
"""Time after which the sweep sends a run again that no worker holds."""

QUICK_RESENDS = 3
"""Number of resends after which each further one waits twice as long."""

MAX_RESENDS = 10
"""Number of resends of an attempt after which its run fails."""

MAX_REPORT_AGE = timedelta(seconds=10)
"""Age of the latest heartbeat from a queue at which the sweep stops, because unread reports may contain starts."""

BATCH = 2_000

NEVER_SENT = {"resends": 0}
"""Values for a pending run that firing has not sent, so that `hold_back` does not wait for proof of a loss."""

UNDELIVERED_ERROR = {
    "type": "Undeliverable",
    "message": f"The run was sent {MAX_RESENDS + 1} times, but no worker of its app started it. Check who else reads"
    " or empties its queue.",
    "traceback": None,
}

UNSENT_ERROR = attempts.LOST_ERROR | {"message": "A worker of its app began to send the call, but none has arrived."}

_IS_UNREPEATABLE = and_(
    Run.sending["attempt"].as_integer() == Run.attempt, Run.sending["message"].as_string().is_(None)
).label("is_unrepeatable")
"""The app has claimed the sending, but reported no message. One of Punctual's would lack the app's headers."""

_UNSENT = {"state": RunState.PENDING, "published_at": None, "app_holds_until": None, "lease_until": None}


def resend(session: Session, *conditions: Any) -> list[UUID]:
    """Let the beats send these queued runs again, and return their ids. Fail runs that were sent too often."""
    chosen = select(Run.id, Run.task_id, Run.scheduled_for, Run.attempt, Run.resends, _IS_UNREPEATABLE)
    chosen = chosen.where(run_conditions.in_state(RunState.QUEUED), *conditions)
    chosen = chosen.where(expiry.IS_EXPIRED.is_not(True)).limit(BATCH)
    again, failures = [], []
    for run in session.execute(chosen.with_for_update(of=Run, skip_locked=True)):
        if run.is_unrepeatable:
            reference = run_conditions.reference(run)
            failures.append(attempts.Failure(reference=reference, reason=Reason.LOST, error=UNSENT_ERROR))
        elif (run.resends or 0) < MAX_RESENDS:
            again.append((run.id, run.scheduled_for))
        else:
            failures.append(_undelivered(run_conditions.reference(run)))
    attempts.fail_all(session, failures, [RunState.QUEUED])
    if again:
        _update(session, again, **_UNSENT, resends=func.coalesce(Run.resends, 0) + 1)
    return [run_id for run_id, _ in again]


def replace_outdated(session: Session, *conditions: Any) -> None:
    """Let the beats send these queued runs again because their task has changed. This does not count as a resend."""
    is_queued = run_conditions.in_state(RunState.QUEUED), expiry.IS_EXPIRED.is_not(True)
    statement = update(Run).where(*is_queued, *conditions).values(**_UNSENT, resends=func.coalesce(Run.resends, 0))
    session.execute(statement.execution_options(synchronize_session=False))


def replace_misrouted(session: Session, routes: Collection[str]) -> None:
    """Send the runs again that went to Celery's default queue while these announced queues were settling.

    Runs from before the announcement stay, because a worker that is not connected yet may be executing them.
    """
    has_moved = (
        select(Task.id)
        .join(AppQueue, AppQueue.name == Task.queue)
        .where(Task.id == Run.task_id, Task.queue.in_(routes), Task.queue != Run.queue, Task.target == Run.target)
        .where(Run.fired_at >= AppQueue.created_at)
        .correlate(Run)
        .exists()
    )
    if ids := resend(session, Run.queue == "celery", has_moved, ~_workers().exists()):
        # a run with its own arguments would not follow its task
        statement = update(Run).where(
            run_conditions.in_state(RunState.PENDING), Run.id.in_(ids), Run.task_id == Task.id
        )
        session.execute(statement.values(queue=Task.queue).execution_options(synchronize_session=False))


def mark_never_sent(session: Session, keys: Sequence[tuple[UUID, datetime]]) -> None:
    """Record that the process which has fired these runs leaves their sending to the beats."""
    if keys and settings.load().external_queues:
        _update(session, keys, **NEVER_SENT)


def _undelivered(reference: RunReference) -> attempts.Failure:
    return attempts.Failure(reference=reference, reason=Reason.LOST, error=UNDELIVERED_ERROR, retry_after=math.inf)


def find_sweepable(session: Session, queues: Collection[str]) -> list[str]:
    """Return those queues that have runs for `sweep`."""
    return _find_queues(session, queues, _is_sweepable())


def sweep(session: Session, queue: str) -> list[UUID]:
    """Send the overdue runs of a queue again, because one of its workers has room."""
    return resend(session, Run.queue == queue, _is_sweepable())


def _is_sweepable() -> ColumnElement[bool]:
    doublings = func.greatest(func.coalesce(Run.resends, 0) - QUICK_RESENDS, 0)
    delay = func.make_interval(0, 0, 0, 0, 0, 0, OVERDUE_AFTER.total_seconds() * func.power(2, doublings))
    oldest_report = func.extract("epoch", func.statement_timestamp() - MAX_REPORT_AGE)
    has_reported = _workers().where(Node.details["reported_at"].as_float() > oldest_report).exists()
    return and_(
        _is_unheld(delay),
        has_reported,
        external.connected_target(MAX_APP_ABSENCE).exists(),
        ~(_is_at_most_once() | _has_outdated_worker()),
    )


def find_overdue(session: Session, queues: Collection[str]) -> list[str]:
    """Return those queues that have a run which no worker has fetched for a while."""
    return _find_queues(session, queues, _is_overdue())


def _find_queues(session: Session, queues: Collection[str], condition: ColumnElement[bool]) -> list[str]:
    """Use one statement, because each idle worker of an app asks for all its queues every 2 s."""
    wanted = db.parameter_table("wanted", queue=Text()).c.queue
    query = select(wanted).where(select(Run.id).where(Run.queue == wanted, condition).limit(1).exists())
    return list(session.scalars(query, db.table_values("wanted", queue=queues)))


def resend_lost(session: Session, queue: str, sent_before: datetime) -> list[UUID]:
    """Send the runs again that no worker holds, although all messages from before this time have left the queue."""
    has_left = Run.published_at < sent_before - external.MAX_REPORT_DELAY
    return resend(session, Run.queue == queue, _is_overdue(), has_left)


def _is_overdue() -> ColumnElement[bool]:
    """Return the condition for a suspicion. It comes sooner for runs that are not copied, if claims protect them."""
    is_old = Run.published_at < func.statement_timestamp() - EXTERNAL_GRACE - external.MAX_REPORT_DELAY
    return _is_unheld(external.MAX_REPORT_DELAY) & (is_old | (_is_at_most_once() & ~_has_outdated_worker()))


def hold_back(session: Session, pending: Sequence[Any]) -> list[Any]:
    """Return those locked, unconfirmed runs that may be sent again. Mark the others as queued.

    A beat may have died after the broker's confirm. If it did not send the message, `resend_lost` finds that out.
    """
    if not pending or not settings.load().external_queues:
        return list(pending)
    # only firing sends a run without reserving it, and no backfill, resend or NEVER_SENT run comes from there
    may_be_sent = Run.published_at.is_not(None) | (run_conditions.IS_LEFT_TO_FIRING & (Run.trigger != Trigger.BACKFILL))
    held = session.scalars(
        select(Run.id).where(
            tuple_(Run.id, Run.scheduled_for).in_([(run.id, run.scheduled_for) for run in pending]),
            Run.queue.in_(settings.load().external_queues),
            may_be_sent,
            _is_at_most_once() | _has_outdated_worker(),
            external.connected_target(MAX_APP_ABSENCE).exists(),
        )
    ).all()
    if keys := [(run.id, run.scheduled_for) for run in pending if run.id in held]:
        _update(session, keys, state=RunState.QUEUED, published_at=func.statement_timestamp())
    return [run for run in pending if run.id not in held]


def as_copies(messages: Sequence[Message]) -> list[Message]:
    """Mark the messages for other apps as copies, which a connected app never executes without a claim."""
    marked = []
    for message in messages:
        is_copy = message.queue in settings.load().external_queues
        marked.append(message._replace(reference=replace(message.reference, is_copy=is_copy)))
    return marked


def _update(session: Session, keys: Sequence[tuple[Any, ...]], **values: Any) -> None:
    statement = update(Run).where(tuple_(Run.id, Run.scheduled_for).in_(keys)).values(values)
    session.execute(statement.execution_options(synchronize_session=False))


def _is_unheld(delay: Any) -> ColumnElement[bool]:
    is_old = Run.published_at < func.statement_timestamp() - delay
    return and_(run_conditions.in_state(RunState.QUEUED), is_old, ~run_conditions.IS_HELD_BY_APP)


def _has_outdated_worker() -> ColumnElement[bool]:
    return _workers().where(clients.IS_OUTDATED).exists()


def _is_at_most_once() -> ColumnElement[bool]:
    """Return the condition that `max_lost` is 0, which is the default for targets with `batchable=False`.

    The 0 of a deferred call is only about crashes. Without a copy, the call would wait for a worker that is stopping.
    """
    is_batchable = select(Target.is_batchable).where(Target.name == Run.target).correlate(Run).scalar_subquery()
    own_max_lost = case((Task.call_id.is_(None), Task.max_lost))
    is_zero = func.coalesce(own_max_lost == 0, ~is_batchable)
    return select(Task.id).where(Task.id == Run.task_id, is_zero).correlate(Run).exists()


def _workers() -> Select[Any]:
    """Return a subquery for the workers of a run's queue. A stopped worker stays listed for a minute."""
    return select(Node.name).where(Node.kind == NodeKind.APP, Node.details["queues"].has_key(Run.queue)).correlate(Run)
