"""Compute which slots of due tasks to record, and when the tasks are due next. Reads and writes no database."""

import logging
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice
from typing import NamedTuple
from uuid import UUID

from app import clock, errors, schedules
from app.enums import Catchup, TaskState
from app.models import TaskLike
from app.schedules import policies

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

    def next_run_at(self, new_runs: int) -> datetime | None:
        """Return the next slot after `new_runs` more runs. None if the schedule has ended or `max_runs` is reached."""
        is_spent = self.task.max_runs is not None and self.task.run_count + new_runs >= self.task.max_runs
        return None if is_spent else self.next_slot


@dataclass(frozen=True, kw_only=True)
class Plans:
    """Plans of due tasks. Tasks that did not fit into the batch are in none of the fields and stay due."""

    ready: list[Plan]
    invalid: dict[UUID, str]
    """Why the slots of these tasks cannot be computed."""
    slow: dict[UUID, TaskLike]
    """Tasks that need more than QUICK_TIME."""


def timetable(task: TaskLike, now: datetime, limit: float = MAX_TIME) -> schedules.Timetable:
    """Return the slots of a task.

    Iterating raises TooSlow after `limit` seconds of processor time.
    """
    return schedules.Timetable(
        task_id=task.id,
        schedule=schedules.parse(task.schedule, now=now),
        starts_at=task.starts_at,
        ends_at=task.ends_at,
        jitter=task.jitter,
        limit=limit,
    )


def plan_all(due: Sequence[TaskLike], now: datetime) -> Plans:
    """Plan due tasks until the batch is full."""
    plans = Plans(ready=[], invalid={}, slow={})
    shared: dict[Hashable, Plan] = {}
    runs = 0
    end = clock.monotonic() + BATCH_TIME
    # Latest slots first, so that a backlog of overdue tasks does not delay punctual ones. Tasks that call the same host
    # are often created together. Their ids are random, so this order mixes the hosts, and connections can be reused.
    for task in sorted(due, key=lambda task: (task.next_run_at, task.id.int), reverse=True):
        if clock.monotonic() > end or runs > MAX_RUNS:
            break
        try:
            key = _timing(task)
            _, slots, next_slot = shared.get(key) or shared.setdefault(key, plan(task, now, QUICK_TIME))
            plans.ready.append(Plan(task, slots, next_slot))
            runs += len(slots)
        except errors.TooSlow:
            plans.slow[task.id] = task
        except (errors.Invalid, ValueError, OverflowError) as exc:
            log.exception("pausing task %s: its slots cannot be computed", task.id)
            plans.invalid[task.id] = f"its slots cannot be computed: {exc}"
    return plans


def _timing(task: TaskLike) -> Hashable:
    """Return everything that `plan` reads of a task. Most tasks of a burst agree in it, and so share their slots."""
    if task.jitter:  # it depends on the id
        return task.id
    slot, catchup = task.next_run_at, (task.catchup_policy, task.catchup_window, task.expires)
    return repr(task.schedule), task.starts_at, task.ends_at, catchup, slot, slot and slot < task.updated_at


def plan(task: TaskLike, now: datetime, limit: float) -> Plan:
    """Plan one due task. Raise TooSlow after `limit` seconds of processor time."""
    assert task.next_run_at is not None
    slots = timetable(task, now, limit)
    window, policy = task.catchup_window, Catchup(task.catchup_policy)
    if isinstance(slots.schedule, schedules.Once) and task.next_run_at < task.updated_at:
        # the time had passed when the task was created, so this slot was not missed
        window, policy = None, Catchup.LATEST
    due, next_slot = due_slots(slots, task.next_run_at, window, policy, now)
    return Plan(task=task, due=policies.apply_expires(due, task.expires, now), next_slot=next_slot)


def due_slots(
    slots: schedules.Timetable, first: datetime, window: timedelta | None, policy: Catchup, now: datetime
) -> tuple[list[policies.DueSlot], datetime | None]:
    """Return the slots to record from `first` to `now`, and the slot that follows them.

    `first` was announced as the next run. It is recorded even if new time zone rules have moved the slot since.
    """
    # the window is at least START_TOLERANCE, so that a slot that can still start in time is not skipped
    window_start = first if window is None else now - max(window, policies.START_TOLERANCE)
    if first >= window_start:
        later, next_slot = policies.newest_slots(slots, first, now)
        return policies.apply_catchup([first, *later], now, policy), next_slot
    # one skipped run stands for all slots before the window
    expired = islice(slots.between(first, window_start - MICROSECOND), policies.MAX_COUNT)
    skipped = policies.DueSlot(slot=first, missed=sum(1 for _ in expired), skipped=True)
    later, next_slot = policies.newest_slots(slots, window_start - MICROSECOND, now)
    return [skipped, *policies.apply_catchup(later, now, policy)], next_slot


def next_slots(
    locked: Sequence[TaskLike], plans: Plans, run_counts: Mapping[UUID, int], deleted: Collection[UUID]
) -> dict[UUID, datetime | None]:
    """Return when each task is due next. None means that it needs no entry in the Redis schedule."""
    return {
        **{task.id: task.next_run_at for task in locked},  # not due yet, or left for the next batch
        **{task.id: None for task in locked if task.state != TaskState.ACTIVE},
        **{plan.task.id: plan.next_run_at(run_counts[plan.task.id]) for plan in plans.ready},
        **dict.fromkeys(plans.invalid),  # paused now
        **dict.fromkeys(plans.slow),  # fired by the overdue sweep
        **dict.fromkeys(deleted),
    }
