"""Converts between local time and UTC. All rules for daylight saving time are in this module.

A local time is a naive datetime in whole seconds.
"""

import functools
import zoneinfo
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

MIN_TIME = datetime(1900, 1, 1, tzinfo=UTC)
"""The earliest valid time."""

MAX_TIME = datetime(2200, 1, 1, tzinfo=UTC)
"""All slots are before this time."""

SEARCH_YEARS = 50
"""The maximum number of years to search for a match. 29 February is on a given weekday at least every 40 years."""

SECOND = timedelta(seconds=1)
DAY = timedelta(days=1)

LocalTimes = Callable[[datetime], Iterator[datetime]]
"""A function that yields the local times of a pattern strictly after the given time, ascending."""

# The meaning of these names depends on the server.
_SERVER_DEPENDENT = frozenset({"localtime", "posixrules", "Factory"})


@functools.cache
def names() -> frozenset[str]:
    return frozenset(zoneinfo.available_timezones()) - _SERVER_DEPENDENT


def find(text: str) -> str | None:
    """Return the name of the zone that a text means, regardless of case and spaces."""
    if text in names():
        return text
    wanted = text.strip().replace(" ", "_").lower()
    return next((name for name in names() if name.lower() == wanted), None)


def to_local(instant: datetime, zone: ZoneInfo) -> datetime:
    return instant.astimezone(zone).replace(tzinfo=None, fold=0)


def from_local(local: datetime, zone: ZoneInfo) -> datetime:
    """Return the first instant with this local time. If the clock skips it, return the instant of the clock change."""
    instant = local.replace(tzinfo=zone).astimezone(UTC)
    if to_local(instant, zone) == local:
        return instant
    # In a gap, fold=0 uses the offset before it, and fold=1 the offset after it (PEP 495).
    return _find_change(local.replace(tzinfo=zone, fold=1).astimezone(UTC), instant, zone)


def slots_once_per_local_time(
    local_times: Iterator[datetime], zone: ZoneInfo, since: datetime, *, floor: datetime = MIN_TIME
) -> Iterator[datetime]:
    """Yield one slot for each local time.

    A local time that the clock skips moves to the end of the gap. If a local time occurs twice, only the first counts.
    Later local times never have earlier instants. So the slots ascend, and a duplicate directly follows its original.
    """
    previous = since
    for local in local_times:
        slot = max(from_local(local, zone), floor)
        if slot > previous:
            yield slot
            previous = slot


def slots_of_all_instants(local_times: LocalTimes, zone: ZoneInfo, since: datetime) -> Iterator[datetime]:
    """Yield each instant with a matching local time: twice in a repeated hour, never in a gap."""
    slot = _next_match(local_times, zone, since)
    while slot is not None:
        yield slot
        last = slot
        for last in _matches_within_day(local_times, zone, slot):
            yield last
        slot = _next_match(local_times, zone, last)


def _matches_within_day(local_times: LocalTimes, zone: ZoneInfo, since: datetime) -> Iterator[datetime]:
    """Yield the matches within 24 hours after `since`, or nothing if the clock changes in that time.

    Calling `local_times` once for all matches is 50 times as fast as calling it for each match.
    """
    offset, end = _utc_offset(since, zone), since + DAY
    if offset is None or offset != _utc_offset(end, zone):
        return
    for local in local_times(to_local(since, zone)):
        slot = (local - offset).replace(tzinfo=UTC)
        if slot > end:
            return
        yield slot


def _next_match(local_times: LocalTimes, zone: ZoneInfo, since: datetime) -> datetime | None:
    match = next(
        filter(None, (_first_instant_after(each, zone, since) for each in local_times(to_local(since, zone)))), None
    )
    repetition_start = _start_of_repetition(since, zone)
    if repetition_start is None or (match is not None and match < repetition_start):
        return match
    # repeated local times match again
    repeated_local = next(local_times(to_local(repetition_start, zone) - SECOND), None)
    return repeated_local and repeated_local.replace(tzinfo=zone, fold=1).astimezone(UTC)


def _first_instant_after(local: datetime, zone: ZoneInfo, since: datetime) -> datetime | None:
    """Return the first instant after `since` with this local time."""
    for fold in (0, 1):
        instant = local.replace(tzinfo=zone, fold=fold).astimezone(UTC)
        if instant > since and to_local(instant, zone) == local:
            return instant
    return None


def _start_of_repetition(since: datetime, zone: ZoneInfo) -> datetime | None:
    """Return when the clock is set back so that the local time of `since` repeats, or None."""
    local = since.astimezone(zone)
    repeated = local.replace(fold=1)
    if local.fold or repeated.utcoffset() == local.utcoffset():
        return None
    return _find_change(since, repeated.astimezone(UTC), zone)


@dataclass(frozen=True, kw_only=True)
class Change:
    """A change of the clock from the local time `before` to `after`."""

    before: datetime
    after: datetime


def changes(zone: ZoneInfo, since: datetime, until: datetime) -> Iterator[Change]:
    """Yield the changes of the clock in (since, until]. Two changes within a day that cancel out are missed."""
    day = since
    while day < until:
        end = min(day + DAY, until)
        if _utc_offset(day, zone) != _utc_offset(end, zone):
            at = _find_change(day, end, zone)
            yield Change(before=to_local(at - SECOND, zone) + SECOND, after=to_local(at, zone))
        day = end


def _find_change(before: datetime, after: datetime, zone: ZoneInfo) -> datetime:
    """Return the second at which the offset from UTC changes. It must change between `before` and `after`."""
    offset = _utc_offset(before, zone)
    low, high = before.replace(microsecond=0), after
    while high - low > SECOND:
        middle = low + (high - low) // SECOND // 2 * SECOND
        low, high = (middle, high) if _utc_offset(middle, zone) == offset else (low, middle)
    return low + SECOND


def _utc_offset(instant: datetime, zone: ZoneInfo) -> timedelta | None:
    return instant.astimezone(zone).utcoffset()
