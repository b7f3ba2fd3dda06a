"""The outbox: reserves runs for sending and turns them into messages.

A reservation expires after SEND_TIMEOUT. If the run is still pending then, it is reserved and sent again. A run may
therefore be sent twice, but only one of the two messages can start it.
"""

from collections import namedtuple
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

from sqlalchemy import ColumnElement, DateTime, Select, Text, Uuid, case, func, select, tuple_, update
from sqlalchemy.orm import Session, aliased

from app import db, settings
from app.db import run_conditions
from app.enums import WAITING, Reason, RunState, TaskState, Wait
from app.messages import EMAIL, REPORT_PRIORITY, Message
from app.models import Limit, Run, Task
from app.runs import admission, limits, run_messages
from app.runs.apps import resends
from app.telemetry import metrics

SEND_TIMEOUT = timedelta(seconds=3)
"""Time that a process has to send a reserved run before another process may reserve it."""

BATCH = 500
"""Maximum number of runs that one call reserves."""

_EXPIRY = func.statement_timestamp() - SEND_TIMEOUT
_MUST_BE_SENT = run_conditions.in_state(RunState.PENDING) & Run.waits_for.is_(None)

_IS_FROM_FUTURE = Run.published_at.is_(None) & (Run.fired_at > func.statement_timestamp() + SEND_TIMEOUT)

IS_UNSENT = _MUST_BE_SENT & ((func.coalesce(Run.published_at, Run.fired_at) < _EXPIRY) | _IS_FROM_FUTURE)
"""Selects pending runs that were fired or last sent more than SEND_TIMEOUT ago, or before the clock was set back."""

IS_STILL_QUEUED = run_conditions.in_state(RunState.QUEUED) & (Run.published_at < _EXPIRY)
"""Selects queued runs that were sent more than SEND_TIMEOUT ago."""

_reserved = db.parameter_table("reserved", id=Uuid(), slot=DateTime(timezone=True))
_IS_AMONG_KEYS = (Run.id == _reserved.c.id) & (Run.scheduled_for == _reserved.c.slot)
"""Selects the runs whose ids and slots are the parameters of the statement."""

_MAILS_OUTPUT = (Task.target == EMAIL) & (Task.priority == REPORT_PRIORITY)
_IS_OF_TASK = Limit.name == case((_MAILS_OUTPUT, limits.MAILED_OUTPUT), else_=Task.limit)
_TASK_LIMIT = select(Limit.name).join(Task, _IS_OF_TASK).where(Task.id == Run.task_id).scalar_subquery()
_NEXT_LIMIT = func.coalesce(_TASK_LIMIT, case((run_conditions.is_bulk_retry(Run), Run.limit)))
_LIMIT_VALUES = {
    "limit": _NEXT_LIMIT,
    "priority": func.coalesce(Run.priority, select(Task.priority).where(Task.id == Run.task_id).scalar_subquery()),
    "waits_for": case((_NEXT_LIMIT.is_not(None), Wait.LIMIT)),
}
"""Values for a run whose next attempt is due: it waits for the present limit of its task. Without one, runs that were
retried together wait for their own limit."""

# The columns that a reservation reads. Objects of the ORM would cost more than executing the runs.
_RUN_COLUMNS = (*run_messages.RunRow._fields, "resource", "waits_for")
_TASK_COLUMNS = (*run_messages.TaskRow._fields, "state", "target", "queue")
_RunRow = namedtuple("_RunRow", _RUN_COLUMNS)  # type: ignore[misc]  # noqa: PYI024
_TaskRow = namedtuple("_TaskRow", _TASK_COLUMNS)  # type: ignore[misc]  # noqa: PYI024

_TAKES_TURNS = Run.retry_respects_overlap.is_(True)

_WAIT_TIME = func.statement_timestamp() - func.coalesce(Run.published_at, Run.fired_at)
_LIMITED_FOR = case(
    (Run.started_at.is_(None), func.coalesce(Run.limited_for, timedelta(0)) + _WAIT_TIME), else_=Run.limited_for
)
"""The new `limited_for` of a run that no longer waits for its limit."""


def reserve_run(session: Session, run_id: UUID) -> list[Message]:
    """Reserve a pending run that no process has reserved. Return its message in a list, or an empty list."""
    is_unreserved = _MUST_BE_SENT & Run.published_at.is_(None)
    return _reserve(session, select(Run.id, Run.scheduled_for).where(Run.id == run_id, is_unreserved))


