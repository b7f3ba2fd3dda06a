"""Records the planned slots of locked tasks as runs, and stores the next slots of these tasks."""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import (
    Boolean,
    DateTime,
    Integer,
    Text,
    Uuid,
    case,
    cast,
    literal_column,
    update,
)
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Session

from app import db
from app.dispatch import planning
from app.enums import Overlap, Reason, Trigger
from app.models import Task
from app.monitoring import incidents
from app.runs import kept_slots, transitions
from app.schedules import policies
from app.schedules.policies import SlotDecision


def record(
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


_SKIPPED = {SlotDecision.MISS: Reason.MISSED, SlotDecision.SKIP: Reason.OVERLAP, SlotDecision.EXPIRE: Reason.EXPIRED}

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
