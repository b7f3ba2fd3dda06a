"""The properties of each schedule type. Only code that parses, shows or offers a type compares its name."""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, NamedTuple


class Slots(Enum):
    """Where the slots of a task come from."""

    IMMEDIATE = auto()
    """One slot, at the time of the request."""
    CHOSEN_TIME = auto()
    """One slot, at a time that the client has chosen."""
    SERIES = auto()
    """The schedule computes one slot after the other."""
    FROM_END = auto()
    """The schedule computes the first slot. Each further one follows the end of the previous run."""
    UPSTREAM = auto()
    """Each outcome of another task is a slot."""
    NONE = auto()
    """The task has no slots, and stays active until it is paused or deleted."""


class ScheduleType(NamedTuple):
    """The fields have no defaults, so that a new type must decide each one."""

    slots: Slots
    start_field: str | None
    """The field with the time from which the slots count, if they depend on one."""
    has_local_times: bool
    """Whether the schedule takes a time zone and a calendar."""
    is_on_demand: bool
    """Whether each run has a caller, who may give the arguments that the task omits."""

    @property
    def has_slots(self) -> bool:
        return self.slots is not Slots.NONE

    @property
    def has_timetable(self) -> bool:
        """Whether the schedule computes its slots. Otherwise a task stays active without a next slot."""
        return self.is_one_time or self.counts_from_end or self.slots is Slots.SERIES

    @property
    def counts_from_end(self) -> bool:
        """Whether only its next slot is known, so that none can be skipped, backfilled or missed."""
        return self.slots is Slots.FROM_END

    @property
    def has_upstream(self) -> bool:
        return self.slots is Slots.UPSTREAM

    @property
    def is_immediate(self) -> bool:
        return self.slots is Slots.IMMEDIATE

    @property
    def has_chosen_time(self) -> bool:
        return self.slots is Slots.CHOSEN_TIME

    @property
    def is_one_time(self) -> bool:
        return self.is_immediate or self.has_chosen_time

    @property
    def is_recurring(self) -> bool:
        return self.has_slots and not self.is_one_time

    @property
    def has_anchor(self) -> bool:
        return self.start_field == "anchor"


TYPES = {
    "now": ScheduleType(Slots.IMMEDIATE, start_field="at", has_local_times=False, is_on_demand=False),
    "once": ScheduleType(Slots.CHOSEN_TIME, start_field="at", has_local_times=False, is_on_demand=False),
    "cron": ScheduleType(Slots.SERIES, start_field=None, has_local_times=True, is_on_demand=False),
    "interval": ScheduleType(Slots.SERIES, start_field="anchor", has_local_times=False, is_on_demand=False),
    "rrule": ScheduleType(Slots.SERIES, start_field="starts", has_local_times=True, is_on_demand=False),
    "after": ScheduleType(Slots.UPSTREAM, start_field=None, has_local_times=False, is_on_demand=False),
    "manual": ScheduleType(Slots.NONE, start_field=None, has_local_times=False, is_on_demand=True),
}

_FROM_END = ScheduleType(Slots.FROM_END, start_field="anchor", has_local_times=False, is_on_demand=False)
"""An interval with `from_end`. It has no name of its own, so `names` treats it as an interval."""

_UNKNOWN = ScheduleType(Slots.SERIES, start_field=None, has_local_times=False, is_on_demand=False)
"""An unknown type has a timetable, so that the schedule reaches the parser, which reports it."""


def of(schedule: Mapping[str, Any]) -> ScheduleType:
    """Return the type of a schedule, which need not be valid."""
    if schedule.get("type") == "interval" and schedule.get("from_end"):
        return _FROM_END
    return TYPES.get(str(schedule.get("type")), _UNKNOWN)


def names(has_property: Callable[[ScheduleType], bool]) -> list[str]:
    """Return the names of the types with a property, for conditions in SQL."""
    return [name for name, each in TYPES.items() if has_property(each)]


def default_catchup(schedule: Mapping[str, Any], overlap: str) -> str:
    """Return a task's default catch-up policy. Each upstream result is other work, so none may replace another."""
    return "all" if of(schedule).has_upstream and overlap == "skip" else "latest"