def reserve_pending(session: Session) -> list[Message]:
    """Reserve pending runs that were fired or last sent more than SEND_TIMEOUT ago. Return their messages."""
    locked = resends.hold_back(session, session.execute(_LOCK_PENDING).all())
    messages = resends.as_copies(reserve_locked(session, locked))
    admission.count_resent(session, {run.limit for run in locked if run.limit})
    return messages


def reserve_left_behind(session: Session, excluded_queues: Collection[str]) -> list[Message]:
    """Reserve the unsent runs whose task has moved or was deleted, because the workers' sweep takes none of them."""
    is_elsewhere = tuple_(Task.target, Task.queue) != tuple_(Run.target, Run.queue)
    must_follow = is_elsewhere & Run.args.is_(None) & Run.kwargs.is_(None) & Task.queue.not_in(excluded_queues)
    is_left = select(must_follow | (Task.state == TaskState.DELETED)).where(Task.id == Run.task_id).scalar_subquery()
    return reserve_locked(session, session.execute(_LOCK_PENDING.where(Run.queue.not_in(excluded_queues), is_left)))


def is_retry_due(until: ColumnElement[datetime]) -> ColumnElement[bool]:
    """Return the condition that the next attempt of a run is due by this time."""
    is_held = Run.waits_for.is_not_distinct_from(Wait.RESUME.value)
    return run_conditions.in_state(RunState.RETRYING) & (Run.retry_at <= until) & ~is_held


def reserve_retries(session: Session, limit: int = BATCH, *, excluded_queues: Collection[str] = ()) -> list[Message]:
    """Reserve runs whose next attempt is due, and increase their attempt number. Return their messages."""
    due = select(Run.id, Run.scheduled_for).where(is_retry_due(func.statement_timestamp()))
    due = due.where(Run.queue.not_in(excluded_queues))
    # the row of a run describes its current attempt; the table `attempts` has the past ones
    reset = dict.fromkeys(("worker", "attempt_started_at", "error", "reason", "retry_at", "lease_until"))
    reset |= dict.fromkeys(("resends", "returned_claims", "time_limit"))
    waits = _LIMIT_VALUES | {"waits_for": case((_TAKES_TURNS, Wait.RUN), else_=_LIMIT_VALUES["waits_for"])}
    return _reserve(session, due.limit(limit), attempt=Run.attempt + 1, **waits, **reset)


def reserve_held(session: Session, *, excluded_queues: Collection[str] = ()) -> list[Message]:
    """Reserve runs that waited for an earlier run of their task, if that run has ended. Return their messages."""
    other = aliased(Run)
    is_held = run_conditions.waits_for(Wait.RUN)
    # A retry is invisible to firing until its turn. So its task is locked first, and the next statement sees any run
    # that was fired meanwhile.
    retries = select(Run.task_id).where(is_held, _TAKES_TURNS, Run.queue.not_in(excluded_queues))
    with_retries = select(Task.id).where(Task.id.in_(retries))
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
    return _reserve(session, ready.where(Run.queue.not_in(excluded_queues)).limit(BATCH), **_LIMIT_VALUES)


def reserve_limited(
    session: Session, names: Collection[str], excluded_queues: Collection[str] = ()
) -> tuple[list[Message], dict[str, float]]:
    """Reserve the runs that these limits now permit. Return their messages, and when to check which limit again.

    Send the messages with `publishing.send_queued`. That saves a write for each run of a burst.
    """
    runs, waiting = admission.choose_runs(session, names, excluded_queues)
    state = case((Run.queue.in_(settings.load().external_queues), RunState.PENDING), else_=RunState.QUEUED)
    return reserve_locked(session, runs, state=state, waits_for=None, limited_for=_LIMITED_FOR), waiting


def update_waiting(session: Session, task: Task) -> None:
    """Let the waiting runs of a task use its present limit and priority.

    Without a limit, `publish_pending` sends them. Runs that were retried together keep their own limit.
    """
    values: dict[str, Any] = {"limit": task.limit}
    if task.limit is None:
        values |= {"waits_for": None, "limited_for": _LIMITED_FOR} | resends.NEVER_SENT
    is_open = (Run.task_id == task.id) & Run.finished_at.is_(None) & ~run_conditions.is_bulk_retry(Run)
    session.execute(update(Run).where(is_open, Run.state.in_(WAITING)).values(priority=task.priority))
    session.execute(update(Run).where(is_open, run_conditions.waits_for(Wait.LIMIT)).values(values))


def send_again(session: Session, task: Task) -> None:
    """Let `publish_pending` send the queued runs of a task to its present target, queue and host.

    Runs of other apps stay, because an app that is not connected would execute both messages.
    """
    is_queued = Run.finished_at.is_(None) & (Run.state == RunState.QUEUED)
    is_own = Run.queue.not_in(settings.load().external_queues)
    session.execute(update(Run).where(Run.task_id == task.id, is_queued, is_own).values(state=RunState.PENDING))


