"""The slots that fell into the pause of a task: they are skipped or executed when the task resumes."""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import text, update
from sqlalchemy.orm import Session

from app import db, errors
from app.dispatch import followers, from_end, planning, positions, wakeup
from app.enums import Catchup, Reason, Trigger
from app.models import Run, Task
from app.runs import expiry, kept_slots, transitions
from app.runs.apps import resends
from app.schedules import counting, policies
from app.tasks import chains, one_time
from app.tasks.calendars import retiming
from punctual import schedule_types


class _Skipped(NamedTuple):
    """The last slot of a pause, the number of earlier ones, and the first slot after it."""

    slot: datetime
    missed: int
    next_slot: datetime | None
    planned_for: datetime | None


def settle(session: Session, now: datetime, locked: Sequence[Task], *, catches_up: bool) -> None:
    """Advance tasks past the slots of their pauses, with one skipped run for each task.

    With `catches_up`, leave these slots to the catch-up policy instead.
    """
    shared: dict[Hashable, _Skipped] = {}
    advanced = []
    if paused_followers := [task for task in locked if task.predecessor_id]:
        _settle_followers(session, now, paused_followers, catches_up=catches_up)
    for task in locked:
        retiming.retime_locked(session, now, task)
        if task.next_run_at is None or task.next_run_at > now:
            continue
        if schedule_types.of(task.schedule).counts_from_end:
            # it has missed no slot, and continues once its interval is over
            from_end.retime(session, now, task)
        elif one_time.has_one_slot(task, now):
            _run_missed_slot(session, now, task, task.next_run_at)
        elif not catches_up:
            key = planning.timing(task)
            if key not in shared:
                shared[key] = _skip(task, task.next_run_at, now)
            advanced.append((task, shared[key]))
    runs = [
        transitions.NewRun(
            id=transitions.make_run_id(task.id, skipped.slot),
            task=task,
            slot=skipped.slot,
            trigger=Trigger.SCHEDULE,
            planned_for=skipped.planned_for,
            missed=skipped.missed,
            skipped=Reason.PAUSED,
        )
        for task, skipped in advanced
    ]
    transitions.record(session, now, runs)
    for task, skipped in advanced:
        positions.move_to(task, skipped.next_slot)


def has_future(task: Task, now: datetime) -> bool:
    """Return whether a task may get another slot, or waits to be run by hand."""
    if not schedule_types.of(task.schedule).has_slots:
        return True
    if task.max_runs is not None and task.run_count >= task.max_runs:
        return False
    return bool(task.next_run_at or task.predecessor_id) or planning.may_get_slots(task, now)


def _run_missed_slot(session: Session, now: datetime, task: Task, slot: datetime) -> None:
    """Run the only slot of a paused task."""
    run = transitions.NewRun(id=transitions.make_run_id(task.id, slot), task=task, slot=slot, trigger=Trigger.SCHEDULE)
    run = run._replace(planned_for=planning.timetable(task, now).planned_for(slot))
    runs = 0
    if name := (task.skips or {}).get(policies.skip_key(slot)):
        transitions.record(session, now, [run._replace(skipped=Reason.BY_USER, skipped_by=name)])
    elif policies.has_expired(slot, task.expires, now):
        transitions.record(session, now, [run._replace(skipped=Reason.EXPIRED)])
    elif transitions.record(session, now, [run]):
        _set_due_at(session, now, [run])
        _send(session, [run])
        runs = 1
    positions.note_fired(task, slot, runs=runs)
    positions.move_to(task, None)


def _skip(task: Task, first: datetime, now: datetime) -> _Skipped:
    table = planning.timetable(task, now)
    slot, missed = first, 0
    with suppress(errors.TooSlow):  # the skipped run then represents fewer slots
        slot = max(policies.newest_slots(table, first, now, 1), default=first)
        missed = counting.slots_after(table, first, slot)
    table = planning.timetable(task, now)  # with a new limit of time
    return _Skipped(slot, missed, table.next_after(now), table.planned_for(slot))


