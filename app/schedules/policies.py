"""Decides whether due slots run, wait, or are skipped. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from itertools import islice
from typing import Any, NamedTuple, Protocol

from app.enums import Catchup, Overlap

START_TOLERANCE = timedelta(seconds=10)
"""Runs must start within this time after their slot. An older slot is missed, unless a beat was only busy."""

MAX_CATCHUP = 100
"""The maximum number of missed slots that get their own runs. The oldest of them also represents all earlier slots."""


class DueSlot(NamedTuple):
    """A slot to record, as a run or as skipped."""

    slot: datetime
    missed: int = 0
    """The number of earlier slots that it represents."""
    skipped: bool = False
    must_run: bool = False
    """Whether it waits for earlier runs of its task, even if the overlap policy would skip it."""
    is_expired: bool = False
    """Whether it is skipped because of the task's `expires`."""
    skipped_by: str | None = None
    """The name of the person who skips it."""
    planned_for: datetime | None = None
    """Its original time, if a calendar has moved it."""


class SlotDecision(Enum):
    """The decision about a due slot."""

    RUN = auto()
    HOLD = auto()
    """A run is recorded, but it is held until another run of the task has ended."""
    SKIP = auto()
    """The slot is recorded as skipped, because another run of the task is open."""
    MISS = auto()
    """The slot is recorded as missed."""
    EXPIRE = auto()
    """The slot is recorded as expired."""


class Slots(Protocol):
    """An object that yields the slots of a period in ascending order, such as `schedules.Timetable`."""

    def between(self, since: datetime, until: datetime) -> Iterator[datetime]: ...


def newest_slots(table: Slots, since: datetime, until: datetime, count: int) -> list[datetime]:
    """Return the newest `count` slots in (since, until], ascending.

    The search halves the period instead of reading it, so that a long outage costs little more than a short one.
    """
    too_many = 2 * count + 2
    slots = list(islice(table.between(since, until), too_many))
    if len(slots) < too_many:
        return slots[-count:]
    too_early, too_late = since, until
    start = until - (slots[count + 1] - slots[0])  # enough if the gaps are even
    while True:
        slots = list(islice(table.between(start, until), too_many))
        if len(slots) == too_many:
            too_early = start
        elif len(slots) < count:
            too_late = start
        else:
            return slots[-count:]
        start = too_early + (too_late - too_early) / 2


def count_kept(policy: Catchup) -> int:
    """Return how many of the newest missed slots get a run of their own."""
    return 1 if policy == Catchup.LATEST else MAX_CATCHUP


def has_expired(slot: datetime, expires: timedelta | None, now: datetime) -> bool:
    return expires is not None and slot + expires < now


def apply_expires(due: Sequence[DueSlot], expires: timedelta | None, now: datetime) -> list[DueSlot]:
    """Skip the due slots whose deadline has passed. Slots that the catch-up policy has skipped stay missed."""
    slots = []
    for due_slot in due:
        is_expired = not due_slot.skipped and has_expired(due_slot.slot, expires, now)
        slots.append(due_slot._replace(skipped=True, is_expired=True) if is_expired else due_slot)
    return slots


def skip_key(slot: datetime) -> str:
    """Return the key of a slot in the `skips` of a task. These keys sort like the slots."""
    return slot.astimezone(UTC).isoformat(timespec="microseconds")


def apply_skips(due: list[DueSlot], skips: Mapping[str, str] | None) -> list[DueSlot]:
    """Skip the due slots that a person has chosen."""
    if not skips:
        return due
    slots = []
    for due_slot in due:
        name = skips.get(skip_key(due_slot.slot))
        slots.append(due_slot._replace(skipped=True, skipped_by=name) if name else due_slot)
    return slots


def apply_max_runs(decisions: list[SlotDecision], runs_left: int) -> list[SlotDecision]:
    """Return the decisions up to the last run that `max_runs` permits. Skipped slots do not count."""
    for position, decision in enumerate(decisions):
        if runs_left <= 0:
            return decisions[:position]
        runs_left -= decision in {SlotDecision.RUN, SlotDecision.HOLD}
    return decisions


def apply_overlap(
    due: Sequence[DueSlot], policy: Overlap, *, is_open: bool, has_held: bool, keeps: bool = False
) -> list[SlotDecision]:
    """Decide about each due slot of a task, in their order.

    `is_open` means that a run of the task is open. `has_held` means that another run of the task is held. `keeps`
    means that it catches up, or waits for a worker to return, see `app.runs.kept_slots`. With the policy `cancel`,
    only the newest of the due slots gets a run, because it would cancel the runs of the others anyway.
    """
    is_cancelling = policy == Overlap.CANCEL
    newest_run = max(
        (position for position, due_slot in enumerate(due) if is_cancelling and not due_slot.skipped), default=-1
    )
    decisions = []
    for position, due_slot in enumerate(due):
        if due_slot.is_expired:
            decisions.append(SlotDecision.EXPIRE)
        elif due_slot.skipped:
            decisions.append(SlotDecision.MISS)
        elif position < newest_run:
            decisions.append(SlotDecision.SKIP)
        elif policy == Overlap.ALLOW or not is_open:
            decisions.append(SlotDecision.RUN)
            is_open = True
        elif policy == Overlap.CANCEL or due_slot.must_run or keeps or (policy == Overlap.QUEUE and not has_held):
            decisions.append(SlotDecision.HOLD)
            has_held = True
        else:
            decisions.append(SlotDecision.SKIP)
    return decisions


def keep_late(slots: Sequence[datetime], now: datetime, policy: Catchup) -> list[DueSlot]:
    """Keep the slots that have waited for a busy beat. With `all`, late ones wait for open runs, as missed ones do.

    With `latest`, the newest late slot replaces the earlier ones. Otherwise the overlap policy would run the oldest.
    """
    if policy == Catchup.LATEST:
        return apply_catchup(slots, now, policy)
    on_time_from = now - START_TOLERANCE
    return [DueSlot(slot=slot, must_run=policy == Catchup.ALL and slot < on_time_from) for slot in slots]


def apply_catchup(slots: Sequence[datetime], now: datetime, policy: Catchup, earlier: int = 0) -> list[DueSlot]:
    """Apply the catch-up policy to due slots in ascending order. `earlier` more slots were missed before them.

    Slots that can still start on time always run. For missed slots, `latest` runs the newest one to represent all of
    them, `all` runs each, one after the other if they must not overlap, and `none` records each as skipped.
    """
    missed = [slot for slot in slots if slot < now - START_TOLERANCE]
    on_time = [DueSlot(slot=slot) for slot in slots[len(missed) :]]
    if not missed:
        return on_time
    if policy == Catchup.LATEST:
        return [DueSlot(slot=missed[-1], missed=earlier + len(missed) - 1), *on_time]
    caught_up = missed[-MAX_CATCHUP:]
    options: dict[str, Any] = {"skipped": policy == Catchup.NONE, "must_run": policy == Catchup.ALL}
    first = DueSlot(slot=caught_up[0], missed=earlier + len(missed) - len(caught_up), **options)
    return [first, *(DueSlot(slot=slot, **options) for slot in caught_up[1:]), *on_time]
