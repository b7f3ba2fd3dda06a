"""Fire due tasks: record their runs, then send them to the broker.

Two paths lead here. The Redis schedule calls `fire` at the time of a slot. The overdue sweep calls `fire_overdue` for
tasks that the schedule missed. Both functions work in two steps:

1. One transaction locks the due tasks, records their runs and sets their next slots.
2. The runs are published with publisher confirms. Unconfirmed runs are pending, and the chore `publish_pending` sends
   them again. If a message is lost later, a worker's sweep takes its run.

No transaction is open while the broker is called. Two beats may fire the same task at once. That is harmless, because
the second one finds no due slot, or a slot whose run is already recorded.
"""

import json
import logging
from collections import Counter, namedtuple
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import (
    ARRAY,
    Boolean,
    ColumnElement,
    DateTime,
    Integer,
    Text,
    Uuid,
    any_,
    bindparam,
    case,
    cast,
    func,
    literal_column,
    select,
    union_all,
    update,
)
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session

from app import clock, db, errors, settings
from app.dispatch import batching, outbox, planning
from app.enums import IncidentKind, Overlap, Reason, TaskState, Trigger
from app.messages import BrokerMessage, Message
from app.models import Run, Task, TaskLike
from app.monitoring import clocks, incidents
from app.process import failpoints, liveness
from app.runs import kept_slots, transitions
from app.schedules import policies
from app.schedules.policies import SlotDecision

BATCH = 500

OVERDUE_AFTER = timedelta(seconds=3)
"""Age of a due slot from which the overdue sweep fires it.

A slot becomes this old if the Redis entry of its task is missing, or if no beat owns the bucket of the task.
"""

Publish = Callable[[Sequence[BrokerMessage]], list[BrokerMessage]]
"""A function that sends messages and returns the confirmed ones, such as `publisher.Publisher.publish`."""

log = logging.getLogger(__name__)

COLUMNS = [getattr(Task, name).label(name) for name in TaskLike.__annotations__]

# Reading an attribute of SQLAlchemy's rows takes six times as long.
_TaskRow = namedtuple("_TaskRow", [*TaskLike.__annotations__, "now"])  # type: ignore[misc]  # noqa: PYI024


@dataclass(frozen=True, kw_only=True)
class FiringResult:
    """The result of firing tasks."""

    runs: list[transitions.NewRun]
    """Runs to send."""
    next_run_at: dict[UUID, datetime | None]
    """When each task is due next, see `planning.next_slots`. Due tasks that another process had locked are absent."""
    limits: Collection[str] = ()
    """The limits that some of the recorded runs wait for."""
    slow: dict[UUID, TaskLike] = field(default_factory=dict)
    """Due tasks that take too long to plan while rows are locked, by id. `fire_overdue` fires them."""

    def messages(self, sent_at: datetime | None = None) -> list[Message]:
        return [outbox.message(run.task, run, sent_at) for run in self.runs]


def fire(publish: Publish, task_ids: Collection[UUID]) -> FiringResult:
    """Fire the given tasks if they are due and no other process has locked them.

    Runs for Punctual's workers are recorded as queued at once, because a second write would slow down each burst. If
    this beat dies before it has sent them, the workers' sweep takes them.
    """
    with db.lookups() as session:
        rows, read_at = _lock(session, task_ids), clock.monotonic()
        now = rows[0].now if rows else db.now(session)
        clocks.require_agreement(session, now)
        fired = _record_due(session, now, task_ids, rows, queues_own=True)
    sent_at = now + timedelta(seconds=clock.monotonic() - read_at)
    send_queued(publish, fired.messages(sent_at))
    return fired


def send_queued(publish: Publish, messages: Sequence[Message]) -> None:
    """Like `send`, if the runs for Punctual's workers are queued already. The unconfirmed ones become pending."""
    confirmed = {message.id for message in publish_all(publish, messages)}
    external_queues = settings.load().external_queues
    mark_queued([each for each in messages if each.id in confirmed and each.queue in external_queues])
    if unsent := [
        each.reference for each in messages if each.id not in confirmed and each.queue not in external_queues
    ]:
        with db.lookups() as session:
            transitions.mark_unsent(session, unsent)


