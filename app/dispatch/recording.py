"""Records the planned slots of locked tasks as runs, and stores the next slots of these tasks."""

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from uuid import UUID

from sqlalchemy.orm import Session

from app.dispatch import planning, positions
from app.enums import Overlap, Reason, Trigger
from app.monitoring import incidents
from app.runs import absent_workers, cancelling, kept_slots, transitions
from app.runs.apps import unread_reports
from app.schedules import policies
from app.schedules.policies import SlotDecision


def record(
    session: Session, now: datetime, plans: Sequence[planning.Plan], *, queues_own: bool = False
) -> tuple[list[transitions.NewRun], Counter[UUID]]:
    """Record the planned runs and set the next slots. Return the runs to execute, and their number per task."""
    planned = plan_runs(session, now, plans)
    recorded = transitions.record(session, now, planned, queues_own=queues_own)
    new = planned if len(recorded) == len(planned) else [run for run in planned if run.id in recorded]
    incidents.report_missed(session, [run for run in new if run.missed_slots])
    new_runs = [run for run in new if not run.skipped]
    kept_slots.skip_oldest(session, now, [run.task for run in new_runs if run.held])
    run_counts = Counter(run.task.id for run in new_runs)
    positions.save_replanned(session, [plan.task for plan in plans if isinstance(plan.task, planning.Replanned)])
    positions.advance(session, plans, run_counts, {run.task.id: run.slot for run in planned})
    return new_runs, run_counts


def plan_runs(session: Session, now: datetime, plans: Sequence[planning.Plan]) -> list[transitions.NewRun]:
    """Apply the overlap policies and `max_runs` to due slots. Return the runs to record.

    The tasks are locked, so no other beat adds a run before these are inserted. An open run may end after it was read
    here. Then one slot too many is held or skipped, but never one too few.
    """
    open_tasks = transitions.open_tasks(session, [plan.task.id for plan in plans if plan.task.overlap != Overlap.ALLOW])
    open_by_policy: dict[str, set[UUID]] = {policy: set() for policy in Overlap}
    overlapping = [plan for plan in plans if plan.task.id in open_tasks]
    for plan in overlapping:
        # a slot that is recorded as missed must not cancel an open run
        if not all(due_slot.skipped for due_slot in plan.due):
            open_by_policy[plan.task.overlap].add(plan.task.id)
    held_tasks = transitions.held_tasks(session, open_by_policy[Overlap.QUEUE])
    if to_cancel := open_by_policy[Overlap.CANCEL]:
        open_tasks = open_tasks - to_cancel | cancelling.supersede(session, now, to_cancel)
    skipping = open_by_policy[Overlap.SKIP]
    if absent_workers.skip_older(session, now, [plan.task for plan in overlapping if plan.task.id in skipping]):
        open_tasks = open_tasks - skipping | transitions.open_tasks(session, skipping)
    with_other_work = transitions.tasks_with_other_work(session, skipping & open_tasks)
    still_open = [plan.task for plan in overlapping if plan.task.id in open_tasks]
    keeping = kept_slots.find_keeping(session, still_open) | unread_reports.find_keeping(session, now, still_open)
    new = []
    for plan in plans:
        is_open = plan.task.id in open_tasks
        has_held = plan.task.id in held_tasks
        keeps = (is_open and plan.task.id in keeping) or kept_slots.keeps_together(plan.task, plan.due)
        overlap = Overlap.QUEUE if plan.task.id in with_other_work else plan.task.overlap
        decisions = _apply_overlap(tuple(plan.due), overlap, is_open=is_open, has_held=has_held, keeps=keeps)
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


_apply_overlap = lru_cache(maxsize=64)(policies.apply_overlap)  # most tasks of a burst share their slots
_SKIPPED = {SlotDecision.MISS: Reason.MISSED, SlotDecision.SKIP: Reason.OVERLAP, SlotDecision.EXPIRE: Reason.EXPIRED}
