"""Fire followers: tasks with the schedule `after`, whose predecessor has ended a run.

A trigger adds a row to `due_followers` in the transaction of that outcome, in any process. `record_due`
replaces the row with a run in one transaction. That run has the predecessor's slot, so it cannot exist twice.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import func, select, text
from sqlalchemy.orm import Session

from app import db, shards
from app.db import run_conditions
from app.dispatch import firing, follower_skips, outbox, planning, positions, recording
from app.enums import IN_USE, Catchup, IncidentKind, Overlap, Reason, TaskState, Trigger
from app.messages import Message
from app.models import DueFollower, Run, Task, TaskLike
from app.monitoring import incidents
from app.runs import expiry, kept_slots, transitions
from app.runs.transitions import NewRun
from app.schedules import policies

BATCH = 200
"""Due slots that one transaction handles. Each may carry a result of 64 KiB."""

OVERLAP_NOTE = (
    "An outcome of its upstream task was left out, because the previous run had not ended."
    " Retry the skipped run, and choose the catch-up policy `all` to let outcomes wait."
)


class Fired(NamedTuple):
    """The result of firing followers."""

    slots: int
    """The number of due slots that were handled."""
    messages: list[Message]
    limits: list[str]
    """The limits that some of the new runs wait for."""


class Outcome(NamedTuple):
    """A slot of a follower, and when the run of its predecessor ended."""

    slot: datetime
    due_at: datetime
    planned_for: datetime | None


def record_due(session: Session, now: datetime) -> Fired:
    """Record the runs of due followers, and reserve them for sending. Skip tasks that another process has locked."""
    oldest = session.execute(_OLDEST).all()
    if not oldest:
        return Fired(0, [], [])
    task_ids = {row.task_id for row in oldest}
    # the locks make the overlap policy see all runs, and keep a second beat away from these slots
    tasks = {task.id: task for task in session.scalars(_LOCK.where(Task.id.in_(task_ids)))}
    own = tasks.keys() | firing.find_deleted(session, task_ids - tasks.keys())
    wanted = [row for row in oldest if row.task_id in own]
    new_runs = _record(session, now, tasks, wanted)
    messages = outbox.reserve_locked(session, [(run.id, run.slot) for run in new_runs if run.is_ready])
    return Fired(len(wanted), messages, sorted({run.task.limit for run in new_runs if run.task.limit}))


def record_paused(session: Session, now: datetime, paused: Sequence[Task]) -> None:
    """Record the slots of locked, paused followers that were due by `now`, and that no beat has seen yet."""
    tasks = {task.id: task for task in paused}
    due = select(DueFollower.task_id, DueFollower.slot).where(DueFollower.task_id.in_(tasks), DueFollower.due_at <= now)
    if wanted := session.execute(due).all():
        _record(session, now, tasks, wanted)


def _record(session: Session, now: datetime, tasks: Mapping[UUID, Task], wanted: Sequence[Any]) -> list[NewRun]:
    """Replace due slots of locked tasks with runs, and return the new runs."""
    values = db.table_values("wanted", task_id=(row.task_id for row in wanted), slot=(row.slot for row in wanted))
    taken = db.execute(session, _TAKE, values).all()
    due = [row for row in taken if not row.has_run and row.task_id in tasks and tasks[row.task_id].state in IN_USE]
    planned = _plan_due(session, now, tasks, due)
    recorded = transitions.record(session, now, planned)
    new_runs = [run for run in planned if run.id in recorded]
    save_causes(session, new_runs, due)
    count_runs(tasks, new_runs)
    _complete(tasks, due)
    report_left_out(session, new_runs)
    kept_slots.skip_oldest(session, now, [run.task for run in new_runs if run.held])
    return new_runs


@shards.reads_everywhere
def save_past_causes(session: Session, task: Task, slots: Sequence[datetime]) -> None:
    """Connect backfilled runs of a follower with the runs of its predecessor, unless they have a cause."""
    db.execute(session, _SAVE_PAST_CAUSES, {"task": task.id, "predecessor": task.predecessor_id, "slots": list(slots)})


def _plan_due(session: Session, now: datetime, tasks: Mapping[UUID, Task], due: Sequence[Any]) -> list[NewRun]:
    """Apply bounds and pauses, and then the policies. A backfill continues along the chain, and ignores the latter."""
    new_runs = []
    outcomes: dict[Task, list[Outcome]] = defaultdict(list)
    for row in due:
        task = tasks[row.task_id]
        if not _is_within_bounds(task, row.slot):
            continue
        run = NewRun(id=transitions.make_run_id(task.id, row.slot), task=task, slot=row.slot, trigger=Trigger.SCHEDULE)
        run = run._replace(planned_for=row.planned_for)
        if _was_paused(task, row.due_at):
            skipped_by = follower_skips.skipped_by(task, row.slot, row.planned_for)
            reason = Reason.BY_USER if skipped_by else Reason.PAUSED
            new_runs.append(run._replace(skipped=reason, skipped_by=skipped_by))
        elif row.run_trigger == Trigger.BACKFILL:
            new_runs.append(run._replace(trigger=Trigger.BACKFILL))
        else:
            outcomes[task].append(Outcome(row.slot, row.due_at, row.planned_for))
    return new_runs + plan(session, now, outcomes)


def plan(session: Session, now: datetime, outcomes: Mapping[Task, Sequence[Outcome]]) -> list[NewRun]:
    """Apply skips, `expires`, the overlap policy and `max_runs` to slots of locked followers."""
    task_ids = [task.id for task in outcomes]
    starts = _find_starts(session, task_ids)
    with_line = transitions.held_tasks(session, starts.keys())
    plans = []
    for task, task_outcomes in outcomes.items():
        due_slots = []
        for slot, due_at, planned_for in sorted(task_outcomes):
            must_run = _must_run(task, slot, starts.get(task.id), has_line=task.id in with_line)
            is_expired = policies.has_expired(due_at, task.expires, now)
            name = follower_skips.skipped_by(task, slot, planned_for)
            due = policies.DueSlot(slot=slot, planned_for=planned_for, must_run=must_run, is_expired=is_expired)
            due_slots.append(due._replace(skipped=is_expired or name is not None, skipped_by=name))
        plans.append(planning.Plan(task, due_slots, None))
    return recording.plan_runs(session, now, plans)


def _must_run(task: Task, slot: datetime, started_at: datetime | None, *, has_line: bool) -> bool:
    """Return whether a slot waits for the open run of its task, whatever the overlap policy says.

    Each slot has its own data, so a later one does not replace it. It is left out only if the follower is too slow.
    """
    if task.catchup_policy == Catchup.ALL or started_at is None:
        return True
    # The outcomes of a backlog arrive one by one, and the first of the line may have started meanwhile.
    return has_line and slot < started_at


def _find_starts(session: Session, task_ids: Collection[UUID]) -> dict[UUID, datetime]:
    """Return when the open run of each task started, for the tasks that have such a run.

    An app that is not connected reports no start, so its outcomes always wait.
    """
    if not task_ids:
        return {}
    is_open = Run.task_id.in_(task_ids) & Run.finished_at.is_(None) & run_conditions.can_overlap(Run)
    query = select(Run.task_id, func.min(Run.started_at)).where(is_open)
    return {task_id: start for task_id, start in session.execute(query.group_by(Run.task_id)) if start}


def report_left_out(session: Session, new_runs: Sequence[NewRun]) -> None:
    """Open incidents for outcomes that were skipped, although nobody asked for that."""
    by_task: dict[UUID, list[NewRun]] = defaultdict(list)
    for run in new_runs:
        is_replaced = run.task.overlap == Overlap.CANCEL  # that policy asks for the newest outcome only
        if run.skipped == Reason.EXPIRED or (run.skipped == Reason.OVERLAP and not is_replaced):
            by_task[run.task.id].append(run)
    problems = []
    for task_id, runs in by_task.items():
        first, last = runs[0], runs[-1]
        note = expiry.NOTE if last.skipped == Reason.EXPIRED else OVERLAP_NOTE
        problems.append(
            incidents.Problem(
                task_id=task_id, run_id=first.id, slot=first.slot, last_slot=last.slot, count=len(runs), note=note
            )
        )
    incidents.report(session, IncidentKind.MISSED, problems)


def _is_within_bounds(task: TaskLike, slot: datetime) -> bool:
    return (task.starts_at or slot) <= slot <= (task.ends_at or slot)


def _was_paused(task: Task, due_at: datetime) -> bool:
    """Return whether a slot fell into a pause. The pause may have ended before a beat has resumed the task."""
    return task.state == TaskState.PAUSED and (task.resumes_at is None or due_at < task.resumes_at)


def save_causes(session: Session, new_runs: Sequence[NewRun], due: Sequence[Any]) -> None:
    """Add the causes to new runs. This is a separate statement, so that other runs are inserted with fewer values."""
    by_slot = {(row.task_id, row.slot): row for row in due}
    causes = [by_slot[run.task.id, run.slot] for run in new_runs]
    values = db.table_values(
        "new",
        id=(run.id for run in new_runs),
        slot=(run.slot for run in new_runs),
        cause=(cause.run_id for cause in causes),
        handover=(json.dumps(cause.handover) for cause in causes),
        due_at=(cause.due_at for cause in causes),
    )
    db.execute(session, _SAVE_CAUSES, values)


def count_runs(tasks: Mapping[UUID, Task], new_runs: Sequence[NewRun]) -> None:
    """Update `run_count` and `last_run_at` of locked followers."""
    scheduled = [run for run in new_runs if run.trigger == Trigger.SCHEDULE and run.skipped != Reason.PAUSED]
    for run in scheduled:
        task = tasks[run.task.id]
        latest = max(run.slot, task.last_run_at or run.slot)
        positions.note_fired(task, latest, runs=0 if run.skipped else 1)


def _complete(tasks: Mapping[UUID, Task], due: Sequence[Any]) -> None:
    """Complete the followers that have reached `max_runs` or `ends_at`."""
    for row in due:
        task = tasks[row.task_id]
        is_spent = task.max_runs is not None and task.run_count >= task.max_runs
        has_ended = task.ends_at is not None and row.slot >= task.ends_at
        if task.predecessor_id and task.state == TaskState.ACTIVE and (is_spent or has_ended):
            task.state = TaskState.COMPLETED


# SQL statements, built once at import.
_OLDEST = select(DueFollower.task_id, DueFollower.slot).order_by(DueFollower.due_at).limit(BATCH)
_LOCK = select(Task).with_for_update(skip_locked=True)

HANDOVER = f"""
    jsonb_build_object(
        'task_name', run_name, 'state', run_state, 'result', {run_conditions.READABLE_RESULT}, 'error', error
    )
