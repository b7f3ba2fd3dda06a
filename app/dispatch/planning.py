"""Compute which slots of due tasks to record, and when the tasks are due next. Reads and writes no database."""

import itertools
import logging
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple, cast
from uuid import UUID

from app import clock, errors, schedules
from app.enums import Catchup, TaskState
from app.models import TaskLike
from app.schedules import counting, history, policies, replanning, timezones
from app.schedules.calendars import working_days
from punctual import schedule_types

BATCH_TIME = 1.0
"""Seconds after which a transaction plans no further tasks. The others stay due for the next transaction."""

QUICK_TIME = 0.25
"""Seconds of processor time to plan one task while rows are locked. A slower task is planned without a lock."""

MAX_TIME = 2.0
"""Seconds of processor time to plan one task without a lock. A task that needs more is paused."""

MAX_RUNS = 5_000
"""Number of planned runs after which a transaction plans no further tasks."""

TOO_SLOW_REASON = (
    f"computing the slots that it missed takes more than {MAX_TIME:g} s."
    " Resume it from now, or give it an interval or a rule with fewer times."
)

MICROSECOND = timedelta(microseconds=1)

log = logging.getLogger(__name__)


class Plan(NamedTuple):
    """The due slots of a task, and the slot that follows them."""

    task: TaskLike
    due: list[policies.DueSlot]
    next_slot: datetime | None
    may_get_slots: bool = False
    """Whether the task stays active without a next slot, because an edit of its calendar may give it one."""

    def has_ended(self, new_runs: int) -> bool:
        return self._is_spent(new_runs) or (self.next_slot is None and not self.may_get_slots)

    def _is_spent(self, new_runs: int) -> bool:
        return self.task.max_runs is not None and self.task.run_count + new_runs >= self.task.max_runs

    def next_run_at(self, new_runs: int) -> datetime | None:
        """Return the next slot after `new_runs` more runs. None if the schedule has ended or `max_runs` is reached."""
        return None if self._is_spent(new_runs) else self.next_slot


@dataclass(frozen=True, kw_only=True)
class Plans:
    """Plans of due tasks. Tasks that did not fit into the batch are in none of the fields and stay due."""

    ready: list[Plan]
    invalid: dict[UUID, str]
    """Why the slots of these tasks cannot be computed."""
    slow: dict[UUID, TaskLike]
    """Tasks that need more than QUICK_TIME."""


class Replanned:
    """A task as it is after the edits of its calendar. Its row does not have these values yet."""

    COLUMNS = ("next_run_at", "skips", "slot_history", "calendar_version", "calendar_fired_until")

    def __init__(self, task: TaskLike, **changed: Any) -> None:
        vars(self).update(changed, _task=task)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._task, name)


def timetable(task: TaskLike, now: datetime, limit: float = MAX_TIME) -> schedules.Timetable:
    """Return the slots of a task.

    Iterating raises TooSlow after `limit` seconds of processor time.
    """
    return _stored_timetable(current(task, now), now, limit)


def _stored_timetable(task: TaskLike, now: datetime, limit: float) -> schedules.Timetable:
    if task.calendar_days is None and "calendar" in task.schedule:
        raise errors.Invalid(f"The calendar {task.schedule['calendar']} no longer exists.")
    return schedules.Timetable(
        task_id=task.id,
        schedule=schedules.parse(task.schedule, now=now),
        starts_at=task.starts_at,
        ends_at=task.ends_at,
        jitter=task.jitter,
        calendar=_calendar(task),
        history=history_of(task),
        limit=limit,
    )


def history_of(task: TaskLike) -> history.History:
    return history.EMPTY if task.slot_history is None else history.decode(task.slot_history)


def current(task: TaskLike, now: datetime) -> TaskLike:
    """Return a task as it is after all edits of its calendar: a `Replanned` task, unless it has followed them."""
    calendar = _calendar(task)
    if calendar is None or _version_of_history(task) >= calendar.changed_at:
        return task
    table = _stored_timetable(task, now, MAX_TIME)
    next_slot, skips = task.next_run_at, task.skips
    edits = [edit for edit in calendar.edits if edit.at > _version_of_history(task)]
    versions = [*calendar.earlier_versions, calendar][-len(edits) - 1 :]
    for edit, (before, after) in zip(edits, itertools.pairwise(versions), strict=True):
        table = replace(table, calendar=before)
        position = replanning.position(table, next_slot, edit.at)
        if task.last_run_at is None and table.history is history.EMPTY:
            table = replace(table, history=history.History(position=position))
        if task.calendar_version and edit.at <= task.calendar_version:  # see `_version_of_history`
            table = replace(table, history=table.history_at(position))
            continue
        # a beat may have fired by the old days while the edit was not committed yet
        position = max(position, task.last_run_at or position)
        table = replace(table, calendar=after, history=replanning.leave(table, skips, position))
        remembered, skips = replanning.enter(table)
        table = replace(table, history=remembered)
        next_slot = replanning.first_slot(table)
    replanned = Replanned(
        task,
        next_run_at=next_slot,
        skips=skips,
        slot_history=history.encode(replace(table.history, version=calendar.changed_at)),
        calendar_version=calendar.changed_at,
        calendar_fired_until=task.last_run_at or timezones.MIN_TIME,
    )
    return cast("TaskLike", replanned)


