"""The slots that fell into the pause of a task: they are skipped or executed when the task resumes."""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, errors
from app.db import run_conditions
from app.dispatch import followers, from_end, planning, positions, wakeup
from app.enums import Catchup, Reason, Trigger
from app.models import Run, Task
from app.runs import expiry, kept_slots, transitions
from app.runs.apps import resends
from app.schedules import counting, policies
from app.tasks.calendars import retiming
from app.tasks.timing import chains, one_time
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
    if paused_followers := [task for task in locked if task.predecessor_id]:
        _settle_followers(session, now, paused_followers, catches_up=catches_up)
    counting_from_end, with_one_slot, advanced = [], [], []
    for task in locked:
        if not _has_missed(session, now, task):
            continue
        if schedule_types.of(task.schedule).counts_from_end:
            counting_from_end.append(task)  # it has missed no slot, and continues once its interval is over
        elif one_time.has_one_slot(task, now):
            with_one_slot.append(task)
        elif not catches_up:
            advanced.append((task, _find_skipped(session, now, task)))
    from_end.retime(session, now, counting_from_end)
    _run_missed_slots(session, now, with_one_slot)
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


def prepare(session: Session, now: datetime, locked: Task) -> None:
    """Count the slots that `settle` will skip. This is its slow part, so a caller can stop at a time limit."""
    if _has_missed(session, now, locked) and not one_time.is_one_time(locked.schedule):
        _find_skipped(session, now, locked)


def may_have_backlog(task: Task) -> bool:
    """Return whether `settle` may record many runs for a task that catches up."""
    return task.predecessor_id is not None and task.catchup_policy == Catchup.ALL


def _has_missed(session: Session, now: datetime, task: Task) -> bool:
    if task.next_run_at is not None and task.next_run_at > now and planning.current(task, now) is task:
        return False  # its slot stays, so its calendar need not be held
    retiming.retime_locked(session, now, task)
    return task.next_run_at is not None and task.next_run_at <= now


def has_future(task: Task, now: datetime) -> bool:
    """Return whether a task may get another slot, or waits to be run by hand."""
    if not schedule_types.of(task.schedule).has_slots:
        return True
    if task.max_runs is not None and task.run_count >= task.max_runs:
        return False
    return bool(task.next_run_at or task.predecessor_id) or planning.may_get_slots(task, now)


def _run_missed_slots(session: Session, now: datetime, tasks: Sequence[Task]) -> None:
    """Run the only slot of each paused task."""
    runs = [_only_run(task, now) for task in tasks]
    recorded = transitions.record(session, now, runs)
    started = [run for run in runs if run.id in recorded and not run.skipped]
    _set_due_at(session, now, started)
    _send(session, started)
    for task, run in zip(tasks, runs, strict=True):
        positions.note_fired(task, run.slot, runs=int(run.id in recorded and not run.skipped))
        positions.move_to(task, None)


def _only_run(task: Task, now: datetime) -> transitions.NewRun:
    slot = task.next_run_at
    assert slot is not None
    run = transitions.NewRun(id=transitions.make_run_id(task.id, slot), task=task, slot=slot, trigger=Trigger.SCHEDULE)
    run = run._replace(planned_for=planning.timetable(task, now).planned_for(slot))
    if name := (task.skips or {}).get(policies.skip_key(slot)):
        return run._replace(skipped=Reason.BY_USER, skipped_by=name)
    if policies.has_expired(slot, task.expires, now):
        return run._replace(skipped=Reason.EXPIRED)
    return run


def _find_skipped(session: Session, now: datetime, task: Task) -> _Skipped:
    """Compute the result once for the tasks of a transaction that share their slots."""
    assert task.next_run_at is not None
    known: dict[Hashable, _Skipped] = session.info.setdefault("skipped_slots", {})
    key = now, planning.timing(task)
    if key not in known:
        known[key] = _skip(task, task.next_run_at, now)
    return known[key]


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
    paused = _find_paused_outcomes(session, tasks, catches_up=catches_up)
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
    if expiring := [task for task in due if task.expires is not None]:
        db.lock_rows(session, Run, Run.task_id.in_([task.id for task in expiring]), Run.finished_at.is_(None))
    for task in expiring:
        expiry.update_deadlines(session, task)
    followers.count_runs({task.id: task for task in due}, runs)
    followers.report_left_out(session, runs)
    _set_due_at(session, now, [run for run in runs if run.task.id in one_time_ids])
    _send(session, runs)


def _find_paused_outcomes(session: Session, tasks: Sequence[Task], *, catches_up: bool) -> dict[Task, list[Any]]:
    """Return the newest skipped outcomes of each follower. Two are enough to show that a chain has run again."""
    numbers = [kept_slots.MAX_OUTCOMES if catches_up and may_have_backlog(task) else 2 for task in tasks]
    values = db.table_values("wanted", id=(task.id for task in tasks), number=numbers)
    by_id = defaultdict(list)
    for row in db.execute(session, _FIND_PAUSED_OUTCOMES, values):
        by_id[row.id].append(row)
    return {task: by_id[task.id] for task in tasks}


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
    if runs:
        values = db.table_values("held", id=(run.id for run in runs), slot=(run.slot for run in runs))
        db.execute(session, _SET_DUE_AT, values | {"now": now})


def _send(session: Session, runs: Sequence[transitions.NewRun]) -> None:
    """Have a beat send the runs that need not wait."""
    ready = [run for run in runs if not run.skipped and not run.held]
    resends.mark_never_sent(session, [(run.id, run.slot) for run in ready])
    for run in ready:
        wakeup.send(session, run.task.bucket, run.id)


# A run without a handover belongs to an earlier predecessor. 0.4.0 did not store the end of a pause, but the present
# one began after the last scheduled run.
PAUSED_OUTCOMES = f"""
    SELECT scheduled_for, due_at, planned_for, reason, skipped_by, caused_by, handover
    FROM runs
    WHERE task_id = tasks.id AND state = 'skipped' AND reason IN ('paused', 'by_user') AND handover IS NOT NULL
        AND coalesce(
            due_at > tasks.resumed_at,
            due_at >= (
                SELECT due_at FROM runs
                WHERE task_id = tasks.id AND tasks.run_count > 0 AND trigger = 'schedule'
                    AND (state <> 'skipped' OR {run_conditions.IS_DONE})
                ORDER BY scheduled_for DESC LIMIT 1
            ),
            true
        )
    ORDER BY scheduled_for DESC
"""  # noqa: S608 - a constant
"""A subquery for a row of `tasks`: the runs of that follower that its present pause or a person has skipped."""

_FIND_PAUSED_OUTCOMES = text(f"""
    SELECT tasks.id, scheduled_for, due_at, planned_for, reason
    FROM unnest(CAST(:wanted_id AS uuid[]), CAST(:wanted_number AS integer[])) AS wanted (id, number)
    JOIN tasks ON tasks.id = wanted.id,
    LATERAL ({PAUSED_OUTCOMES} LIMIT wanted.number) AS outcome
    ORDER BY scheduled_for DESC
""")  # noqa: S608 - constants

_SET_DUE_AT = text("""
    UPDATE runs SET due_at = :now
    FROM unnest(CAST(:held_id AS uuid[]), CAST(:held_slot AS timestamptz[])) AS held (id, slot)
    WHERE runs.id = held.id AND scheduled_for = slot
""")
