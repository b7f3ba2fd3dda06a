"""The outbox: claims runs for sending and turns them into messages.

A claim expires after SEND_TIMEOUT. If the run is still pending then, it is claimed and sent again. A run may therefore
be sent twice, but only one of the two messages can start it.
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ARRAY, ColumnElement, DateTime, Select, Uuid, any_, case, func, literal, select, tuple_, update
from sqlalchemy.orm import Session, aliased

from app import db, settings
from app.db import run_conditions
from app.enums import Reason, RunState, TaskState, Trigger, Wait
from app.messages import Message, RunReference
from app.models import Limit, Run, Task, TaskLike
from app.monitoring import nodes
from app.runs import limits
from app.runs.transitions import NewRun
from app.telemetry import metrics

SEND_TIMEOUT = timedelta(seconds=3)
"""Time that a process has to send a claimed run before another process may claim it.

A beat usually marks a run as queued within this time, if the broker has confirmed its message.
"""

BATCH = 500
"""Maximum number of runs that one call claims."""

MAX_RESENT = 2_000
"""Maximum number of runs to send again in one step after a queue lost their messages.

Resent messages are in the queue at once, but `find_backlogs` only counts them after SEND_TIMEOUT. Until then, they hide
the remaining losses, so many small steps would take long.
"""

_CLAIM_EXPIRY = func.statement_timestamp() - SEND_TIMEOUT
_MUST_BE_SENT = run_conditions.in_state(RunState.PENDING) & Run.waits_for.is_(None)

IS_UNSENT = _MUST_BE_SENT & (func.coalesce(Run.published_at, Run.fired_at) < _CLAIM_EXPIRY)
"""Selects pending runs that were fired or last sent more than SEND_TIMEOUT ago."""

IS_STILL_QUEUED = run_conditions.in_state(RunState.QUEUED) & (Run.published_at < _CLAIM_EXPIRY)
"""Selects queued runs that were sent more than SEND_TIMEOUT ago."""

_claimed = db.parameter_table("claimed", id=Uuid(), slot=DateTime(timezone=True))
_IS_AMONG_KEYS = (Run.id == _claimed.c.id) & (Run.scheduled_for == _claimed.c.slot)
"""Selects the runs whose ids and slots are the parameters of the statement."""

_TASK_LIMIT = select(Limit.name).join(Task, Task.limit == Limit.name).where(Task.id == Run.task_id).scalar_subquery()
_NEXT_LIMIT = func.coalesce(_TASK_LIMIT, case((run_conditions.is_bulk_retry(Run), Run.limit)))
_LIMIT_VALUES = {
    "limit": _NEXT_LIMIT,
    "priority": func.coalesce(Run.priority, select(Task.priority).where(Task.id == Run.task_id).scalar_subquery()),
    "waits_for": case((_NEXT_LIMIT.is_not(None), Wait.LIMIT)),
}
"""Values for a run whose next attempt is due: it waits for the present limit of its task. Without one, runs that were
retried together wait for their own limit."""

_TAKES_TURNS = Run.respects_overlap.is_(True)

_WAIT_TIME = func.statement_timestamp() - func.coalesce(Run.published_at, Run.fired_at)
_LIMITED_FOR = case(
    (Run.started_at.is_(None), func.coalesce(Run.limited_for, timedelta(0)) + _WAIT_TIME), else_=Run.limited_for
)
"""The new `limited_for` of a run that no longer waits for its limit."""

_MESSAGE_ID = func.coalesce(Run.batch_id, Run.id)
"""Identifies the message in which a queued run was sent."""


def reserve_run(session: Session, run_id: UUID) -> list[Message]:
    """Claim a pending run that no process has claimed for sending. Return its message in a list, or an empty list."""
    is_unclaimed = _MUST_BE_SENT & Run.published_at.is_(None)
    return _claim(session, select(Run.id, Run.scheduled_for).where(Run.id == run_id, is_unclaimed))


def reserve_pending(session: Session) -> list[Message]:
    """Claim pending runs that were fired or last sent more than SEND_TIMEOUT ago. Return their messages."""
    return reserve_locked(session, session.execute(_LOCK_PENDING))


def is_retry_due(until: ColumnElement[datetime]) -> ColumnElement[bool]:
    """Return the condition that the next attempt of a run is due by this time."""
    return run_conditions.in_state(RunState.RETRYING) & (Run.retry_at <= until)


def reserve_retries(session: Session, limit: int = BATCH) -> list[Message]:
    """Claim runs whose next attempt is due, and increase their attempt number. Return their messages."""
    due = select(Run.id, Run.scheduled_for).where(is_retry_due(func.statement_timestamp()))
    # the row of a run describes its current attempt; the table `attempts` has the past ones
    reset = dict.fromkeys(("worker", "attempt_started_at", "error", "reason", "retry_at", "lease_until"))
    waits = _LIMIT_VALUES | {"waits_for": case((_TAKES_TURNS, Wait.RUN), else_=_LIMIT_VALUES["waits_for"])}
    return _claim(session, due.limit(limit), attempt=Run.attempt + 1, **waits, **reset)


def reserve_held(session: Session) -> list[Message]:
    """Claim runs that waited for an earlier run of their task, if that run has ended. Return their messages."""
    other = aliased(Run)
    is_held = run_conditions.waits_for(Wait.RUN)
    # A retry is invisible to firing until its turn. So its task is locked first, and the next statement sees any run
    # that was fired meanwhile.
    with_retries = select(Task.id).where(Task.id.in_(select(Run.task_id).where(is_held, _TAKES_TURNS)))
    is_idle = ~run_conditions.open_runs(other, Task.id).exists()
    locked = session.scalars(with_retries.where(is_idle).limit(BATCH).with_for_update(skip_locked=True)).all()
    # Several missed slots of a task may wait: they start one after the other. Without this subquery, each of them would
    # be compared with all others.
    first_slot = func.coalesce(func.min(Run.scheduled_for).filter(~_TAKES_TURNS), func.min(Run.scheduled_for))
    oldest = (
        select(Run.task_id, first_slot).where(is_held, ~_TAKES_TURNS | Run.task_id.in_(locked)).group_by(Run.task_id)
    )
    blocking = run_conditions.open_runs(other, Run.task_id, other.waits_for.is_distinct_from(Wait.RUN))
    ready = select(Run.id, Run.scheduled_for).where(
        is_held, tuple_(Run.task_id, Run.scheduled_for).in_(oldest), ~blocking.exists()
    )
    return _claim(session, ready.limit(BATCH), **_LIMIT_VALUES)


def reserve_limited(session: Session, names: Collection[str]) -> tuple[list[Message], set[str]]:
    """Claim the runs that these limits now permit. Return their messages, and the limits that other runs wait for."""
    runs, waiting = limits.choose_runs(session, names)
    return reserve_locked(session, runs, waits_for=None, limited_for=_LIMITED_FOR), waiting


def update_waiting(session: Session, task: Task) -> None:
    """Let the runs of a task that wait for its limit use its present limit and priority.

    Without a limit, `publish_pending` sends them. Runs that were retried together keep their own limit.
    """
    values: dict[str, Any] = {"limit": task.limit, "priority": task.priority}
    if task.limit is None:
        values = {"limit": None, "priority": None, "waits_for": None, "limited_for": _LIMITED_FOR}
    waiting = (Run.task_id == task.id) & Run.finished_at.is_(None) & run_conditions.waits_for(Wait.LIMIT)
    session.execute(update(Run).where(waiting, ~run_conditions.is_bulk_retry(Run)).values(values))


class Backlog(NamedTuple):
    """The unclaimed messages of a queue, according to PostgreSQL."""

    messages: int
    oldest_sent_at: datetime


def find_backlogs(session: Session) -> dict[str, Backlog]:
    """Return the backlog of each queue. Recently sent messages are left out: they may not have reached the queue."""
    # runs of other apps stay queued until the app answers, even after their messages have left the queue
    is_own = Run.queue.not_in(settings.load().external_queues)
    query = select(
        Run.queue,
        func.count(_MESSAGE_ID.distinct()).label("messages"),
        func.min(Run.published_at).label("oldest_sent_at"),
    ).where(_must_be_in_broker(session), is_own)
    return {
        row.queue: Backlog(messages=row.messages, oldest_sent_at=row.oldest_sent_at)
        for row in session.execute(query.group_by(Run.queue))
    }


def claim_lost(session: Session, queue: str, queue_length: int) -> list[Message]:
    """Claim the runs of messages that a queue has lost. Return new messages.

    `queue_length` is the number of messages in the queue according to the broker. If PostgreSQL counts more, the oldest
    ones are assumed to be lost. A wrong guess is harmless, because only one of two messages can start a run. If two
    beats notice the same loss, the second one waits for the lock and then finds that the runs were already sent again.
    """
    session.execute(select(func.pg_advisory_xact_lock(func.hashtext(f"vanished {queue}"))))
    backlog = find_backlogs(session).get(queue)
    if backlog is None or backlog.messages <= queue_length:
        return []
    lost_count = backlog.messages - queue_length
    queued = (Run.queue == queue) & _must_be_in_broker(session)
    oldest = select(_MESSAGE_ID).where(queued).group_by(_MESSAGE_ID).order_by(func.min(Run.published_at))
    lost = session.scalars(oldest.limit(min(lost_count, MAX_RESENT))).all()
    chosen = select(Run.id, Run.scheduled_for).where(queued, any_(literal(lost, ARRAY(Uuid()))) == _MESSAGE_ID)
    return _claim(session, chosen.limit(MAX_RESENT))


def message(task: TaskLike, run: Run | NewRun, sent_at: datetime | None = None) -> Message:
    """Create the message for a run, with its own target and arguments or those of its task."""
    source: TaskLike | Run
    if isinstance(run, NewRun):
        source, slot, attempt, limit = task, run.slot, 1, None
    else:
        source, slot, attempt, limit = run, run.scheduled_for, run.attempt, run.limit
    may_be_late = run.trigger == Trigger.BACKFILL or limit is not None
    return Message(
        reference=RunReference(
            task=task.id,
            run=run.id,
            slot=slot,
            attempt=attempt,
            sent_at=sent_at,
            may_be_late=may_be_late,
            expires_at=run.expires_at,
            task_name=task.name,
            version=task.version,
            timezone=task.schedule.get("timezone", "UTC"),
        ),
        target=source.target,
        queue=source.queue,
        priority=task.priority,
        args=task.args if run.args is None else run.args,
        kwargs=task.kwargs if run.kwargs is None else run.kwargs,
        timeout=task.timeout,
        # a run that was claimed before was stuck behind a slow one
        is_batchable=task.max_lost != 0 and (isinstance(run, NewRun) or run.claim_id is None),
    )


def _claim(session: Session, chosen: Select[UUID, datetime], **values: Any) -> list[Message]:
    """Lock the chosen runs, make them pending and claim them for sending. Return their messages."""
    return reserve_locked(session, session.execute(chosen.with_for_update(skip_locked=True)), **values)


def reserve_locked(session: Session, locked: Iterable[Any], **values: Any) -> list[Message]:
    """Claim runs that are locked. Return their messages, except those of runs that now wait for their limit."""
    keys = [(row[0], row[1]) for row in locked]
    if not keys:
        return []
    db.join_by_index(session)
    parameters = db.table_values("claimed", id=(run_id for run_id, _ in keys), slot=(slot for _, slot in keys))
    session.execute(
        update(Run)
        .where(_IS_AMONG_KEYS)
        .values({"state": RunState.PENDING, "published_at": func.statement_timestamp(), "overflow": None} | values)
        .execution_options(synchronize_session=False),
        parameters,
    )
    rows = session.execute(_CLAIMED_RUNS, parameters).all()
    # A deletion cancels waiting runs, but a worker may requeue or fail a running one at the same moment or later.
    if deleted := [run for run, task in rows if task.state == TaskState.DELETED]:
        _cancel_deleted(session, deleted)
    for run, task in rows:
        _update_target(run, task)
    if "waits_for" not in values:  # so their limits released them earlier
        limits.count_resent(session, {run.limit for run, _ in rows if run.limit})
    return [message(task, run) for run, task in rows if run.waits_for is None and task.state != TaskState.DELETED]


def _update_target(run: Run, task: Task) -> None:
    """Give a run the present target of its task, because it is also sent with the present arguments.

    A run with its own arguments keeps the target that these were meant for.
    """
    has_arguments = run.args is not None or run.kwargs is not None
    if not has_arguments and (run.target, run.queue) != (task.target, task.queue):
        run.target, run.queue = task.target, task.queue


def _cancel_deleted(session: Session, claimed: Sequence[Run]) -> None:
    """Cancel claimed runs of deleted tasks."""
    cancelled = {"state": RunState.CANCELLED, "reason": Reason.TASK_DELETED, "waits_for": None}
    session.execute(
        update(Run)
        .where(_IS_AMONG_KEYS)
        .values(cancelled | {"finished_at": func.statement_timestamp()})
        .execution_options(synchronize_session=False),
        db.table_values("claimed", id=(run.id for run in claimed), slot=(run.scheduled_for for run in claimed)),
    )
    db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, Reason.TASK_DELETED, len(claimed)))


def _must_be_in_broker(session: Session) -> Any:
    """Return the condition that a queued run needs a message, and that this was sent more than SEND_TIMEOUT ago.

    Runs in the overflow need none, unless their queue has workers that cannot fetch them.
    """
    others = [queue for queue, can_fetch in nodes.event_loop_support(session, "commands").items() if not can_fetch]
    needs_message = Run.overflow.is_(None) | Run.queue.in_(others)
    return IS_STILL_QUEUED & needs_message


# SQL statements, built once at import.
_LOCK_PENDING = (
    select(Run.id, Run.scheduled_for)
    .where(IS_UNSENT)
    # by the last try, so that runs that cannot be sent, for example because their queue is missing, do not delay others
    .order_by(func.coalesce(Run.published_at, Run.fired_at))
    .limit(BATCH)
    .with_for_update(skip_locked=True)
)
_CLAIMED_RUNS = (
    select(Run, Task).join(Task, Task.id == Run.task_id).where(_IS_AMONG_KEYS).execution_options(populate_existing=True)
)
