"""Future and missed slots of tasks, and previews of schedules."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from itertools import chain, islice
from typing import Any
from zoneinfo import ZoneInfo

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, errors, schedules, shards
from app.db import run_conditions
from app.dispatch import from_end, planning
from app.enums import IN_USE, Trigger
from app.json_values import format_time
from app.models import Calendar, Run, Task
from app.runs import retention
from app.schedules import history
from app.schedules.calendars import working_days
from app.tasks.calendars import calendar_days, calendar_warnings, calendars
from app.tasks.timing import manual
from punctual import schedule_types

BEFORE_ALL_SLOTS = datetime(1900, 1, 1, tzinfo=UTC)
AFTER_ALL_SLOTS = datetime(9000, 1, 1, tzinfo=UTC)
PASSED_WARNING = "This time has passed, so the task will run at once."
NO_SLOTS_ERROR = "This schedule has no future slots, so the task would never run."
NO_OPEN_SLOTS_ERROR = "This schedule has no future slots on working days of its calendar, so the task would never run."
MAX_BACKFILL = 1_000
"""Maximum number of runs that one backfill creates."""


MAX_CLOSED_DAYS = 100
"""Maximum number of closed days that a preview explains."""


@dataclass(frozen=True, kw_only=True)
class ClosedDay:
    """The first slot of a closed day. Without `moved_to` it is left out."""

    slot: datetime
    moved_to: datetime | None
    reason: str


@dataclass(frozen=True, kw_only=True)
class Preview:
    """A description of a schedule, with its next slots and warnings."""

    description: str
    slots: list[datetime]
    warnings: list[str]
    closed_days: list[ClosedDay] = field(default_factory=list)
    planned_for: datetime | None = None
    """The original time of the first slot, if a calendar has moved it."""


def preview(
    now: datetime,
    schedule: Any,
    count: int,
    *,
    starts_at: datetime | None = None,
    ends_at: datetime | None = None,
    session: Session | None = None,
) -> Preview:
    """Describe a schedule as if a task with it were created now. May raise Invalid.

    Only a schedule with a calendar needs PostgreSQL.
    """
    parsed = parse(schedule, now)
    if not schedule_types.of(schedule).has_timetable:
        return Preview(description=schedules.describe(parsed), slots=[], warnings=[])
    calendar = None
    if name := getattr(parsed, "calendar", None):
        with nullcontext(session) if session else db.transaction() as reading:
            calendar = calendars.named_by(reading, name)
    timetable = schedules.Timetable(
        task_id=schedules.NO_TASK,
        schedule=parsed,
        starts_at=starts_at,
        ends_at=ends_at,
        calendar=working_days.decode(calendar.working_days) if calendar else None,
        limit=planning.MAX_TIME,
    )
    next_slots = list(islice(slots(timetable, now), 1 if schedule_types.of(schedule).counts_from_end else count))
    warnings = schedules.warnings(timetable, now=now)
    if next_slots[0] <= now:  # other warnings are about future slots, and there are none
        warnings = [] if schedule_types.of(schedule).is_immediate else [PASSED_WARNING]
    result = Preview(description=schedules.describe(timetable.schedule), slots=next_slots, warnings=warnings)
    if calendar is None:
        return result
    closed = _closed_days(timetable, calendar, max(now, starts_at or now), next_slots[-1])
    warnings = warnings + calendar_warnings.urgent(calendar, now)
    return replace(result, warnings=warnings, closed_days=closed, planned_for=timetable.planned_for(next_slots[0]))


def _closed_days(table: schedules.Timetable, calendar: Calendar, since: datetime, until: datetime) -> list[ClosedDay]:
    assert table.open_slots is not None
    zone = ZoneInfo(table.open_slots.schedule.timezone)
    return [
        ClosedDay(slot=slot, moved_to=moved_to, reason=calendar_days.reason(calendar, slot.astimezone(zone).date()))
        for slot, moved_to in islice(table.open_slots.closed_days(since, until), MAX_CLOSED_DAYS)
    ]


def future_slots(task: Task, now: datetime, limit: int) -> list[datetime]:
    """Return the next slots of a task that will be fired."""
    present = planning.current(task, now) if task.state in IN_USE else task
    first = present.next_run_at
    count = limit if task.max_runs is None else min(limit, task.max_runs - task.run_count)
    if first is None or count <= 0:
        return []
    if schedule_types.of(task.schedule).counts_from_end:  # later slots depend on the durations of its runs
        return [max(first, task.resumes_at or first)]
    timetable = planning.timetable(present, now)
    if task.resumes_at is not None and task.resumes_at > first:
        return list(islice(timetable.upcoming(task.resumes_at - planning.MICROSECOND), count))
    return [first, *islice(timetable.upcoming(first), count - 1)]


def start_of_unfired(task: Task, now: datetime) -> datetime:
    """Return a time after all fired slots of a task and before all others. It stays valid if jitter or bounds change.

    The slots that a paused task has missed are not fired.
    """
    timetable = replace(planning.timetable(task, now), starts_at=None, ends_at=None)
    slot = task.next_run_at
    if slot is None or (task.starts_at is not None and task.starts_at > now):
        slot = timetable.next_after(now)
    # `next_run_at` may have the jitter of an earlier change
    timetable = replace(timetable, jitter=schedules.MAX_JITTER)
    return AFTER_ALL_SLOTS if slot is None else timetable.nominal(slot) - planning.MICROSECOND


def slots_without_runs(session: Session, now: datetime, task: Task, since: datetime, until: datetime) -> list[datetime]:
    """Return the slots of a task between `since` and `until` that have no run, or only a skipped one.

    Raise Invalid if there are too many, or if runs of that age may have been deleted: without their records, slots
    would run a second time. Raise Conflict if the task has no fixed slots.
    """
    if not schedule_types.of(task.schedule).has_slots:
        raise errors.Conflict(manual.BACKFILL_ERROR)
    if schedule_types.of(task.schedule).counts_from_end:
        raise errors.Conflict(from_end.BACKFILL_ERROR)
    timetable = _past_timetable(task, now)
    if task.predecessor_id:
        past_slots = _slots_of_predecessor(session, task, since, until)
    else:
        past_slots = list(islice(timetable.between(since - planning.MICROSECOND, min(until, now)), MAX_BACKFILL + 1))
    if len(past_slots) > MAX_BACKFILL:
        raise errors.Invalid(
            errors={"until": [f"This period has more than {MAX_BACKFILL:,} slots. Choose a shorter one."]}
        )
    oldest_kept = retention.runs_kept_since(now, task.target)
    if oldest_kept is not None and since < oldest_kept:
        raise errors.Invalid(
            errors={"since": [f"Older runs were deleted. Choose a time after {format_time(oldest_kept)}."]}
        )
    if task.predecessor_id:
        executed = select(Run.scheduled_for).where(Run.task_id == task.id, ~run_conditions.IS_LEFT_OUT)
        return sorted({*past_slots} - {*session.scalars(executed.where(Run.scheduled_for.between(since, until)))})
    # slots from `next_run_at` on are not missing: they are about to be fired
    missing = [slot for slot in past_slots if task.next_run_at is None or slot < task.next_run_at]
    runs = _find_runs(session, task, timetable, missing)
    if timetable.calendar is not None or task.slot_history is not None:
        moved = timetable.planned_times(missing)
        planned = {slot: moved.get(slot) or timetable.nominal(slot) for slot in missing if slot not in runs}
        runs |= _find_moved_runs(session, task, planned)
        postponed = _find_postponed(task, now, planned)
        missing = [slot for slot in missing if slot not in postponed]
    # a skipped run keeps its slot, so that a slot never has two runs
    chosen = {
        runs[slot].scheduled_for if slot in runs else slot
        for slot in missing
        if slot not in runs or runs[slot].is_left_out
    }
    return sorted(chosen)


def planned_times(task: Task, now: datetime, past_slots: Sequence[datetime]) -> dict[datetime, datetime]:
    """Return the original times of the past slots that the calendar or the jitter of a task moves."""
    if task.calendar_days is None and not task.jitter:
        return {}
    return _past_timetable(task, now).planned_times(past_slots)


def _past_timetable(task: Task, now: datetime) -> schedules.Timetable:
    """Return the slots of a task including those that are over, because only its runs show which were executed."""
    return replace(planning.timetable(task, now), history=history.EMPTY)


def _find_postponed(task: Task, now: datetime, planned: Mapping[datetime, datetime]) -> set[datetime]:
    """Return the past slots whose original times are still to be fired, because their days were opened too late."""
    present = planning.current(task, now)
    table = planning.timetable(present, now)
    if table.open_slots is None or present.next_run_at is None:
        return set()
    first = table.nominal(present.next_run_at)
    waiting = {slot: time for slot, time in planned.items() if table.history.is_waiting(time)}
    return {slot for slot, time in waiting.items() if (table.open_slots.slot_of(time) or slot) >= first}


def _find_moved_runs(session: Session, task: Task, planned: Mapping[datetime, datetime]) -> dict[datetime, Any]:
    """Return the runs that the original times of these slots got on other days, before an edit of the calendar."""
    if not planned:
        return {}
    since, until = min(planned) - history.KEEP, max(planned) + history.KEEP
    originals = sorted(planned.values())
    # up to 0.6.0, a run that only its jitter had moved got no `planned_for`
    moved = {time: slot for slot, time in planned.items() if not time <= slot <= time + task.jitter}
    has_stayed = Run.planned_for.is_(None) & Run.scheduled_for.between(originals[0], originals[-1] + task.jitter)
    recorded = (
        select(Run.scheduled_for, Run.planned_for, run_conditions.IS_LEFT_OUT.label("is_left_out"))
        .where(Run.task_id == task.id, Run.trigger != Trigger.MANUAL, Run.scheduled_for.between(since, until))
        .where(Run.planned_for.in_(originals) | has_stayed if moved else Run.planned_for.in_(originals))
        .order_by(~run_conditions.IS_LEFT_OUT)  # if a time has two runs, the executed one counts
    )
    runs = {}
    for run in session.execute(recorded):
        time = run.planned_for or originals[bisect_right(originals, run.scheduled_for) - 1]
        if run.planned_for or (time in moved and run.scheduled_for <= time + task.jitter):
            runs[time] = run
    return {slot: runs[time] for slot, time in planned.items() if time in runs}


@shards.reads_everywhere
def _slots_of_predecessor(session: Session, task: Task, since: datetime, until: datetime) -> list[datetime]:
    """Return the slots in a period whose runs have ended in the way that a follower waits for."""
    ended = select(Run.scheduled_for).where(
        Run.task_id == task.predecessor_id,
        Run.scheduled_for.between(max(since, task.starts_at or since), min(until, task.ends_at or until)),
        Run.state.in_(schedules.OUTCOMES[task.schedule["on"]]),
    )
    return list(session.scalars(ended.limit(MAX_BACKFILL + 1)))


def _find_runs(
    session: Session, task: Task, timetable: schedules.Timetable, slots: Sequence[datetime]
) -> dict[datetime, Any]:
    """Return the run of each of these slots that has one.

    The jitter may have changed since a run was recorded. So a run belongs to the last slot without jitter before it.
    """
    if not slots:
        return {}
    since, until = slots[0] - schedules.MAX_JITTER, slots[-1] + schedules.MAX_JITTER
    nominal_slots = list(replace(timetable, jitter=timedelta(0)).between(since, until))
    recorded = (
        select(Run.scheduled_for, run_conditions.IS_LEFT_OUT.label("is_left_out"))
        .where(Run.task_id == task.id, Run.trigger != Trigger.MANUAL, Run.scheduled_for.between(since, until))
        .order_by(~run_conditions.IS_LEFT_OUT)  # if a slot has two runs, the executed one counts
    )
    runs = {}
    for run in session.execute(recorded):
        number = bisect_right(nominal_slots, run.scheduled_for)
        if number and run.scheduled_for - nominal_slots[number - 1] < schedules.MAX_JITTER:
            runs[number] = run
    numbers = {slot: bisect_right(nominal_slots, slot) for slot in slots}
    return {slot: runs[number] for slot, number in numbers.items() if number in runs}


def parse(schedule: Any, now: datetime) -> schedules.Schedule:
    """Parse the schedule that a client sent. Raise Invalid with its fields under `schedule`."""
    try:
        return schedules.parse(schedule, now=to_milliseconds(now))
    except errors.Invalid as exc:
        raise errors.Invalid(errors={"schedule": exc.errors}) from exc


def slots(timetable: schedules.Timetable, now: datetime) -> Iterator[datetime]:
    """Iterate over the slots of a new task. Raise Invalid if there are none."""
    is_one_time = schedule_types.of(schedules.dump(timetable.schedule)).is_one_time
    # a one-time slot in the past is due at once
    upcoming = timetable.upcoming(BEFORE_ALL_SLOTS if is_one_time else now)
    first = next(upcoming, None)
    if first is None and timetable.calendar is not None:
        raise errors.Invalid(errors={"schedule": [NO_OPEN_SLOTS_ERROR]})
    if first is None:
        raise errors.Invalid(errors={"schedule": [NO_SLOTS_ERROR]})
    return chain([first], upcoming)


def to_milliseconds(now: datetime) -> datetime:
    """Round down to milliseconds, the precision in which the API shows slots."""
    return now.replace(microsecond=now.microsecond // 1000 * 1000)