def fire_overdue(publish: Publish, overdue: timedelta, limit: int = BATCH) -> FiringResult:
    """Fire tasks whose next slot is older than `overdue`.

    This also syncs their Redis entries again, because these may be missing.
    """
    with db.transaction() as session:
        now = db.now(session)
        clocks.require_agreement(session, now)
        task_ids = _lock_overdue(session, now, overdue, limit)
        fired = record_due(session, now, task_ids)
        if task_ids:
            db.execute(
                session, _SYNC_AGAIN, {"task_ids": [task_id for task_id in task_ids if task_id not in fired.slow]}
            )
    send(publish, fired.messages())
    end = clock.monotonic() + planning.MAX_TIME
    for task in fired.slow.values():
        _fire_slow(publish, task, now)
        if clock.monotonic() > end:
            break
    return fired


def _lock_overdue(session: Session, now: datetime, overdue: timedelta, limit: int) -> Sequence[UUID]:
    """Lock overdue tasks, beginning with the tasks that can still start on time."""
    values = {"until": now - overdue, "on_time_from": now - policies.START_TOLERANCE, "limit": limit}
    return db.execute(session, _LOCK_OVERDUE, values).scalars().all()


def is_due(until: ColumnElement[datetime]) -> ColumnElement[bool]:
    """Return the condition that a task has a slot to fire by this time."""
    return (Task.state == TaskState.ACTIVE) & (Task.next_run_at <= until)


def _fire_slow(publish: Publish, task: TaskLike, now: datetime) -> None:
    """Plan a task while no row is locked, then fire it. Pause it if planning takes longer than MAX_TIME."""
    # MAX_TIME limits processor time; on a busy machine, much more time passes on the watchdog's clock
    liveness.mark("planning a slow task", timeout=10 * planning.MAX_TIME)
    try:
        plan = planning.plan(task, now, planning.MAX_TIME)
    except errors.TooSlow:
        plan = None
    liveness.mark("planned a slow task")
    with db.transaction() as session:
        rows = _lock(session, [task.id])
        if not rows or any(getattr(rows[0], column.key) != getattr(task, column.key) for column in COLUMNS):
            return  # changed or fired in the meantime
        if plan is None:
            log.error("pausing task %s: %s", task.id, planning.TOO_SLOW_REASON)
            _auto_pause(session, now, {task.id: planning.TOO_SLOW_REASON})
            return
        new_runs, _ = _record(session, now, [plan])
        db.execute(session, _SYNC_AGAIN, {"task_ids": [task.id]})
    send(publish, FiringResult(runs=[run for run in new_runs if not run.must_wait], next_run_at={}).messages())


def restore_slots(session: Session, now: datetime) -> int:
    """Set back the next slots of tasks that fired while the clock was ahead. Return the number of tasks.

    Slots that already have a run are not repeated.
    """
    future = now + clocks.TOLERANCE
    early_tasks = func.array(select(Run.task_id).where(Run.scheduled_for > future).distinct().scalar_subquery())
    is_early = (Task.state == TaskState.ACTIVE) & (Task.last_run_at > future) & (Task.id == any_(early_tasks))
    tasks = session.scalars(select(Task).where(is_early).limit(BATCH).with_for_update(skip_locked=True)).all()
    for task in tasks:
        if planning.history_of(task).position > now:
            task.slot_history = task.calendar_fired_until = None
        task.next_run_at = planning.timetable(task, now).next_after(now) or task.next_run_at
        task.last_run_at = now
        task.version += 1
    return len(tasks)


def record_due(session: Session, now: datetime, task_ids: Collection[UUID]) -> FiringResult:
    """Record the due runs of tasks and set their next slots. Return the runs to send.

    Tasks that another process has locked are skipped.
    """
    return _record_due(session, now, task_ids, _lock(session, task_ids))


