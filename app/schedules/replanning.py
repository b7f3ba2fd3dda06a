"""Carries the progress and the skips of a task from one timetable to the next, by their original times."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from app.schedules import history, plain_slots, policies
from app.schedules.history import History
from app.schedules.timetable import Timetable

Skips = Mapping[str, str]
"""The `skips` of a task: the name of a person for each skipped slot, see `policies.skip_key`."""

_TICK = timedelta(microseconds=1)


def position(table: Timetable, next_slot: datetime | None, at: datetime) -> datetime:
    """Return the time up to which a task has passed all its slots, if it is edited `at` a time."""
    if next_slot is not None:
        at = min(at, table.nominal(next_slot) - _TICK)
    return max(at, table.history.position)


def leave(table: Timetable, skips: Skips | None, at: datetime) -> History:
    """Return the history of a task that leaves a timetable at a position. It contains all coming skips."""
    table = replace(table, starts_at=None, ends_at=None)
    skipped = dict(table.history.skips)
    for key, name in (skips or {}).items():
        slot = datetime.fromisoformat(key)
        if table.nominal(slot) > at:
            skipped |= dict.fromkeys(table.originals(slot) or [slot], name)
    recent = {original: name for original, name in skipped.items() if original > at - history.KEEP}
    return replace(table.history_at(at), skips=recent)


def enter(table: Timetable) -> tuple[History, dict[str, str] | None]:
    """Find the skipped slots of a timetable whose history comes from `leave`. Return the other history, and them."""
    table = replace(table, starts_at=None, ends_at=None)
    skips, unplaced = {}, dict(table.history.skips)
    for original, name in table.history.skips.items():
        slot = table.slot_of(original) if original in unplaced else None
        if slot is None or table.nominal(slot) <= table.history.position:
            continue
        originals = table.originals(slot)
        if all(each in unplaced for each in originals):
            skips[policies.skip_key(slot)] = name
            unplaced = {each: by for each, by in unplaced.items() if each not in originals}
    version = table.calendar.changed_at if table.calendar else None
    return replace(table.history, skips=unplaced, version=version), skips or None


def first_slot(table: Timetable) -> datetime | None:
    """Return the first slot after the position of the last edit."""
    since = table.history.position
    # As a bound, which applies before jitter. An edit may change the jitter of a fired slot, which would fire again.
    return replace(table, starts_at=max(since + _TICK, table.starts_at or since)).next_after(since)


def may_get_slots(table: Timetable, now: datetime) -> bool:
    """Return whether an edit of the calendar could give a slot to a task that has none left."""
    if table.open_slots is None or (table.ends_at is not None and table.ends_at <= now):
        return False
    if table.is_endless:
        return True
    passed, times = table.history_at(max(now, table.history.position)), history.times_of(table.open_slots.schedule)
    since = min([now, *(span.after for span in passed.waiting)])
    for original in plain_slots.nominal_slots(table.schedule, since):
        if table.ends_at is not None and original > table.ends_at:
            break
        if (original > now or passed.is_waiting(original)) and not passed.is_over(original, times):
            return True
    return False
