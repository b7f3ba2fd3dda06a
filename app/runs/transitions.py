"""State changes of runs before an attempt: record and send them. `attempts` and `cancelling` have the others.

Each state change is one conditional UPDATE. If it changes no row, another process was faster. All timestamps come from
PostgreSQL's clock.
"""

import itertools
import json
from collections import Counter
from collections.abc import Collection, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache, partial
from typing import Any, NamedTuple
from uuid import UUID, uuid4, uuid5

from sqlalchemy import (
    Boolean,
    DateTime,
    Integer,
    Text,
    Uuid,
    bindparam,
    case,
    cast,
    exists,
    func,
    literal_column,
    select,
    text,
    true,
    update,
)
from sqlalchemy.dialects.postgresql import JSONB, insert
from sqlalchemy.orm import Session

from app import db, settings
from app.db import run_conditions
from app.enums import Reason, RunState, Trigger, Wait
from app.messages import RunReference, resource_of
from app.models import Run, Task, TaskLike
from app.monitoring.statistics import rollups
from app.runs import recent_months
from app.telemetry import metrics, tracing


def make_run_id(task_id: UUID, slot: datetime) -> UUID:
    """Return the id of the run for a slot. Every process computes the same id."""
    return uuid5(task_id, _slot_name(slot))


@lru_cache(maxsize=64)  # many tasks share a slot
def _slot_name(slot: datetime) -> str:
    return f"{slot.astimezone(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"


class NewRun(NamedTuple):
    """A run to record."""

    id: UUID
    task: TaskLike
    slot: datetime
    trigger: Trigger
    missed: int = 0
    skipped: Reason | None = None
    skipped_by: str | None = None
    held: bool = False
    """Whether it waits until another run of its task has ended. `outbox.reserve_held` then sends it."""
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None
    planned_for: datetime | None = None
    """The original time, if a calendar has moved the slot, or if the run repeats another one."""
    repeat_of: UUID | None = None

    @property
    def expires_at(self) -> datetime | None:
        """The time after which no attempt starts. A backfill has none, because its slot is in the past."""
        if self.task.expires is None or self.trigger == Trigger.BACKFILL:
            return None
        return self.slot + self.task.expires

    @property
    def missed_slots(self) -> int:
        """The number of slots that an incident reports as missed. Slots from a pause of the task do not count."""
        last_start = self.expires_at if self.skipped == Reason.EXPIRED else None
        if (last_start or self.slot) < self.task.updated_at:
            return 0
        return self.missed + (self.skipped in {Reason.MISSED, Reason.EXPIRED})

    @property
    def must_wait(self) -> bool:
        """Whether it must not be sent yet, see `Wait`."""
        return self.held or self.task.limit is not None

    @property
    def is_ready(self) -> bool:
        return not (self.skipped or self.must_wait)

    @property
    def resource(self) -> str:
        args = self.task.args if self.args is None else self.args
        kwargs = self.task.kwargs if self.kwargs is None else self.kwargs
        return resource_of(self.task.target, args, kwargs)


def record(
    session: Session,
    now: datetime,
    new_runs: Sequence[NewRun],
    *,
    replaces_skipped: bool = False,
    queues_own: bool = False,
    started_by: str | None = None,
) -> set[UUID]:
    """Record runs. Return the ids of the new ones.

    A slot that already has a run is left out, because another beat or a backfill was first. With `replaces_skipped`, a
    skipped run is executed after all. With `queues_own`, the caller sends the runs next, and those for Punctual's
    workers are recorded as queued.

    Name, target and queue are copied from `tasks` in SQL, which is cheaper than sending them as parameters.
    """
    if not new_runs:
        return set()
    external_queues = settings.load().external_queues
    values = db.table_values(
        "new",
        id=(run.id for run in new_runs),
        task_id=(run.task.id for run in new_runs),
        slot=(run.slot for run in new_runs),
        trigger=(run.trigger for run in new_runs),
        missed=(run.missed for run in new_runs),
        skipped=(run.skipped for run in new_runs),
        held=(run.held for run in new_runs),
        queued=(queues_own and run.is_ready and run.task.queue not in external_queues for run in new_runs),
        resource=(run.resource or None for run in new_runs),
        args=(_json(run.args) for run in new_runs),
        kwargs=(_json(run.kwargs) for run in new_runs),
    )
    has_moved = any(run.planned_for for run in new_runs)
    if has_moved:
        values |= db.table_values("new", planned_for=(run.planned_for for run in new_runs))
        values |= db.table_values("new", repeat_of=(run.repeat_of for run in new_runs))
    statement = _record_statement(has_moved=has_moved, replaces_skipped=replaces_skipped)
    recorded = {run_id for (run_id,) in statement(values | {"at": now, "starter": started_by}, session)}
    # so rare that the INSERT of a burst does not carry the column
    if skipped := [run for run in new_runs if run.skipped_by and run.id in recorded]:
        rows = [{"id": run.id, "scheduled_for": run.slot, "skipped_by": run.skipped_by} for run in skipped]
        session.execute(update(Run), rows)
    db.after_commit(session, partial(_count_new_runs, [run for run in new_runs if run.id in recorded]))
    # the rollups of recent slots are still open, so runs that are recorded on time need no further statement
    rollups.reopen(session, [run.slot for run in new_runs if run.slot < now - rollups.OPEN_FOR and run.id in recorded])
    return recorded