def _lock(session: Session, task_ids: Collection[UUID]) -> Sequence[Any]:
    """Lock the tasks that no other process has locked. Each row includes PostgreSQL's time, to save a round trip."""
    if not task_ids:
        return []
    return [_TaskRow._make(row) for row in db.execute(session, _LOCK, {"task_ids": list(task_ids)}).all()]


def _record_due(
    session: Session, now: datetime, task_ids: Collection[UUID], locked: Sequence[TaskLike], *, queues_own: bool = False
) -> FiringResult:
    due = [task for task in locked if task.state == TaskState.ACTIVE and task.next_run_at and task.next_run_at <= now]
    plans = planning.plan_all(due, now)
    _auto_pause(session, now, plans.invalid)
    new_runs, run_counts = _record(session, now, plans.ready, queues_own=queues_own)
    unlocked = {*task_ids}.difference(task.id for task in locked)
    next_run_at = _read_next_slots(session, now, unlocked) | planning.next_slots(locked, plans, run_counts)
    return FiringResult(
        runs=[run for run in new_runs if not run.must_wait],
        next_run_at=next_run_at,
        limits={run.task.limit for run in new_runs if run.task.limit is not None and run.must_wait},
        slow=plans.slow,
    )


def _record(
    session: Session, now: datetime, plans: Sequence[planning.Plan], *, queues_own: bool = False
) -> tuple[list[transitions.NewRun], Counter[UUID]]:
    """Record the planned runs and set the next slots. Return the runs to execute, and their number per task."""
    planned = plan_runs(session, now, plans)
    recorded = transitions.record(session, now, planned, queues_own=queues_own)
    incidents.report_missed(session, [run for run in planned if run.id in recorded and run.missed_slots])
    new_runs = [run for run in planned if run.id in recorded and not run.skipped]
    kept_slots.skip_oldest(session, now, [run.task for run in new_runs if run.held])
    run_counts = Counter(run.task.id for run in new_runs)
    save_replanned(session, [plan.task for plan in plans if isinstance(plan.task, planning.Replanned)])
    _advance(session, plans, run_counts, {run.task.id: run.slot for run in planned})
    return new_runs, run_counts


def send(publish: Publish, batch: Sequence[Message]) -> int:
    """Publish messages whose runs are committed, and mark the confirmed runs as queued. Return their number."""
    confirmed = publish_all(publish, batch)
    mark_queued(confirmed)
    return len(confirmed)


def publish_all(publish: Publish, batch: Sequence[Message]) -> list[Message]:
    """Publish messages whose runs are committed, several runs per message if possible. Return the confirmed ones."""
    if not batch:
        return []
    failpoints.check("fired")
    confirmed = publish(batching.combine(batch, batching.throughput()))
    failpoints.check("confirmed")
    return [message for outgoing in confirmed for message in outgoing.messages]


def mark_queued(sent: Sequence[Message]) -> None:
    """Mark the runs of confirmed messages as queued, so that `publish_pending` does not send them again."""
    # The first reports of an app may already lock some of its runs. Waiting for them can deadlock and leave all others
    # pending, and an app would execute their second messages too. So the others are committed first.
    external_queues = settings.load().external_queues
    if to_apps := [message.reference for message in sent if message.queue in external_queues]:
        with db.lookups() as session:
            transitions.mark_queued(session, transitions.lock_pending(session, to_apps))
    if sent:
        with db.lookups() as session:
            transitions.mark_queued(session, [message.reference for message in sent])