def _reserve(session: Session, chosen: Select[UUID, datetime], **values: Any) -> list[Message]:
    """Lock the chosen runs, make them pending and reserve them. Return their messages."""
    return reserve_locked(session, session.execute(chosen.with_for_update(skip_locked=True)), **values)


def reserve_locked(session: Session, locked: Iterable[Any], **values: Any) -> list[Message]:
    """Reserve runs that are locked. Return their messages, except those of runs that now wait for their limit."""
    keys = list(locked)
    if not keys:
        return []
    db.join_by_key(session)
    session.execute(
        update(Run)
        .where(_IS_AMONG_KEYS)
        .values({"state": RunState.PENDING, "published_at": func.statement_timestamp()} | values)
        .execution_options(synchronize_session=False),
        _key_values(keys),
    )
    messages, moved, deleted = [], [], []
    for row in db.execute(session, _READ_LOCKED, _key_values(keys)).all():
        run: Any = _RunRow._make(row[: len(_RUN_COLUMNS)])
        task: Any = _TaskRow._make(row[len(_RUN_COLUMNS) :])
        # A deletion cancels waiting runs, but a worker may requeue or fail a running one at the same moment or later.
        if task.state == TaskState.DELETED:
            deleted.append((run.id, run.scheduled_for))
            continue
        old_line = run.target, run.queue, run.resource or ""
        if has_moved(run, task):
            run = run._replace(target=task.target, queue=task.queue)
        outgoing = run_messages.build(task, run)
        if (outgoing.target, outgoing.queue, outgoing.resource) != old_line:
            moved.append(outgoing)
        if run.waits_for is None:
            messages.append(outgoing)
    _cancel_deleted(session, deleted)
    _move(session, moved)
    return messages


def _move(session: Session, moved: Sequence[Message]) -> None:
    """Let reserved runs follow their tasks to other targets, queues or hosts."""
    if not moved:
        return
    values = db.table_values(
        "moved",
        id=(each.id for each in moved),
        slot=(each.reference.slot for each in moved),
        target=(each.target for each in moved),
        queue=(each.queue for each in moved),
        resource=(each.resource or None for each in moved),
    )
    db.execute(session, _MOVE, values)


def _key_values(keys: Sequence[Any]) -> dict[str, list[Any]]:
    return db.table_values("reserved", id=(key[0] for key in keys), slot=(key[1] for key in keys))


def has_moved(run: Run, task: Task) -> bool:
    """Return whether a run must follow its task to another target or queue.

    A run with its own arguments keeps the target that these were meant for.
    """
    has_arguments = run.args is not None or run.kwargs is not None
    return not has_arguments and (run.target, run.queue) != (task.target, task.queue)


def _cancel_deleted(session: Session, keys: Sequence[Any]) -> None:
    """Cancel reserved runs of deleted tasks."""
    if not keys:
        return
    cancelled = {"state": RunState.CANCELLED, "reason": Reason.TASK_DELETED, "waits_for": None}
    session.execute(
        update(Run)
        .where(_IS_AMONG_KEYS)
        .values(cancelled | {"finished_at": func.statement_timestamp()})
        .execution_options(synchronize_session=False),
        _key_values(keys),
    )
    db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, Reason.TASK_DELETED, len(keys)))


# SQL statements, built once at import.
_LOCK_PENDING = (
    select(Run.id, Run.scheduled_for, Run.limit)
    .where(IS_UNSENT)
    # by the last try, so that runs that cannot be sent, for example because their queue is missing, do not delay others
    .order_by(func.coalesce(Run.published_at, Run.fired_at))
    .limit(BATCH)
    .with_for_update(skip_locked=True)
)
_READ_LOCKED = (
    select(*(getattr(Run, name) for name in _RUN_COLUMNS), *(getattr(Task, name) for name in _TASK_COLUMNS))
    .join_from(Run, Task, Task.id == Run.task_id)
    .where(_IS_AMONG_KEYS)
)
_moved = db.parameter_table(
    "moved", id=Uuid(), slot=DateTime(timezone=True), target=Text(), queue=Text(), resource=Text()
)
_MOVE = (
    update(Run)
    .where(Run.id == _moved.c.id, Run.scheduled_for == _moved.c.slot)
    .values(
        state=RunState.PENDING,  # the new queue may belong to another app
        target=_moved.c.target,
        queue=_moved.c.queue,
        resource=_moved.c.resource,
        sending=case((Run.target == _moved.c.target, Run.sending)),  # the app's message calls the former target
    )
)