"""
"""The `handover` of the run for a row of `due_followers`, which must have the alias `cause`."""

# A slot is due a second time if its run fails, and succeeds after a retry. With `overlap: cancel`, planning it again
# would cancel its own run.
_TAKE = text(f"""
    DELETE FROM due_followers AS cause
    USING unnest(CAST(:wanted_task_id AS uuid[]), CAST(:wanted_slot AS timestamptz[])) AS wanted (task_id, slot)
    WHERE (cause.task_id, cause.slot) = (wanted.task_id, wanted.slot)
    RETURNING cause.task_id, cause.slot, run_id, run_trigger, cause.due_at, cause.planned_for,
        {HANDOVER} AS handover,
        (SELECT true FROM runs WHERE runs.task_id = cause.task_id AND scheduled_for = cause.slot) AS has_run
""")  # noqa: S608 - only constants are inserted

_SAVE_CAUSES = text("""
    UPDATE runs
    SET caused_by = cause, handover = CAST(new.handover AS jsonb), due_at = new.due_at,
        expires_at = new.due_at + (expires_at - scheduled_for)
    FROM unnest(
        CAST(:new_id AS uuid[]), CAST(:new_slot AS timestamptz[]), CAST(:new_cause AS uuid[]),
        CAST(:new_handover AS text[]), CAST(:new_due_at AS timestamptz[])
    ) AS new (id, slot, cause, handover, due_at)
    WHERE runs.id = new.id AND scheduled_for = slot
""")

_SAVE_PAST_CAUSES = text(f"""
    UPDATE public.runs
    SET caused_by = cause.id, due_at = cause.finished_at, planned_for = cause.planned_for,
        handover = jsonb_build_object(
            'task_name', cause.task_name, 'state', cause.state, 'result', {run_conditions.READABLE_RESULT},
            'error', cause.error - 'traceback'
        )
    FROM runs AS cause
    WHERE runs.task_id = :task AND runs.scheduled_for = ANY (CAST(:slots AS timestamptz[])) AND runs.caused_by IS NULL
        AND cause.task_id = :predecessor AND cause.scheduled_for = runs.scheduled_for
        AND cause.state IN ('succeeded', 'failed')
""")  # noqa: S608 - only constants are inserted