def _auto_pause(session: Session, now: datetime, reasons: Mapping[UUID, str]) -> None:
    """Pause tasks that cannot be planned.

    `auto_pause_reason` identifies these tasks. Their note does not, because a person could write the same text.
    """
    for task_id, reason in reasons.items():
        note = {"note": f"Paused by Punctual: {reason}", "auto_pause_reason": reason, "maintenance": None}
        values = note | {"state": TaskState.PAUSED, "version": Task.version + 1, "updated_at": now}
        session.execute(update(Task).where(Task.id == task_id).values(values))
    problems = [
        incidents.Problem(task_id=task_id, note=f"Paused by Punctual: {why}") for task_id, why in reasons.items()
    ]
    incidents.report(session, IncidentKind.PAUSED, problems)


def plan_runs(session: Session, now: datetime, plans: Sequence[planning.Plan]) -> list[transitions.NewRun]:
    """Apply the overlap policies and `max_runs` to due slots. Return the runs to record.

    The tasks are locked, so no other beat adds a run before these are inserted. An open run may end after it was read
    here. Then one slot too many is held or skipped, but never one too few.
    """
    open_tasks = transitions.open_tasks(session, [plan.task.id for plan in plans if plan.task.overlap != Overlap.ALLOW])
    open_by_policy: dict[str, set[UUID]] = {policy: set() for policy in Overlap}
    for plan in plans:
        # a slot that is recorded as missed must not cancel an open run
        if plan.task.id in open_tasks and not all(due_slot.skipped for due_slot in plan.due):
            open_by_policy[plan.task.overlap].add(plan.task.id)
    held_tasks = transitions.held_tasks(session, open_by_policy[Overlap.QUEUE])
    if to_cancel := open_by_policy[Overlap.CANCEL]:
        open_tasks = open_tasks - to_cancel | transitions.supersede(session, now, to_cancel)
    keeping = kept_slots.find_keeping(session, [plan.task for plan in plans if plan.task.id in open_tasks])
    new = []
    for plan in plans:
        is_open, has_held = plan.task.id in open_tasks, plan.task.id in held_tasks
        policy, keeps = Overlap(plan.task.overlap), plan.task.id in keeping
        decisions = policies.apply_overlap(plan.due, policy, is_open=is_open, has_held=has_held, keeps=keeps)
        if plan.task.max_runs is not None:
            decisions = policies.apply_max_runs(decisions, plan.task.max_runs - plan.task.run_count)
        for due, decision in zip(plan.due, decisions, strict=False):
            new.append(
                transitions.NewRun(
                    id=transitions.make_run_id(plan.task.id, due.slot),
                    task=plan.task,
                    slot=due.slot,
                    planned_for=due.planned_for,
                    trigger=Trigger.SCHEDULE,
                    missed=due.missed,
                    skipped=Reason.BY_USER if due.skipped_by else _SKIPPED.get(decision),
                    skipped_by=due.skipped_by,
                    held=decision == SlotDecision.HOLD,
                )
            )
    return new


def _advance(
    session: Session,
    plans: Sequence[planning.Plan],
    run_counts: Mapping[UUID, int],
    last_slots: Mapping[UUID, datetime],
) -> None:
    """Set the next slots of all planned tasks with one statement."""
    if not plans:
        return
    values = db.table_values(
        "planned",
        id=(plan.task.id for plan in plans),
        next_run_at=(plan.next_run_at(run_counts[plan.task.id]) for plan in plans),
        last_run_at=(last_slots.get(plan.task.id, plan.task.last_run_at) for plan in plans),
        new_runs=(run_counts[plan.task.id] for plan in plans),
        has_ended=(plan.has_ended(run_counts[plan.task.id]) for plan in plans),
    )
    db.execute(session, _ADVANCE, values)


def save_replanned(session: Session, tasks: Sequence[Any]) -> None:
    """Store the results of `planning.current` for locked tasks."""
    if not tasks:
        return
    values = db.table_values(
        "replanned",
        id=(task.id for task in tasks),
        slot=(task.next_run_at for task in tasks),
        skips=(json.dumps(task.skips) if task.skips else None for task in tasks),
        history=(task.slot_history for task in tasks),
        version=(task.calendar_version for task in tasks),
        fired_until=(task.calendar_fired_until for task in tasks),
    )
    db.execute(session, _SAVE_REPLANNED, values)