def _version_of_history(task: TaskLike) -> datetime:
    """Return the version of its calendar that the history of a task follows.

    If a process of an earlier release has corrected the next slot, the history lacks that edit.
    """
    if task.calendar_fired_until is None:
        return task.calendar_version or timezones.MIN_TIME
    return history_of(task).version or timezones.MIN_TIME


def _calendar(task: TaskLike) -> working_days.Calendar | None:
    return None if task.calendar_days is None else working_days.decode(task.calendar_days)


def _has_outdated_calendar(task: TaskLike) -> bool:
    """Return whether the calendar was edited and the task retimed while the statement that locked the task ran.

    PostgreSQL then returns the new row of the task with the old row of the calendar.
    """
    calendar = _calendar(task)
    return calendar is not None and task.calendar_version is not None and calendar.changed_at < task.calendar_version


def plan_all(due: Sequence[TaskLike], now: datetime, busy_since: datetime | None = None) -> Plans:
    """Plan due tasks until the batch is full. For `busy_since`, see `app.monitoring.bursts`."""
    plans = Plans(ready=[], invalid={}, slow={})
    shared: dict[Hashable, Plan] = {}
    runs = 0
    end = clock.monotonic() + BATCH_TIME
    # Latest slots first, so that a backlog of overdue tasks does not delay punctual ones. Tasks that call the same host
    # are often created together. Their ids are random, so this order mixes the hosts, and connections can be reused.
    for task in sorted(due, key=lambda task: (task.next_run_at, task.id.int), reverse=True):
        if clock.monotonic() > end or runs > MAX_RUNS:
            break
        if _has_outdated_calendar(task):
            continue
        try:
            present = current(task, now)
            has_waited = busy_since is not None and _has_only_waited(present, busy_since)
            key = timing(present), has_waited
            if key not in shared:
                shared[key] = plan(present, now, QUICK_TIME, has_only_waited=has_waited)
            _, slots, next_slot, waits = shared[key]
            plans.ready.append(Plan(present, slots, next_slot, waits))
            runs += len(slots)
        except errors.TooSlow:
            plans.slow[task.id] = task
        except (errors.Invalid, ValueError, OverflowError) as exc:
            log.exception("pausing task %s: its slots cannot be computed", task.id)
            plans.invalid[task.id] = f"its slots cannot be computed: {exc}"
    return plans


def _has_only_waited(task: TaskLike, busy_since: datetime) -> bool:
    """Return whether only a busy beat has delayed a task. Before its last change, it may have been paused."""
    waits_since = max(busy_since, task.updated_at)
    return task.next_run_at is not None and task.next_run_at >= waits_since - policies.START_TOLERANCE


def timing(task: TaskLike) -> Hashable:
    """Return everything that `plan` reads of a task. Most tasks of a burst agree in it, and so share their slots."""
    if task.jitter or task.skips:  # jitter depends on the id
        return task.id
    slot, catchup = task.next_run_at, (task.catchup_policy, task.catchup_window, task.expires)
    calendar = task.calendar_version, task.slot_history and _coming_history(task)
    return repr(task.schedule), calendar, task.starts_at, task.ends_at, catchup, slot, slot and slot < task.updated_at


def _coming_history(task: TaskLike) -> Hashable:
    """Return the part of a history that may concern the coming slots. The rest differs between any two tasks."""
    past, calendar = history_of(task), _calendar(task)
    if task.next_run_at is None or past.skips:
        return task.slot_history
    margin = 2 * timezones.DAY  # for time zones
    since = task.next_run_at - margin
    if calendar is not None:
        open_day = None if "working_day" in task.schedule else calendar.days.nearest(since.date(), -1)
        since -= since.date() - open_day + margin if open_day else history.KEEP
    over = tuple(span._replace(after=max(span.after, since)) for span in past.over if span.until > since)
    return over, past.waiting and (past.waiting, past.position)