def _settle_followers(session: Session, now: datetime, tasks: Sequence[Task], *, catches_up: bool) -> None:
    """Plan the slots that followers have skipped in this pause again, if they catch up or their chains run once."""
    followers.record_paused(session, now, tasks)
    paused = {task: session.execute(_FIND_PAUSED_OUTCOMES, {"task": task.id}).all() for task in tasks}
    one_time_ids = chains.find_one_time(session, [task for task in tasks if len(paused[task]) == 1])
    due: dict[Task, list[followers.Outcome]] = defaultdict(list)
    for task, outcomes in paused.items():
        if task.id not in one_time_ids and not catches_up:
            continue
        for row in outcomes if task.id in one_time_ids else _keep(task, outcomes, now):
            if row.reason == Reason.PAUSED:
                due[task].append(followers.Outcome(row.scheduled_for, row.due_at, row.planned_for))
    if not due:
        return
    runs = followers.plan(session, now, due)
    transitions.record(session, now, runs, replaces_skipped=True)
    for task in due:
        if task.expires is not None:
            expiry.update_deadlines(session, task)
    followers.count_runs({task.id: task for task in due}, runs)
    followers.report_left_out(session, runs)
    _set_due_at(session, now, [run for run in runs if run.task.id in one_time_ids])
    _send(session, runs)


def _keep(task: Task, outcomes: Sequence[Any], now: datetime) -> Sequence[Any]:
    """Return the outcomes that the catch-up policy keeps."""
    if task.catchup_policy == Catchup.NONE:
        return []
    if task.catchup_window is not None:
        oldest = now - max(task.catchup_window, policies.START_TOLERANCE)
        outcomes = [row for row in outcomes if row.due_at >= oldest]
    return outcomes if task.catchup_policy == Catchup.ALL else outcomes[:1]


def _set_due_at(session: Session, now: datetime, runs: Sequence[transitions.NewRun]) -> None:
    """Let runs count as due from now, because a one-time run that a pause has held back is not late."""
    for run in runs:
        is_run = (Run.id == run.id) & (Run.scheduled_for == run.slot)
        db.execute(session, update(Run).where(is_run).values(due_at=now), {})


def _send(session: Session, runs: Sequence[transitions.NewRun]) -> None:
    """Have a beat send the runs that need not wait."""
    ready = [run for run in runs if not run.skipped and not run.held]
    resends.mark_never_sent(session, [(run.id, run.slot) for run in ready])
    for run in ready:
        wakeup.send(session, run.task.bucket, run.id)


# A run without a handover belongs to an earlier predecessor. 0.4.0 did not store the end of a pause, but the present
# one began after the last scheduled run.
PAUSED_OUTCOMES = """
    SELECT scheduled_for, due_at, planned_for, reason, skipped_by, caused_by, handover
    FROM runs
    WHERE task_id = tasks.id AND state = 'skipped' AND reason IN ('paused', 'by_user') AND handover IS NOT NULL
        AND coalesce(
            due_at > tasks.resumed_at,
            due_at >= (
                SELECT due_at FROM runs
                WHERE task_id = tasks.id AND tasks.run_count > 0 AND trigger = 'schedule' AND state <> 'skipped'
                ORDER BY scheduled_for DESC LIMIT 1
            ),
            true
        )
    ORDER BY scheduled_for DESC
"""
"""A subquery for a row of `tasks`: the runs of that follower that its present pause or a person has skipped."""

_FIND_PAUSED_OUTCOMES = text(f"""
    SELECT scheduled_for, due_at, planned_for, reason
    FROM tasks, LATERAL ({PAUSED_OUTCOMES} LIMIT {kept_slots.MAX_OUTCOMES}) AS outcome
    WHERE tasks.id = :task
    ORDER BY scheduled_for DESC
""")  # noqa: S608 - constants
