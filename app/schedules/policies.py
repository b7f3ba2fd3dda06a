"""Decides whether due slots run, wait, or are skipped. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from enum import Enum, auto
from typing import NamedTuple, Protocol

from app.enums import Catchup, Overlap

START_TOLERANCE = timedelta(seconds=10)
"""Runs must start within this time after their slot. An older slot counts as missed."""

MAX_CATCHUP = 100
"""The maximum number of missed slots that get their own runs. The oldest of them also represents all earlier slots."""

MAX_COUNT = 10_000
"""The maximum number of missed slots that are counted."""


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
    """An object that yields the slots after an instant in ascending order, such as `schedules.Timetable`."""

    def upcoming(self, instant: datetime) -> Iterator[datetime]: ...


def newest_slots(table: Slots, since: datetime, now: datetime) -> tuple[list[datetime], datetime | None]:
    """Return the slots in (since, now], and the first one after now or None.

    If there are more than MAX_COUNT, return only the newest ones, but at least MAX_CATCHUP. To find them, skip ahead by
    the average gap of the slots so far, because a single gap may be unusual.
    """
    slots, next_slot = _first_slots(table, since, now)
    while len(slots) > MAX_COUNT:
        middle, half = slots[MAX_COUNT // 2], (slots[-1] - slots[0]) / 2
        skipped = max(now - half - middle, timedelta(0))
        slots, next_slot = _first_slots(table, middle + skipped, now)
        while len(slots) < MAX_CATCHUP:  # the last slots are further apart, or the schedule has ended
            skipped /= 2
            slots, next_slot = _first_slots(table, middle + skipped, now)
    return slots, next_slot


def _first_slots(table: Slots, since: datetime, now: datetime) -> tuple[list[datetime], datetime | None]:
    """Return the first MAX_COUNT + 1 slots in (since, now], and the next one."""
    slots: list[datetime] = []
    for slot in table.upcoming(since):
        if slot > now or len(slots) > MAX_COUNT:
            return slots, slot
        slots.append(slot)
    return slots, None


def has_expired(slot: datetime, expires: timedelta | None, now: datetime) -> bool:
    return expires is not None and slot + expires < now


def apply_expires(due: Sequence[DueSlot], expires: timedelta | None, now: datetime) -> list[DueSlot]:
    """Skip the due slots whose deadline has passed. Slots that the catch-up policy has skipped stay missed."""
    slots = []
    for due_slot in due:
        is_expired = not due_slot.skipped and has_expired(due_slot.slot, expires, now)
        slots.append(due_slot._replace(skipped=True, is_expired=True) if is_expired else due_slot)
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
    means that its open runs only wait for a worker to return, see `app.runs.kept_slots`. With the policy `cancel`,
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


def apply_catchup(slots: Sequence[datetime], now: datetime, policy: Catchup) -> list[DueSlot]:
    """Apply the catch-up policy to due slots in ascending order.

    Slots that can still start on time always run. For missed slots, `latest` runs the newest one to represent all of
    them, `all` runs each, one after the other if they must not overlap, and `none` records each as skipped.
    """
    missed = [slot for slot in slots if slot < now - START_TOLERANCE]
    on_time = [DueSlot(slot=slot) for slot in slots[len(missed) :]]
    if not missed:
        return on_time
    if policy == Catchup.LATEST:
        return [DueSlot(slot=missed[-1], missed=len(missed) - 1), *on_time]
    caught_up = missed[-MAX_CATCHUP:]
    options = {"skipped": policy == Catchup.NONE, "must_run": policy == Catchup.ALL}
    first = DueSlot(slot=caught_up[0], missed=len(missed) - len(caught_up), **options)
    return [first, *(DueSlot(slot=slot, **options) for slot in caught_up[1:]), *on_time]