def record_manual(
    session: Session,
    now: datetime,
    task: Task,
    args: list[Any] | None,
    kwargs: dict[str, Any] | None,
    *,
    started_by: str | None = None,
    repeated: Run | None = None,
) -> NewRun:
    """Record a run that is due now, independent of the schedule.

    Scheduled slots are whole milliseconds. The slot of a manual run is a microsecond later, so that they never collide.
    """
    first = now.replace(microsecond=now.microsecond // 1000 * 1000 + 1)
    for slot in (first + timedelta(milliseconds=n) for n in itertools.count()):
        new = NewRun(id=uuid4(), task=task, slot=slot, trigger=Trigger.MANUAL, args=args, kwargs=kwargs)
        if repeated:
            new = new._replace(planned_for=repeated.planned_for or repeated.scheduled_for, repeat_of=repeated.id)
        if record(session, now, [new], started_by=started_by):  # otherwise another run of the task has this slot
            break
    return new


def _count_new_runs(recorded: Sequence[NewRun]) -> None:
    """Count and trace new runs. They are grouped first, because one firing may record thousands."""
    for (trigger, skipped), count in Counter((run.trigger, run.skipped) for run in recorded).items():
        if skipped is None:
            metrics.RUNS_FIRED.labels(trigger).inc(count)
        else:
            metrics.count_runs(RunState.SKIPPED, skipped, count)
    for run in recorded:
        if run.skipped is None:
            tracing.fired(run.task.id, run.id, run.slot)


def mark_queued(session: Session, sent: Sequence[RunReference]) -> None:
    """Mark the runs of confirmed messages as queued. Claimed runs are not changed."""
    db.execute(session, _MARK_QUEUED, run_conditions.attempts_values(sent, sent_at=(each.sent_at for each in sent)))


def mark_unsent(session: Session, unconfirmed: Sequence[RunReference]) -> None:
    """Make runs pending that were recorded as queued. Claimed runs are not changed."""
    db.execute(session, _MARK_UNSENT, run_conditions.attempts_values(unconfirmed))


def lock_pending(session: Session, sent: Sequence[RunReference]) -> list[RunReference]:
    """Return the runs that are pending and could be locked without waiting."""
    locked = set(db.execute(session, _LOCK_PENDING, run_conditions.attempts_values(sent)).scalars())
    return [reference for reference in sent if reference.run in locked]


def open_tasks(session: Session, task_ids: Collection[UUID]) -> set[UUID]:
    """Return the tasks that have an open run which their overlap policy considers."""
    if not task_ids:
        return set()
    in_months = recent_months.ALL
    if len(task_ids) >= recent_months.LARGE_BATCH:  # otherwise the check would cost more than it saves
        in_months = recent_months.condition(session)
    statement = _open_tasks_statement(in_months)
    return {task_id for (task_id,) in statement(db.table_values("wanted", id=task_ids), session)}


def tasks_with_other_work(session: Session, task_ids: Collection[UUID]) -> set[UUID]:
    """Return the tasks whose open runs replace no scheduled run, because they have other arguments or another time."""
    if not task_ids:
        return set()
    return set(db.execute(session, _WITH_OTHER_WORK, db.table_values("wanted", id=task_ids)).scalars())


def held_tasks(session: Session, task_ids: Collection[UUID]) -> set[UUID]:
    """Return the tasks that have a held run."""
    if not task_ids:
        return set()
    waiting_tasks = select(Run.task_id).where(Run.task_id.in_(task_ids), run_conditions.waits_for(Wait.RUN))
    return set(session.scalars(waiting_tasks.where(run_conditions.can_overlap(Run))))


def _json(value: Any) -> str | None:
    return None if value is None else json.dumps(value)


@cache
def _record_statement(*, has_moved: bool, replaces_skipped: bool) -> db.DriverStatement:
    """Build the INSERT of `record`. Only that for moved slots has their original times, so a burst carries less."""
    time = DateTime(timezone=True)
    moved: dict[str, Any] = {"planned_for": time, "repeat_of": Uuid()}
    new = db.parameter_table(
        "new",
        id=Uuid(),
        task_id=Uuid(),
        slot=time,
        trigger=Text(),
        missed=Integer(),
        skipped=Text(),
        held=Boolean(),
        queued=Boolean(),
        resource=Text(),
        args=Text(),
        kwargs=Text(),
        **(moved if has_moved else {}),
    )
    at = bindparam("at", type_=time)
    values = {
        "id": new.c.id,
        "task_id": new.c.task_id,
        "scheduled_for": new.c.slot,
        "trigger": new.c.trigger,
        "started_by": bindparam("starter", type_=Text()),
        "attempt": literal_column("1"),
        "task_name": Task.name,
        "target": Task.target,
        "queue": Task.queue,
        "limit": Task.limit,
        "priority": Task.priority,
        "expires_at": case((new.c.trigger != literal_column(f"'{Trigger.BACKFILL}'"), new.c.slot + Task.expires)),
        "missed": new.c.missed,
        Run.resource.name: new.c.resource,
        "args": cast(new.c.args, JSONB),
        "kwargs": cast(new.c.kwargs, JSONB),
        "state": case(
            (new.c.queued, RunState.QUEUED), (new.c.skipped.is_(None), RunState.PENDING), else_=RunState.SKIPPED
        ),
        "reason": new.c.skipped,
        "waits_for": case(
            (new.c.queued | new.c.skipped.is_not(None), None),
            (new.c.held, Wait.RUN),
            (Task.limit.is_not(None), Wait.LIMIT),
        ),
        "fired_at": at,
        "published_at": case((new.c.queued, at)),
        "finished_at": case((new.c.skipped.is_not(None), at)),
    }
    if has_moved:
        values |= {"planned_for": new.c.planned_for, "repeat_of": new.c.repeat_of}
    rows = select(*values.values()).join_from(new, Task, Task.id == new.c.task_id)
    statement = insert(Run).from_select(list(values), rows)
    if replaces_skipped:
        replaced = {name: statement.excluded[name] for name in (*_REPLACED, "skipped_by")}
        statement = statement.on_conflict_do_update(_ONE_PER_SLOT, set_=replaced, where=run_conditions.IS_LEFT_OUT)
    else:
        statement = statement.on_conflict_do_nothing(constraint=_ONE_PER_SLOT)
    return db.DriverStatement(statement.returning(Run.id))


_ONE_PER_SLOT = "uq_runs_task_slot"
_REPLACED = ("trigger", "state", "reason", "limit", "priority", "waits_for", "fired_at", "finished_at", "expires_at")

# SQL statements, built once at import.
_listed = run_conditions.attempts_table()
_LOCK_PENDING = (
    select(Run.id)
    .join_from(_listed, Run, run_conditions.is_in_with_state(_listed, {RunState.PENDING}))
    .with_for_update(of=Run, skip_locked=True)
)
_MARK_UNSENT = (
    update(Run)
    .where(run_conditions.is_in_with_state(_listed, {RunState.QUEUED}))
    .values(state=RunState.PENDING, published_at=None)
)

_sent = run_conditions.attempts_table(sent_at=DateTime(timezone=True))
_MARK_QUEUED = (
    update(Run)
    .where(run_conditions.is_in_with_state(_sent, {RunState.PENDING}))
    .values(state=RunState.QUEUED, published_at=func.coalesce(_sent.c.sent_at, func.statement_timestamp()))
)

_wanted = db.parameter_table("wanted", id=Uuid())
_HAS_TASKS_ARGUMENTS = exists().where(Task.id == Run.task_id, Task.args == Run.args, Task.kwargs == Run.kwargs)
_IS_USUAL_WORK = ~Run.is_manual_retry & Run.repeat_of.is_(None) & (Run.args.is_(None) | _HAS_TASKS_ARGUMENTS)
_WITH_OTHER_WORK = select(_wanted.c.id).where(~run_conditions.open_runs(Run, _wanted.c.id, _IS_USUAL_WORK).exists())


@lru_cache(maxsize=2)
def _open_tasks_statement(in_months: str) -> db.DriverStatement:
    wanted = db.parameter_table("wanted", id=Uuid())
    open_runs = run_conditions.open_runs(Run, wanted.c.id).where(text(in_months))
    one_open = open_runs.limit(literal_column("1")).lateral("one_open")
    return db.DriverStatement(select(wanted.c.id).join_from(wanted, one_open, true()))
