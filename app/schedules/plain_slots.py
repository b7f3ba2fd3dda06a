"""The slots of a schedule by itself: without a calendar, bounds and jitter."""

import functools
import heapq
import itertools
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from app.schedules import definitions, timezones
from app.schedules.recurrence import cron, rrule

_TICK = timedelta(microseconds=1)


def nominal_slots(schedule: definitions.Schedule, since: datetime) -> Iterator[datetime]:
    """Yield the slots of a schedule strictly after `since`."""
    since = max(since, timezones.MIN_TIME - _TICK)
    slots = _slots(schedule, since) if since < timezones.MAX_TIME else iter(())
    return itertools.takewhile(lambda slot: slot < timezones.MAX_TIME, slots)


def merge(streams: Iterable[Iterator[datetime]]) -> Iterator[datetime]:
    """Merge ascending times. Equal times become one."""
    return (time for time, _ in itertools.groupby(heapq.merge(*streams)))


def fixed_local_times(schedule: definitions.Schedule) -> timezones.LocalTimes | None:
    """Return the local times of a schedule that a clock change can move, or None if it has none."""
    match schedule:
        case definitions.Cron():
            fixed = [each for each in schedule.expressions if not cron.matches_every_hour(each)]
            return (lambda after: merge(cron.local_times(each, after) for each in fixed)) if fixed else None
        case definitions.Rrule():
            rule = rrule.compile_rule(schedule)
            return None if rule.constant_gap is not None or rule.matches_every_hour else rule.local_times
        case _:
            return None


def _slots(schedule: definitions.Schedule, since: datetime) -> Iterator[datetime]:
    match schedule:
        case definitions.After() | definitions.Manual():
            return iter(())
        case definitions.Now() | definitions.Once():
            return iter((schedule.at,) if schedule.at > since else ())
        case definitions.Interval():
            return rrule.interval_slots(schedule.anchor, schedule.every, since)
        case definitions.Rrule():
            return rrule.compile_rule(schedule).slots(since)
        case definitions.Cron():
            zone = ZoneInfo(schedule.timezone)
            if not schedule.also:
                return _cron_slots(schedule.expression, zone, since)
            return merge(_cron_slots(expression, zone, since) for expression in schedule.expressions)


def _cron_slots(expression: str, zone: ZoneInfo, since: datetime) -> Iterator[datetime]:
    local_times = functools.partial(cron.local_times, expression)
    if cron.matches_every_hour(expression):
        return timezones.slots_of_all_instants(local_times, zone, since)
    return timezones.slots_once_per_local_time(local_times(timezones.to_local(since, zone)), zone, since)