def plan(task: TaskLike, now: datetime, limit: float, *, has_only_waited: bool = False) -> Plan:
    """Plan one due task. Raise TooSlow after `limit` seconds of processor time.

    If it `has_only_waited` for a busy beat, its catch-up window and the policy `none` skip no slot.
    """
    task = current(task, now)
    slots, first = _stored_timetable(task, now, limit), task.next_run_at
    if first is None or first > now:  # an edit of the calendar has taken its due slot
        return Plan(task, [], first, first is None and replanning.may_get_slots(slots, now))
    window, policy = task.catchup_window, Catchup(task.catchup_policy)
    if first < task.updated_at and schedule_types.of(task.schedule).has_chosen_time:
        # the time had passed when the task was created, so this slot was not missed
        window, policy = None, Catchup.LATEST
    if has_only_waited:
        later, next_slot = _until_now(slots, first, now)
        due = policies.keep_late([first, *later], now, policy)
    else:
        due, next_slot = due_slots(slots, first, window, policy, now)
    # a slot that was due at the last edit may have a jitter that the edit has removed
    if slots.calendar is not None or slots.jitter or first <= task.updated_at:
        due = _with_planned_times(slots, due)
    due = policies.apply_expires(policies.apply_skips(due, task.skips), task.expires, now)
    return Plan(task, due, next_slot, next_slot is None and replanning.may_get_slots(slots, now))


def _with_planned_times(table: schedules.Timetable, due: list[policies.DueSlot]) -> list[policies.DueSlot]:
    slots = [each.slot for each in due]
    # after an outage, millions of slots may lie between the first one and the others
    planned = table.planned_times(slots[:1]) | table.planned_times(slots[1:])
    return [each._replace(planned_for=planned.get(each.slot)) for each in due]


def may_get_slots(task: TaskLike, now: datetime) -> bool:
    """Return whether a task without a next slot stays in use, because an edit of its calendar could give it one."""
    return task.calendar_days is not None and replanning.may_get_slots(timetable(task, now), now)


def due_slots(
    slots: schedules.Timetable, first: datetime, window: timedelta | None, policy: Catchup, now: datetime
) -> tuple[list[policies.DueSlot], datetime | None]:
    """Return the slots to record from `first` to `now`, and the slot that follows them.

    `first` was announced as the next run. It is recorded even if new time zone rules have moved the slot since.
    """
    on_time_from = now - policies.START_TOLERANCE
    on_time, next_slot = _until_now(slots, max(first, on_time_from - MICROSECOND), now)
    if first >= on_time_from:
        return policies.apply_catchup([first, *on_time], now, policy), next_slot
    # the window is at least START_TOLERANCE, so that a slot that can still start in time is not skipped
    window_start = first if window is None else min(now - window, on_time_from)
    kept = policies.count_kept(policy)
    if first >= window_start:
        missed, earlier = _newest(slots, first, on_time_from, kept)
        return policies.apply_catchup([first, *missed, *on_time], now, policy, earlier), next_slot
    # one skipped run stands for all slots before the window
    too_old, earlier = _newest(slots, first, window_start, 1)
    skipped = policies.DueSlot(slot=first, missed=earlier + len(too_old), skipped=True)
    missed, earlier = _newest(slots, window_start - MICROSECOND, on_time_from, kept)
    return [skipped, *policies.apply_catchup([*missed, *on_time], now, policy, earlier)], next_slot


def _until_now(slots: schedules.Timetable, since: datetime, now: datetime) -> tuple[list[datetime], datetime | None]:
    """Return the slots in (since, now], and the next slot."""
    due: list[datetime] = []
    for slot in slots.upcoming(since):
        if slot > now:
            return due, slot
        due.append(slot)
    return due, None


def _newest(slots: schedules.Timetable, since: datetime, before: datetime, count: int) -> tuple[list[datetime], int]:
    """Return the newest `count` slots between two instants, and the number of the others."""
    newest = policies.newest_slots(slots, since, before - MICROSECOND, count)
    if len(newest) < count:
        return newest, 0
    return newest, counting.slots_after(slots, since, newest[0]) - 1


def next_slots(locked: Sequence[TaskLike], plans: Plans, run_counts: Mapping[UUID, int]) -> dict[UUID, datetime | None]:
    """Return when each task is due next. None means that it needs no entry in the Redis schedule."""
    return {
        **{task.id: task.next_run_at for task in locked},  # not due yet, or left for the next batch
        **{task.id: None for task in locked if task.state != TaskState.ACTIVE},
        **{plan.task.id: plan.next_run_at(run_counts[plan.task.id]) for plan in plans.ready},
        **dict.fromkeys(plans.invalid),  # paused now
        **dict.fromkeys(plans.slow),  # fired by the overdue sweep
    }
