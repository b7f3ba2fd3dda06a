"""The slots that fell into the pause of a task: they are skipped or executed when the task resumes."""

from collections.abc import Hashable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import errors
from app.dispatch import planning, wakeup
from app.enums import Catchup, Reason, RunState, Trigger
from app.models import Run, Task
from app.runs import transitions
from app.schedules import counting, policies
from app.tasks import one_time, retiming


class _Skipped(NamedTuple):
    """The last slot of a pause, the number of earlier ones, and the first slot after it."""

    slot: datetime
    missed: int
    next_slot: datetime | None


def settle(session: Session, now: datetime, locked: Sequence[Task], *, catches_up: bool) -> None:
    """Advance tasks past the slots of their pauses, with one skipped run for each task.

    With `catches_up`, leave these slots to the catch-up policy instead.
    """
    shared: dict[Hashable, _Skipped] = {}
    advanced = []
    for task in locked:
        retiming.retime_locked(session, now, task)
        if task.predecessor_id and catches_up:
            _catch_up_follower(session, now, task)
        if task.next_run_at is None or task.next_run_at > now:
            continue
        if one_time.has_one_slot(task, now):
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
            missed=skipped.missed,
            skipped=Reason.PAUSED,
        )
        for task, skipped in advanced
    ]
    transitions.record(session, now, runs)
    for task, skipped in advanced:
        task.next_run_at = skipped.next_slot


def has_future(task: Task, now: datetime) -> bool:
    """Return whether a task may get another slot."""
    if task.max_runs is not None and task.run_count >= task.max_runs:
        return False
    return bool(task.next_run_at or task.predecessor_id) or _waits_for_calendar(task, now)


def _waits_for_calendar(task: Task, now: datetime) -> bool:
    """Whether a task stays active if it has no slot left, because an edit of its calendar may give it one."""
    return task.calendar_name is not None and planning.timetable(task, now).is_endless


def _run_missed_slot(session: Session, now: datetime, task: Task, slot: datetime) -> None:
    """Run the only slot of a paused task. It counts as a backfill, because a run after a pause is not late."""
    run = transitions.NewRun(id=transitions.make_run_id(task.id, slot), task=task, slot=slot, trigger=Trigger.BACKFILL)
    if name := (task.skips or {}).get(policies.skip_key(slot)):
        transitions.record(
            session, now, [run._replace(trigger=Trigger.SCHEDULE, skipped=Reason.BY_USER, skipped_by=name)]
        )
    elif policies.has_expired(slot, task.expires, now):
        transitions.record(session, now, [run._replace(trigger=Trigger.SCHEDULE, skipped=Reason.EXPIRED)])
    elif transitions.record(session, now, [run]):
        wakeup.send(session, task.bucket, run.id)
        task.run_count += 1
    task.last_run_at, task.next_run_at = slot, None


def _skip(task: Task, first: datetime, now: datetime) -> _Skipped:
    table = planning.timetable(task, now)
    slot, missed = first, 0
    with suppress(errors.TooSlow):  # the skipped run then represents fewer slots
        slot = max(policies.newest_slots(table, first, now, 1), default=first)
        missed = counting.slots_after(table, first, slot)
    return _Skipped(slot, missed, planning.timetable(task, now).next_after(now))


def _catch_up_follower(session: Session, now: datetime, task: Task) -> None:
    """Run the slots that a follower skipped during its pause, as far as its catch-up policy keeps them."""
    if task.catchup_policy == Catchup.NONE:
        return
    oldest = now - (task.catchup_window or timedelta(0))
    skipped = select(Run.id, Run.scheduled_for).where(
        Run.task_id == task.id,
        Run.scheduled_for > max(oldest, task.last_run_at or oldest),
        Run.state == RunState.SKIPPED,
        Run.reason == Reason.PAUSED,
    )
    newest = skipped.order_by(Run.scheduled_for.desc()).limit(policies.count_kept(Catchup(task.catchup_policy)))
    runs = [
        transitions.NewRun(id=run_id, task=task, slot=slot, trigger=Trigger.BACKFILL)
        for run_id, slot in session.execute(newest)
    ]
    transitions.record(session, now, runs, replaces_skipped=True)
    task.last_run_at = runs[0].slot if runs else task.last_run_at
