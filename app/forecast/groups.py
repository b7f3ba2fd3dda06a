"""Reads the active tasks in groups that are due at the same times and whose runs take equally long."""

import json
import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import (
    ColumnElement,
    Integer,
    Select,
    Text,
    Uuid,
    any_,
    case,
    cast,
    extract,
    false,
    func,
    literal,
    null,
    select,
    union_all,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, aggregate_order_by
from sqlalchemy.orm import Session, aliased

from app import errors, messages, models, schedules, shards
from app.dispatch import places
from app.enums import Overlap, TaskState
from app.forecast import followers
from app.forecast.simulation import BIN
from app.models import Calendar, Duration, Target, Task
from app.monitoring import capacities
from app.monitoring.bottlenecks import Capacity
from app.monitoring.statistics import durations
from app.schedules.calendars import working_days
from punctual import schedule_types

SECOND = timedelta(seconds=1)

MAX_SHIFTS = 60
"""The number of different jitters for the tasks of a group."""

ANY_START = datetime(2026, 1, 1, tzinfo=UTC)
"""An arbitrary start for schedules, because groups do not contain a start."""


class Group(NamedTuple):
    """Similar tasks. Times are in seconds from the start of the forecast."""

    queue: str
    limit: str | None
    capacity: str
    """The kind of place that a run occupies, see `Capacity`."""
    schedule: str
    """The JSON of the schedule without its start, unless it has a calendar."""
    first: int
    """The next slot. For cron expressions 0, unless the tasks start later."""
    until: int | None
    """The end of the tasks, if they have one."""
    remaining_slots: int | None
    """The number of slots until the tasks reach `max_runs`, if they have one."""
    jitter: int
    """The seconds over which runs are spread by the jitter of cron expressions. The next slot of other schedules
    already includes it."""
    skips_overlaps: bool
    """Whether a task skips a slot while its earlier run is open."""
    log2_seconds: int
    """The binary logarithm of the duration of a run, at least 0."""
    tasks: int
    known_durations: int
    """The number of tasks whose runs have a known duration."""
    seconds: float
    """The mean duration of a run; 0 if it is unknown."""
    example: str
    """The name of one of the tasks."""
    calendar_days: str | None = None
    """The working days, if the schedule names a calendar."""
    not_before: int | None = None
    """The end of their pause."""
    skips: str | None = None
    """The JSON of their `skips`."""
    delay: int | None = None
    """For followers, the usual time from a slot to the end of their predecessor."""
    names: Sequence[str] | None = None
    """The first names of the tasks, if `read` was asked for them."""
    resource: str = ""
    """The host of HTTP calls, or else the target. It is empty if the tasks may have several."""
    priority: int = messages.DEFAULT_PRIORITY
    processor_seconds: float = 0.0
    """The mean processor time of a run in the pool; 0 if it is unknown."""
    load: float = 0.0
    """See `Target.load`."""

    @property
    def computes(self) -> bool:
        """Whether the runs need a pool process, and most of a core."""
        return self.capacity == Capacity.POOL and self.load >= places.MIN_COMPUTING_LOAD and self.processor_seconds > 0

    @property
    def description(self) -> str:
        """Return the schedule in words."""
        schedule = _parse_schedule(self.schedule)
        words = "Once" if isinstance(schedule, schedules.Once) else schedules.describe(schedule, reader_zone=None)
        return words if self.delay is None else f"{words}, after another task"


@shards.reads_everywhere
def read(session: Session, start: datetime, minutes: int, task_ids: Sequence[UUID], *, names: int = 0) -> list[Group]:
    """Read those of some tasks that are due within the minutes. System tasks are left out: they hardly cause load.

    A follower counts with the schedule of the first task of its chain. With `names`, each group has up to so many
    names, and may have several resources and priorities.
    """
    if not task_ids:
        return []
    end = start + timedelta(minutes=minutes)
    ids = literal(task_ids, ARRAY(Uuid))
    parts = [_select(Task, ids, start, end, Task.ends_at, Task.resumes_at, Task.skips, null())]
    is_following = Task.predecessor_id.is_not(None) & models.is_in_use(Task)
    if follower_ids := session.scalars(select(Task.id).where(_by_key(ids, is_following))).all():
        chain = followers.read(session, follower_ids)
        first = aliased(Task)
        following = _select(
            first,
            literal(follower_ids, ARRAY(Uuid)),
            start,
            end,
            func.least(first.ends_at, chain.c.ends_at),
            func.greatest(first.resumes_at, chain.c.not_before),
            func.coalesce(first.skips, func.jsonb_build_object()).op("||")(chain.c.skips),
            chain.c.delay,
        )
        parts.append(following.join(chain, chain.c.id == Task.id).join(first, first.id == chain.c.first_id))
    return _group(session, union_all(*parts).subquery().c, names)


def _select(
    timed: Any, ids: Any, start: datetime, end: datetime, ends_at: Any, not_before: Any, skips: Any, delay: Any
) -> Select[Any]:
    """Return a query for the fields of each task's group. `timed` is the task whose schedule gives the slots."""
    mean = durations.TARGET_MEANS
    own_seconds = case(((Duration.target == Task.target) & (Duration.runs >= durations.MIN_SAMPLES), Duration.seconds))
    # as in `messages.resource_of`
    url = func.coalesce(Task.kwargs["url"].astext, Task.args[0].astext)
    authority = func.split_part(func.translate(url, "?#", "//"), "/", 3)
    host = case((Task.target == messages.HTTP_REQUEST, func.concat(messages.HOST_PREFIX, func.lower(authority))))
    is_call = (Task.target == messages.HTTP_REQUEST) & (Duration.target == Task.target)
    host_seconds = func.avg(Duration.seconds).filter(is_call).over(partition_by=host.collate("C"))
    # a wait occupies no place. Its usual duration only delays its followers, see `followers.read`
    is_wait = (Task.target == messages.UPSTREAM_WAIT) & Task.wait_scope.is_not(None)
    seconds = case((is_wait, 0.0), else_=func.coalesce(own_seconds, host_seconds, mean.c.seconds))
    # workers measure the processor time of a target, and its longer tasks have more of it
    scaled = Target.processor_seconds * func.coalesce(seconds / func.nullif(mean.c.seconds, 0), 1)
    # the last measured runs may have been those of a much longer task
    processor_seconds = case((scaled > seconds, seconds), else_=scaled)
    type_name = timed.schedule["type"].as_string()
    has_no_start = type_name.in_(schedule_types.names(lambda each: each.has_timetable and not each.start_field))
    has_chosen_time = type_name.in_(schedule_types.names(lambda each: each.has_chosen_time))
    # a calendar may have moved the next slot of a rule, which then cannot replace its start
    without_start = timed.schedule.op("-", return_type=JSONB)(cast(list(schedules.START_FIELDS), ARRAY(Text)))
    schedule = case((timed.calendar_name.is_(None), without_start), else_=timed.schedule)
    starts_later = func.coalesce(timed.starts_at > start, False)
    is_resuming = (timed.state == TaskState.PAUSED) & (timed.resumes_at < end) & timed.disabled_reason.is_(None)
    is_due = ((timed.state == TaskState.ACTIVE) | is_resuming) & (timed.next_run_at < end) & ~models.is_system(Task)
    next_slot = _seconds(timed.next_run_at, start)
    # the one-time tasks of a bin form one group, unless their exact slot is compared with another time
    is_plain = func.num_nonnulls(ends_at, not_before, skips, cast(delay, Integer)) == 0
    first = case(
        (has_no_start & ~starts_later, 0),
        (has_chosen_time & is_plain, next_slot // BIN * BIN),
        else_=next_slot,
    )
    has_duration: ColumnElement[bool] = Duration.task_id == Task.id
    if shards.others():  # which would otherwise send all their durations
        has_duration &= Duration.task_id == any_(ids)
    return (
        select(
            Task.queue,
            Task.limit,
            capacities.of(Task.target).label("capacity"),
            cast(schedule, Text).label("schedule"),
            first.label("first"),
            _seconds(ends_at, start).label("until"),
            func.least(Task.max_runs - Task.run_count, timed.max_runs - timed.run_count).label("remaining_slots"),
            case((has_no_start, cast(extract("epoch", timed.jitter), Integer)), else_=0).label("jitter"),
            (Task.overlap != Overlap.ALLOW).label("skips_overlaps"),
            cast(func.ln(func.greatest(seconds, 1)) / math.log(2), Integer).label("log2_seconds"),
            seconds.label("seconds"),
            Task.name,
            timed.calendar_name.label("calendar_name"),
            _seconds(not_before, start).label("not_before"),
            cast(skips, Text).label("skips"),
            cast(delay, Integer).label("delay"),
            func.coalesce(host, Task.target).label("resource"),
            Task.priority,
            processor_seconds.label("processor_seconds"),
            Target.load,
        )
        .select_from(Task)
        .outerjoin(Duration, has_duration)
        .outerjoin(mean, mean.c.target == Task.target)
        .outerjoin(Target, Target.name == Task.target)
        .where(_by_key(ids, is_due))
    )


def _by_key(ids: Any, condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Match those of some tasks that meet a condition. COALESCE keeps PostgreSQL from using the condition's index."""
    return (Task.id == any_(ids)) & func.coalesce(condition, false())


def _group(session: Session, columns: Any, names: int) -> list[Group]:
    key, exceptions = list(columns)[:10], (columns.not_before, columns.skips, columns.delay)
    values = (
        func.count(),
        func.count(columns.seconds),
        func.coalesce(func.avg(columns.seconds), 0.0),
        func.min(columns.name),
        select(Calendar.working_days).where(Calendar.name == columns.calendar_name).scalar_subquery(),
    )
    first_names = func.array_agg(aggregate_order_by(columns.name, columns.name))[1:names] if names else null()
    query = select(*key, *values, *exceptions, first_names).group_by(*key, columns.calendar_name, *exceptions)
    if not names:
        line = columns.resource, columns.priority
        means = (func.coalesce(func.avg(column), 0.0) for column in (columns.processor_seconds, columns.load))
        query = query.add_columns(*line, *means).group_by(*line)
    rows: Iterable[Any] = session.execute(query.order_by(columns.schedule))
    return [Group(*row) for row in rows]


def due(group: Group, start: datetime, length: int) -> Sequence[int]:
    """Return the seconds within `length` at which the tasks of a group are due, without jitter."""
    seconds = _slots(group, start, length)
    if group.until is not None:
        seconds = [second for second in seconds if second <= group.until]
    if group.not_before is not None:
        seconds = [second for second in seconds if second >= group.not_before]
    for key in json.loads(group.skips) if group.skips else ():
        skipped = (datetime.fromisoformat(key) - start) // SECOND
        nominal = max((second for second in seconds if skipped - group.jitter <= second <= skipped), default=None)
        seconds = [second for second in seconds if second != nominal]
    if group.delay:
        seconds = [second + group.delay for second in seconds if second + group.delay < length]
    if group.skips_overlaps and len(seconds) > 1 and group.seconds > seconds[1] - seconds[0]:
        seconds = list(_without_overlaps(seconds, group.seconds))
    return seconds if group.remaining_slots is None else seconds[: group.remaining_slots]


def jitter_shifts(group: Group, slots: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Spread the tasks of a group over their jitter. Yield numbers of tasks, and the seconds that are added to a slot.

    Jitter never reaches the next slot. Real jitter is random, but a forecast must not change with each computation.
    """
    jitter = min(group.jitter, slots[1] - slots[0]) if len(slots) > 1 else group.jitter
    steps = max(1, min(group.tasks, jitter, MAX_SHIFTS))
    for step in range(steps):
        tasks = group.tasks * (step + 1) // steps - group.tasks * step // steps
        yield tasks, jitter * step // steps


def _slots(group: Group, start: datetime, length: int) -> Sequence[int]:
    schedule, first = _parse_schedule(group.schedule), group.first
    match schedule:
        case schedules.Once():
            due_at = max(0, first, (group.not_before or 0) if group.delay is None else 0)  # it may be overdue or paused
            return [due_at] if due_at < length else []
        case schedules.Interval():
            every = schedule.every / SECOND
            first = first if first >= 0 else math.ceil(first % every)
            return range(first, length, int(every)) if every.is_integer() else _steps(first, length, every)
        case schedules.Rrule(calendar=None):
            first_slot = start + first * SECOND
            seconds_after_first = _compute_slots(replace(schedule, starts=first_slot), first_slot, length - first)
            return [first + second for second in seconds_after_first if first + second >= 0]
        case schedules.Cron() | schedules.Rrule():
            seconds = _compute_slots(schedule, start, length, group.calendar_days)
            if first and isinstance(schedule, schedules.Rrule):  # `first` includes the jitter of a rule
                first = max((second for second in seconds if second <= first), default=first)
            return seconds if not first else [second for second in seconds if second >= first]
    return ()


def _steps(first: int, length: int, every: float) -> list[int]:
    return [int(first + number * every) for number in range(math.ceil((length - first) / every))]


@lru_cache(maxsize=10)  # groups with the same schedule follow each other
def _compute_slots(
    schedule: schedules.Schedule, start: datetime, length: int, calendar_days: str | None = None
) -> Sequence[int]:
    calendar = working_days.decode(calendar_days) if calendar_days else None
    try:
        return schedules.offsets(schedule, start, start + length * SECOND, calendar)
    except (errors.Invalid, ValueError, OverflowError):  # an older release may have accepted it
        return ()


def _without_overlaps(slots: Sequence[int], duration: float) -> Iterator[int]:
    """Yield only the slots at which the run of the last one has ended."""
    ended_at = 0.0
    for slot in slots:
        if slot >= ended_at:
            ended_at = slot + duration
            yield slot


@lru_cache(maxsize=10_000)
def _parse_schedule(text: str) -> schedules.Schedule:
    match fields := json.loads(text):
        case {"calendar": _} | {"also": _}:
            with suppress(errors.Invalid):  # its time zone may no longer exist
                return schedules.parse(fields, now=ANY_START)
        case {"type": "cron", "expression": expression, "timezone": zone}:
            return schedules.Cron(expression=expression, timezone=zone)
        case {"type": "interval", "every": every}:
            return schedules.Interval(every=timedelta(seconds=every), anchor=ANY_START)
        case {"type": "rrule", "rule": rule, "timezone": zone}:
            return schedules.Rrule(rule=rule, starts=ANY_START, timezone=zone)
    return schedules.Once(at=ANY_START)


def _seconds(instant: Any, start: datetime) -> Any:
    return cast(func.floor(extract("epoch", instant - start)), Integer)
