"""Computes the slots of RRULEs: dateutil finds the days of one year at a time, and this module adds the times.

Without this module, dateutil would start at DTSTART and might search until the year 9999. So this module asks dateutil
for the days of a single month or year, and applies INTERVAL itself. Therefore old rules are as fast as new ones.
"""

import bisect
import functools
import itertools
from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from zoneinfo import ZoneInfo

from dateutil import rrule  # type: ignore[import-untyped, unused-ignore]

from app import errors
from app.schedules import definitions, timezones
from app.schedules.recurrence import rrule_parser

MAX_TIMES = 10_000
"""The maximum number of times per day in a rule."""

_NEVER = "This rule never yields a time."
_TICK = timedelta(microseconds=1)
_WEEK = 7
_WEEKS_OF_MONTH, _WEEKS_OF_YEAR = 5, 53
_HOURS = 24
_HUGE_INTERVAL = 9_999  # an INTERVAL in years, so long that dateutil stops after the first month or year


def interval_slots(anchor: datetime, every: timedelta, since: datetime) -> Iterator[datetime]:
    """Yield anchor + k * every for all k >= 0, strictly after `since`. Integer arithmetic avoids drift."""
    first = max(0, (since - anchor) // every + 1)
    slots = (anchor + k * every for k in itertools.count(first))
    return itertools.takewhile(lambda slot: slot < timezones.MAX_TIME, slots)


@functools.lru_cache(maxsize=1024)
def compile_rule(schedule: definitions.Rrule) -> "Rule":
    """Compile a rule. Raise Invalid if it has no slot."""
    rule = rrule_parser.parse(schedule.rule)
    zone = ZoneInfo(schedule.timezone)
    compiled = Rule(
        schedule=schedule,
        parts=rule,
        starts=schedule.starts,
        zone=zone,
        times=_times(rule, timezones.to_local(schedule.starts, zone)),
    )
    if next(compiled.slots_without_count(schedule.starts - _TICK), None) is None:
        raise errors.Invalid(_NEVER)
    return compiled


@functools.lru_cache(maxsize=50_000)
def _last_slot(schedule: definitions.Rrule) -> datetime:
    """Return the last slot of a rule with COUNT.

    This takes milliseconds, because all slots since DTSTART are computed. So it has a larger cache than the compiled
    rules, which take far more memory.
    """
    rule = compile_rule(schedule)
    return max(itertools.islice(rule.slots_without_count(rule.starts - _TICK), rule.parts.count))


@dataclass(frozen=True, kw_only=True)
class Rule:
    """A compiled rule. `times` are its times on each matching day, in seconds."""

    schedule: definitions.Rrule
    parts: rrule_parser.RuleParts
    starts: datetime
    zone: ZoneInfo
    times: Sequence[int]

    @functools.cached_property
    def local_start(self) -> datetime:
        """DTSTART in local time."""
        return timezones.to_local(self.starts, self.zone)

    @functools.cached_property
    def constant_gap(self) -> timedelta | None:
        """The gap between slots if it is constant, as for FREQ=HOURLY or less without BY... parts."""
        if self.parts.is_subdaily and not self.parts.has_by_parts:
            return self.parts.interval * self.parts.unit
        return None

    @functools.cached_property
    def matches_every_hour(self) -> bool:
        """Whether the rule matches in every hour of its days. If so, clock changes do not move its slots."""
        return len({second // 3600 for second in self.times}) == _HOURS

    @property
    def month_days(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """The days of the month, from the rule or from DTSTART, and their months."""
        month, monthday, _ = day_parts(self.parts, self.local_start.date())
        return monthday, month or tuple(range(1, 13))

    def slots(self, since: datetime) -> Iterator[datetime]:
        """Return the slots strictly after `since`.

        If a clock change moves several local times to the same slot, COUNT includes that slot once.
        """
        slots = self.slots_without_count(since)
        if self.parts.count is None:
            return slots
        last = _last_slot(self.schedule)
        return itertools.takewhile(lambda slot: slot <= last, slots)

    def slots_without_count(self, since: datetime) -> Iterator[datetime]:
        """Return the slots strictly after `since`, as if the rule had no COUNT."""
        slots, until = self._unbounded_slots(max(since, self.starts - _TICK)), self._until_instant
        return slots if until is None else itertools.takewhile(lambda slot: slot <= until, slots)

    def _unbounded_slots(self, since: datetime) -> Iterator[datetime]:
        if self.constant_gap is not None:
            return interval_slots(self.starts, self.constant_gap, since)
        if self.matches_every_hour:
            return timezones.slots_of_all_instants(self.local_times, self.zone, since)
        # DTSTART may be in an hour that the clock repeats. Then the moment before it has a later local time.
        after = self.local_start - _TICK if since < self.starts else timezones.to_local(since, self.zone)
        return timezones.slots_once_per_local_time(self.local_times(after), self.zone, since, floor=self.starts)

    @functools.cached_property
    def _until_instant(self) -> datetime | None:
        until = self.parts.until
        if until is None or until.tzinfo is not None:
            return until
        return timezones.from_local(until, self.zone)

    def local_times(self, after: datetime) -> Iterator[datetime]:
        """Yield the matching local times strictly after `after`."""
        for day in self._days(max(after.date(), self.local_start.date())):
            midnight = datetime.combine(day, time())
            first = bisect.bisect_right(self.times, (after - midnight) / timezones.SECOND)
            for second in itertools.islice(self.times, first, None):
                yield midnight + timedelta(seconds=second)

    def _days(self, since: date) -> Iterator[date]:
        last = since.year
        for year in itertools.count(since.year):
            if year > last + timezones.SEARCH_YEARS or year >= timezones.MAX_TIME.year:
                return
            days = _days(self.parts, self.local_start.date(), year)
            last = year if days else last
            yield from days[bisect.bisect_left(days, since) :]


@functools.lru_cache(maxsize=2048)
def _days(rule: rrule_parser.RuleParts, start: date, year: int) -> tuple[date, ...]:
    """Return the matching days of a year, including days before DTSTART."""
    if rule.freq == "MONTHLY":
        months = (
            month
            for month in range(1, 13)
            if _is_interval_multiple(rule, (year - start.year) * 12 + month - start.month)
        )
        return tuple(
            itertools.chain.from_iterable(_matching_days(rule, start, date(year, month, 1)) for month in months)
        )
    if rule.freq == "YEARLY" and not _is_interval_multiple(rule, year - start.year):
        return ()
    days = _matching_days(rule, start, date(year, 1, 1))
    if rule.freq == "WEEKLY":
        first_week = _week_start(start, rule.week_start)
        return tuple(
            day
            for day in days
            if _is_interval_multiple(rule, (_week_start(day, rule.week_start) - first_week).days // _WEEK)
        )
    if rule.freq == "DAILY":
        return tuple(day for day in days if _is_interval_multiple(rule, (day - start).days))
    return days


def _is_interval_multiple(rule: rrule_parser.RuleParts, distance: int) -> bool:
    return distance % rule.interval == 0


def _week_start(day: date, week_start: int) -> date:
    """Return the first day of the week that contains `day`. WKST defines the first weekday."""
    return day - timedelta(days=(day.weekday() - week_start) % _WEEK)


def _matching_days(rule: rrule_parser.RuleParts, start: date, first: date) -> tuple[date, ...]:
    """Return the days of one month (FREQ=MONTHLY) or year that match the BY... parts."""
    monthly = rule.freq == "MONTHLY"
    month, monthday, weekdays = day_parts(rule, start)
    if any(nth for _, nth in weekdays):
        # For BYDAY=FR,1MO, RFC 5545 requires one of the two to match, but dateutil both. For 50MO dateutil fails.
        weeks = _WEEKS_OF_MONTH if monthly or month else _WEEKS_OF_YEAR
        numbered_days = ((day, n) for day, nth in weekdays for n in ([nth] if nth else range(1, weeks + 1)))
        weekdays = tuple((day, n) for day, n in numbered_days if abs(n) <= weeks)
        if not weekdays:
            return ()
    days = rrule.rrule(
        rrule.MONTHLY if monthly else rrule.YEARLY,
        dtstart=datetime.combine(first, time()),
        interval=_HUGE_INTERVAL * 12 if monthly else _HUGE_INTERVAL,
        wkst=rule.week_start,
        bysetpos=rule.setpos or None,
        bymonth=month or None,
        bymonthday=monthday or None,
        byyearday=rule.yearday or None,
        byweekno=rule.weekno or None,
        byweekday=[rrule.weekday(day, nth or None) for day, nth in weekdays] or None,
    )
    return tuple(day.date() for day in days)


def day_parts(rule: rrule_parser.RuleParts, start: date) -> tuple[tuple[int, ...], tuple[int, ...], rrule_parser.Days]:
    """Return BYMONTH, BYMONTHDAY and BYDAY. Missing parts come from DTSTART (RFC 5545, 3.3.10)."""
    if rule.monthday or rule.day or rule.yearday:
        return rule.month, rule.monthday, rule.day
    if rule.freq == "WEEKLY" or rule.weekno:
        return rule.month, (), ((start.weekday(), 0),)
    if rule.freq == "MONTHLY":
        return rule.month, (start.day,), ()
    if rule.freq == "YEARLY":
        return rule.month or (start.month,), (start.day,), ()
    return rule.month, (), tuple((day, 0) for day in range(_WEEK))


def _times(rule: rrule_parser.RuleParts, local_start: datetime) -> Sequence[int]:
    """Return the times of each matching day in seconds. The parser has rejected steps that do not divide a day."""
    hours = rule.hour or (range(24) if rule.is_subdaily else (local_start.hour,))
    minutes = rule.minute or (range(60) if rule.freq in ("MINUTELY", "SECONDLY") else (local_start.minute,))
    seconds = rule.second or (range(60) if rule.freq == "SECONDLY" else (local_start.second,))
    if rule.is_subdaily and not rule.has_by_parts:
        return ()
    times = (
        hour * 3600 + minute_ * 60 + second_ for hour, minute_, second_ in itertools.product(hours, minutes, seconds)
    )
    if rule.is_subdaily:
        unit = rule.unit // timezones.SECOND
        first = local_start.hour * 3600 + local_start.minute * 60 + local_start.second
        times = (
            second_of_day
            for second_of_day in times
            if _is_interval_multiple(rule, second_of_day // unit - first // unit)
        )
    day_times = array("I", sorted(times))  # saves memory: many rules are cached, each with up to MAX_TIMES times
    if not day_times:
        raise errors.Invalid(_NEVER)
    if len(day_times) > MAX_TIMES:
        raise errors.Invalid(f"This rule names more than {MAX_TIMES:,} times of a day: use an interval.")
    return day_times