def _read_next_slots(session: Session, now: datetime, unlocked: Collection[UUID]) -> dict[UUID, datetime | None]:
    """Return when tasks are due next, or None for never. Leave out due ones, because others have their locks."""
    slots: dict[UUID, datetime | None] = dict.fromkeys(unlocked)
    if not unlocked:
        return slots
    for task in db.execute(session, _NEXT_SLOTS, {"task_ids": list(unlocked)}):
        if task.state != TaskState.ACTIVE or task.next_run_at is None:
            continue
        if task.next_run_at > now:
            slots[task.id] = task.next_run_at
        else:
            del slots[task.id]
    return slots


def find_deleted(session: Session, unlocked: Collection[UUID]) -> set[UUID]:
    """Return the tasks that do not exist. The others are locked by another process."""
    return (
        {*unlocked}.difference(db.execute(session, _EXISTING, {"task_ids": list(unlocked)}).scalars())
        if unlocked
        else set()
    )


_SKIPPED = {SlotDecision.MISS: Reason.MISSED, SlotDecision.SKIP: Reason.OVERLAP, SlotDecision.EXPIRE: Reason.EXPIRED}

# SQL statements, built once at import.
_HAS_ID = Task.id == any_(bindparam("task_ids", type_=ARRAY(Uuid())))
_LOCK = select(*COLUMNS, func.clock_timestamp().label("now")).where(_HAS_ID).with_for_update(skip_locked=True)
_NEXT_SLOTS = select(Task.id, Task.state, Task.next_run_at).where(_HAS_ID)
_LIMIT = bindparam("limit", type_=Integer())
_IS_ON_TIME = Task.next_run_at >= bindparam("on_time_from", type_=DateTime(timezone=True))
_overdue = (
    select(Task.id)
    .where(is_due(bindparam("until", type_=DateTime(timezone=True))))
    .order_by(Task.next_run_at)
    .limit(_LIMIT)
    .with_for_update(skip_locked=True)
)
# PostgreSQL reads and locks the second part only as far as the limit requires.
_LOCK_OVERDUE = union_all(
    select(_overdue.where(_IS_ON_TIME).cte("on_time")), select(_overdue.where(~_IS_ON_TIME).cte("missed"))
).limit(_LIMIT)
# No index has both `id` and `version`. With `id` alone, PostgreSQL might read a whole index.
_EXISTING = select(Task.id, Task.version).where(_HAS_ID)
_SYNC_AGAIN = update(Task).where(_HAS_ID).values(synced_version=0)

_planned = db.parameter_table(
    "planned",
    id=Uuid(),
    next_run_at=DateTime(timezone=True),
    last_run_at=DateTime(timezone=True),
    new_runs=Integer(),
    has_ended=Boolean(),
)
_ADVANCE = (
    update(Task)
    .where(Task.id == _planned.c.id)
    .values(
        next_run_at=_planned.c.next_run_at,
        last_run_at=_planned.c.last_run_at,
        run_count=Task.run_count + _planned.c.new_runs,
        state=case((_planned.c.has_ended, literal_column("'completed'")), else_=Task.state),
    )
)

_TIME = DateTime(timezone=True)
_replanned = db.parameter_table(
    "replanned", id=Uuid(), slot=_TIME, skips=Text(), history=Text(), version=_TIME, fired_until=_TIME
)
# A new version makes the beat that owns the task write its Redis entry again.
_SAVE_REPLANNED = (
    update(Task)
    .where(Task.id == _replanned.c.id)
    .values(
        next_run_at=_replanned.c.slot,
        version=Task.version + case((Task.next_run_at.is_distinct_from(_replanned.c.slot), 1), else_=0),
        skips=cast(_replanned.c.skips, JSONB),
        slot_history=_replanned.c.history,
        calendar_version=_replanned.c.version,
        calendar_fired_until=_replanned.c.fired_until,
    )
)
