"""The coming slots of a task, and the skipping of one. Firing records such a slot as a skipped run."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import ARRAY, Uuid, any_, literal, select
from sqlalchemy.orm import Session

from app import errors, queries, schemas, shards
from app.access import actors, audit_log
from app.dispatch import follower_skips, from_end, planning, positions, wakeup
from app.enums import Action, TaskState
from app.json_values import format_time
from app.models import Run, Task
from app.schedules import policies
from app.tasks import locking
from app.tasks.calendars import retiming
from app.tasks.timing import chains, upcoming
from punctual import schedule_types

MAX_SKIPS = 100
"""The most coming slots of a task that can be skipped."""

MAX_SEARCHED = 1_000
"""A slot must be among this many coming slots to be skipped."""


@dataclass(frozen=True)
class ComingSlot:
    """A slot that has not been fired."""

    slot: datetime
    skipped_by: str | None


def coming(
    session: Session, task: Task, now: datetime, limit: int, earlier: Sequence[Any] | None = None
) -> list[ComingSlot]:
    """Return the next slots of a task. A follower has those of its chain, provided that each run succeeds.

    `earlier` is the result of `chains.predecessors`, if the caller has it.
    """
    if task.predecessor_id:
        if earlier is None:
            earlier = chains.predecessors(session, task)
        planned = _slots_of_chain(session, task, earlier, now, limit)
        return [ComingSlot(slot, follower_skips.skipped_by(task, slot, time)) for slot, time in planned.items()]
    slots = upcoming.future_slots(task, now, limit)
    skips = (planning.current(task, now).skips if slots else None) or {}
    return [ComingSlot(slot, skips.get(policies.skip_key(slot))) for slot in slots]


def running_slots(
    session: Session, task: Task, now: datetime, limit: int, earlier: Sequence[Any] | None = None
) -> list[datetime]:
    """Return the next slots of a task without the skipped ones."""
    slots = coming(session, task, now, limit + len(task.skips or ()), earlier)
    return [each.slot for each in slots if not each.skipped_by][:limit]


def can_skip(task: Task, earlier: Sequence[Any]) -> bool:
    """Return whether the slots of a task are known in advance. `earlier` is the result of `chains.predecessors`."""
    first = earlier[-1] if earlier else task
    return not schedule_types.of(first.schedule).counts_from_end


def skip(session: Session, now: datetime, task_id: UUID, slot: datetime | None, *, version: int | None = None) -> Task:
    """Skip a coming slot, by default the next one. Repeating this changes nothing.

    Raise NotFound, PreconditionFailed, Forbidden, Invalid, or Conflict if no slot is coming.
    """
    task = locking.lock(session, task_id, version)
    if not can_skip(task, chains.predecessors(session, task)):
        raise errors.Conflict(from_end.SKIP_ERROR)
    _follow_edits(session, now, task)
    slot = _choose(session, now, task, slot)
    skips = _unfired(task)
    if policies.skip_key(slot) in skips:
        return task
    if len(skips) >= MAX_SKIPS:
        raise errors.Conflict(f"{MAX_SKIPS} runs of this task are skipped already. Pause it until a time instead.")
    actor = actors.current(session)
    positions.set_skips(task, skips | {policies.skip_key(slot): actor.name if actor else "Punctual"})
    _follow_edits(session, now, task)
    _save(session, now, task, Action.SKIP, slot)
    return task


def unskip(
    session: Session, now: datetime, task_id: UUID, slot: datetime | None, *, version: int | None = None
) -> Task:
    """Let a skipped slot run after all, by default the first one.

    Raise NotFound, PreconditionFailed, Forbidden, or Conflict if the slot is not skipped or was recorded already.
    """
    task = locking.lock(session, task_id, version)
    _follow_edits(session, now, task)
    skips = _unfired(task)
    key = policies.skip_key(slot) if slot else min(skips, default="")
    if key not in skips:
        raise errors.Conflict("No such coming run is skipped. If its time has passed, retry the skipped run instead.")
    positions.set_skips(task, {other: name for other, name in skips.items() if other != key})
    _save(session, now, task, Action.UNSKIP, datetime.fromisoformat(key))
    return task


def _follow_edits(session: Session, now: datetime, task: Task) -> None:
    """Move the skips of a task to the present slots of their original times."""
    if task.predecessor_id and task.skips:
        earlier = chains.predecessors(session, task)
        slots = _slots_of_chain(session, task, earlier, now, MAX_SEARCHED)
        table = planning.timetable(_load_first(session, earlier), now) if slots else None
        follower_skips.move(task, now, slots, table)
    elif task.state != TaskState.COMPLETED:
        announced = task.next_run_at
        retiming.retime_locked(session, now, task)
        if task.next_run_at != announced:  # the chore that would have woken the beat now leaves this task out
            task.version += 1
            wakeup.send(session, task.bucket)


def _save(session: Session, now: datetime, task: Task, action: Action, slot: datetime) -> None:
    # `updated_at` stays, because it resets `pause_after_failures`.
    task.version += 1
    audit_log.record(session, now, action, [task], [(None, {"slot": format_time(slot)})])


def _choose(session: Session, now: datetime, task: Task, wanted: datetime | None) -> datetime:
    # A thousand slots can take a second, during which the task is locked. Most skips concern one of the first.
    for limit in (1, 10, 100, MAX_SEARCHED):
        slots = [each.slot for each in coming(session, task, now, limit)]
        if wanted is None or wanted in slots:
            break
    if not slots or (task.state == TaskState.PAUSED and task.resumes_at is None):
        raise errors.Conflict("This task has no coming run to skip. A run that has started can be cancelled.")
    if wanted is None:
        return slots[0]
    if wanted not in slots:
        nearest = format_time(min(slots, key=lambda slot: abs(slot - wanted)))
        message = f"This is none of the next {MAX_SEARCHED:,} slots of the task. The nearest one is {nearest}."
        raise errors.Invalid(errors={"slot": [message]})
    return wanted


def _unfired(task: Task) -> dict[str, str]:
    return {policies.skip_key(each["slot"]): each["by"] for each in schemas.coming_skips(task)}


@shards.reads_everywhere
def _load_first(session: Session, earlier: Sequence[Any]) -> Task:
    return queries.find_task(session, earlier[-1].id)


@shards.reads_everywhere
def _slots_of_chain(
    session: Session, task: Task, earlier: Sequence[Any], now: datetime, limit: int
) -> dict[datetime, datetime | None]:
    """Return the coming slots of a follower, each with its original time if jitter or a calendar has moved it."""
    if not earlier or earlier[-1].predecessor_id or task.state == TaskState.COMPLETED:
        return {}
    if any(each.schedule.get("on") == "failed" for each in (task, *earlier)):
        return {}
    is_open = (Run.task_id == any_(literal([each.id for each in earlier], ARRAY(Uuid)))) & Run.finished_at.is_(None)
    under_way = select(Run.scheduled_for, Run.planned_for).where(is_open).order_by(Run.scheduled_for).limit(limit)
    planned = {run.scheduled_for: run.planned_for for run in session.execute(under_way)}
    first_task = _load_first(session, earlier)
    later = upcoming.future_slots(first_task, now, limit + sum(len(each.skips or ()) for each in earlier))
    moved = planning.timetable(first_task, now).planned_times(later) if later else {}
    planned |= {slot: moved.get(slot) for slot in _passed_on(earlier, later, moved)}
    left = limit if task.max_runs is None else min(limit, task.max_runs - task.run_count)
    first = max(filter(None, (task.starts_at, task.resumes_at)), default=upcoming.BEFORE_ALL_SLOTS)
    slots = [slot for slot in sorted(planned) if first <= slot <= (task.ends_at or slot)]
    return {slot: planned[slot] for slot in slots[: max(left, 0)]}


def _passed_on(earlier: Sequence[Any], slots: Sequence[datetime], moved: Mapping[datetime, datetime]) -> list[datetime]:
    """Return the slots that all these tasks would execute. The work must not be the product of their numbers."""
    first, last = upcoming.BEFORE_ALL_SLOTS, upcoming.AFTER_ALL_SLOTS
    for task in earlier:
        if task.state != TaskState.ACTIVE:
            first = max(first, task.resumes_at or upcoming.AFTER_ALL_SLOTS)
        if task.predecessor_id:  # the first task has applied its bounds already, before its jitter
            first, last = max(first, task.starts_at or first), min(last, task.ends_at or last)
    passed = [slot for slot in slots if first <= slot <= last]
    for task in earlier:
        if task.skips:
            planned = moved if task.predecessor_id else {}
            passed = [slot for slot in passed if not follower_skips.skipped_by(task, slot, planned.get(slot))]
    return passed
