"""Schemas of calendars."""

import re
from datetime import date
from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app.schedules import day_lists, serialization
from app.schedules.day_lists.found_days import FIRST_YEAR, LAST_YEAR, MAX_DAYS, MAX_LIST, quoted
from app.schemas import Schema
from app.schemas.fields import Choice, ShortList, Text, Time, VisibleText
from app.tasks.calendars.calendar_days import WEEKDAYS

MAX_CATEGORIES = 20


class Day(fields.String):
    """A date as text."""

    def __init__(self) -> None:
        super().__init__(metadata={"format": "date", "examples": ["2027-12-24"]})

    def _deserialize(self, value: Any, *_: Any, **__: Any) -> str:
        if not isinstance(value, str) or not re.fullmatch("[0-9]{4}-[0-9]{2}-[0-9]{2}", value):
            raise ma.ValidationError(f"Must be a date such as 2027-12-24, not {quoted(str(value))}.")
        try:
            day = date.fromisoformat(value)
        except ValueError:
            raise ma.ValidationError(f"The date {value} does not exist.") from None
        if not FIRST_YEAR <= day.year <= LAST_YEAR:
            raise ma.ValidationError(f"Must lie in the years {FIRST_YEAR} to {LAST_YEAR}, unlike {value}.")
        return value


class Weekday(Choice):
    """The first three letters of a weekday, in any case."""

    def __init__(self) -> None:
        super().__init__(WEEKDAYS)

    def _deserialize(self, value: Any, *args: Any, **kwargs: Any) -> Any:
        return super()._deserialize(value.upper() if isinstance(value, str) else value, *args, **kwargs)


def _days(description: str) -> ShortList:
    length = validate.Length(max=MAX_DAYS)
    return ShortList(Day(), load_default=list, validate=length, metadata={"description": description})


class CalendarNameSchema(Schema):
    """The name of a calendar."""

    name = Text(
        required=True,
        pattern=serialization.CALENDAR_NAME,
        error_messages={"pattern": serialization.CALENDAR_NAME_RULE},
        metadata={"description": "The name of the calendar."},
    )


class NewCalendarSchema(Schema):
    """The working days for the schedules that name this calendar."""

    max_body = MAX_LIST
    holidays = Text(
        pattern=r"[A-Za-z][^\x00-\x1f]{0,63}",
        error_messages={"pattern": "Must be a code such as DE, DE-BY or XNYS."},
        load_default=None,
        allow_none=True,
        metadata={
            "description": "The public holidays of a country, region or market, such as `DE`, `DE-BY` or `XNYS`.",
            "examples": ["DE-BY"],
        },
    )
    categories = ShortList(
        Text(
            pattern=r"[A-Za-z][A-Za-z_]{0,39}",
            error_messages={"pattern": "Must be a category such as bank or de_facto."},
            metadata={"examples": ["public"]},
        ),
        load_default=None,
        allow_none=True,
        validate=validate.Length(min=1, max=MAX_CATEGORIES),
        metadata={
            "description": "Kinds of `holidays` besides the public ones, such as `bank` or `de_facto`. With null,"
            " warnings name those that would close further days."
        },
    )
    weekend = ShortList(
        Weekday(),
        load_default=None,
        allow_none=True,
        validate=validate.Length(max=len(WEEKDAYS)),
        metadata={"description": "Weekdays that are closed. null: the weekend of `holidays`, or else SAT and SUN."},
    )
    closed = _days("Further days that are closed.")
    open = _days("Days that are open, even if they are a holiday or in the weekend.")

    @ma.validates_schema(skip_on_field_errors=True)
    def _check_days(self, data: dict[str, Any], **_: Any) -> None:
        if data["categories"] and not data["holidays"]:
            raise ma.ValidationError("These require holidays, such as SE. Choose them, or remove these.", "categories")
        if both := set(data["closed"]) & set(data["open"]):
            raise ma.ValidationError(f"{min(both)} is also a closed day. Remove it from one list.", "open")

    @ma.post_load
    def _sort_days(self, data: dict[str, Any], **_: Any) -> dict[str, Any]:
        if data["categories"] is not None:
            data["categories"] = sorted({name.lower() for name in data["categories"]})
        if data["weekend"] is not None:
            data["weekend"] = [day for day in WEEKDAYS if day in data["weekend"]]
        return data | {name: sorted(set(data[name])) for name in ("closed", "open")}


