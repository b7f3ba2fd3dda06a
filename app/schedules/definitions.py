"""The types of schedule, as values. `punctual.schedule_types` has their properties."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from app.enums import OnClosed
from punctual import schedule_types


@dataclass(frozen=True, kw_only=True)
class Now:
    """Run once, immediately. `at` is the time at which the schedule was created."""

    at: datetime


@dataclass(frozen=True, kw_only=True)
class Once:
    at: datetime


@dataclass(frozen=True, kw_only=True)
class WithCalendar:
    """The fields of the schedules that can name a calendar, see `closed_days`."""

    calendar: str | None = None
    on_closed: OnClosed = OnClosed.SKIP
    working_day: int | None = None
    """The working day of their month to which all slots move: 1 is the first one, and -1 the last."""

    @property
    def moves_slots(self) -> bool:
        return self.on_closed != OnClosed.SKIP or self.working_day is not None


@dataclass(frozen=True, kw_only=True)
class Cron(WithCalendar):
    expression: str
    timezone: str = "UTC"
    also: tuple[str, ...] = ()
    """Further expressions."""

    @property
    def expressions(self) -> tuple[str, ...]:
        return self.expression, *self.also


@dataclass(frozen=True, kw_only=True)
class Interval:
    """Slot k is anchor + k * every, for k >= 0."""

    every: timedelta
    anchor: datetime
    from_end: bool = False
    """Whether only the first slot follows this rule, see `app.dispatch.from_end`."""


@dataclass(frozen=True, kw_only=True)
class Rrule(WithCalendar):
    """`starts` is DTSTART as an instant. The rule applies to its local time in `timezone`."""

    rule: str
    starts: datetime
    timezone: str = "UTC"


@dataclass(frozen=True, kw_only=True)
class After:
    """It takes the slots of another task when their runs end, see `app.tasks.timing.chains`."""

    task: str
    on: str = "succeeded"


@dataclass(frozen=True, kw_only=True)
class Manual:
    """It has no slots: the task runs only by hand, see `app.tasks.timing.manual`."""


OUTCOMES = {"succeeded": ("succeeded",), "failed": ("failed",), "ended": ("succeeded", "failed")}
"""The states of a predecessor's run that each value of `on` follows."""

START_FIELDS = tuple(sorted({each.start_field for each in schedule_types.TYPES.values() if each.start_field}))
"""The fields with the start of a schedule. The default is the time at which the task was created."""

Schedule = Now | Once | Cron | Interval | Rrule | After | Manual