class ImportedCalendarSchema(CalendarNameSchema, NewCalendarSchema):
    """A calendar to create or replace."""


class CalendarSchema(NewCalendarSchema):
    """A calendar and its use."""

    name = fields.String(metadata={"description": "The name of the calendar."})
    known_until = fields.Date(
        allow_none=True,
        metadata={"description": "The last day with known holidays. Punctual extends it automatically."},
    )
    provisional_from = fields.Integer(
        allow_none=True, metadata={"description": "The first year whose holidays are estimated or incomplete."}
    )
    changed_at = Time(metadata={"description": "When its working days last changed."})
    tasks = fields.Integer(metadata={"description": "The active and paused tasks that name it."})
    warnings = fields.List(
        fields.String(),
        metadata={"description": "Holidays that may be missing, and the end of the known holidays or working days."},
    )


class RescheduledTaskSchema(Schema):
    """A task, and the first of its coming slots that an edit changes. The times are without jitter."""

    id = fields.UUID(metadata={"description": "The ID of the task."})
    name = fields.String(metadata={"description": "Its name."})
    timezone = fields.String(metadata={"description": "The time zone of its schedule."})
    planned_for = Time(metadata={"description": "The original time of the slot."})
    before = Time(allow_none=True, metadata={"description": "The slot before the edit. null if it was left out."})
    after = Time(allow_none=True, metadata={"description": "The slot after the edit. null if it is left out."})
    is_skipped = fields.Boolean(metadata={"description": "Whether somebody skips this time. The skip moves with it."})


class EditedCalendarSchema(CalendarSchema):
    """A calendar that was saved, and the effect on its tasks."""

    affected_tasks = fields.List(
        fields.Nested(RescheduledTaskSchema),
        metadata={"description": "The tasks whose slots change. Absent unless the working days have changed."},
    )
    unchecked_tasks = fields.Integer(
        metadata={"description": "The number of further tasks that may be affected. Up to 500 are checked."}
    )


class DayListSchema(Schema):
    """A list of days as people save it."""

    max_body = 2 * MAX_LIST
    text = VisibleText(
        MAX_LIST,
        required=True,
        metadata={"description": "Lines with dates, CSV or iCalendar.", "examples": ["24.12.2027 Christmas Eve"]},
    )
    date_order = Choice(
        day_lists.ORDERS,
        load_default=None,
        allow_none=True,
        metadata={"description": "How to read dates such as 01/02/2027, if no other date of the list shows that."},
    )


class NamedDaySchema(Schema):
    """A day of a list."""

    date = fields.Date(metadata={"description": "The day."})
    name = fields.String(allow_none=True, metadata={"description": "Its name in the list."})


class FoundDaysSchema(Schema):
    """The days of a list."""

    days = fields.List(fields.Date(), metadata={"description": "The days in order, for `closed` or `open`."})
    coming = fields.List(fields.Nested(NamedDaySchema), metadata={"description": "The days from today on, in order."})
    warnings = fields.List(fields.String(), metadata={"description": "Always empty. A doubtful line is refused."})


class SpecialDaySchema(Schema):
    """A holiday, or an own closed or open day."""

    date = fields.Date(metadata={"description": "The day."})
    is_open = fields.Boolean(metadata={"description": "Whether it is a working day."})
    reason = fields.String(metadata={"description": "The name of the holiday, or another reason."})


class CalendarYearSchema(CalendarSchema):
    """A calendar with the special days of one year."""

    days = fields.List(
        fields.Nested(SpecialDaySchema), metadata={"description": "The holidays and custom days of the year."}
    )


class YearSchema(Schema):
    """The year to show."""

    year = fields.Integer(
        load_default=None,
        validate=validate.Range(min=FIRST_YEAR, max=LAST_YEAR),
        metadata={"description": "The year of `days`. The default is this year."},
    )


class CalendarsSchema(ma.Schema):
    """All calendars by name."""

    items = fields.List(fields.Nested(CalendarSchema), metadata={"description": "The calendars."})


class ClosedDaySchema(Schema):
    """A closed day on which a schedule has slots."""

    slot = Time(metadata={"description": "The first of these slots."})
    moved_to = Time(allow_none=True, metadata={"description": "Its new time. null if it is left out."})
    reason = fields.String(metadata={"description": "Why the day is closed, such as `Sunday` or `Christmas Day`."})
