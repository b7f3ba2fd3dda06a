"""Converts schedules from and to the JSON of the API. Invalid is the only exception that it raises."""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from app import errors
from app.enums import OnClosed
from app.schedules import definitions, timezones
from app.schedules.recurrence import cron, rrule, rrule_parser
from punctual.text import durations

MAX_INTERVAL_SECONDS = 3650 * 24 * 3600

MAX_ALSO = 10
"""The maximum number of further cron expressions."""

MAX_WORKING_DAY = 31

CALENDAR_NAME = r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,63}"
CALENDAR_NAME_RULE = "A calendar's name has 1 to 64 letters, digits, _, . or -, and starts with a letter or digit."

_MILLISECOND = timedelta(milliseconds=1)
_TIME = re.compile(
    r"(?P<local>[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]{1,9})?)?)"
    r" ?(?P<offset>Z|UTC|GMT|[+-][0-9]{2}(:?[0-9]{2})?)?"
)


def parse(data: Mapping[str, Any], *, now: datetime) -> definitions.Schedule:
    """Parse a schedule. Raise Invalid with the errors of each field."""
    if not isinstance(data, Mapping):
        raise errors.Invalid(errors={"type": ['A schedule is an object such as {"type": "now"}.']})
    kind = data.get("type")
    schedule_type = _SCHEDULE_TYPES.get(kind) if isinstance(kind, str) else None
    if schedule_type is None:
        raise errors.Invalid(errors={"type": [f"The type is one of {', '.join(_SCHEDULE_TYPES)}."]})
    if kind == "once" and data.get("in") is not None:
        data = _resolve_in(now, data)
    values, problems = _read(schedule_type, data, now)
    if problems := problems or _calendar_problems(values):
        raise errors.Invalid(errors=problems)
    return schedule_type.make(**values)


def _calendar_problems(values: Mapping[str, Any]) -> dict[str, list[str]]:
    moves = values.get("on_closed", OnClosed.SKIP) != OnClosed.SKIP
    if values.get("calendar") is None and values.get("working_day"):
        return {"working_day": ["This requires a calendar, which defines the working days."]}
    if values.get("calendar") is None and moves:
        return {"on_closed": ["This requires a calendar, which defines the closed days."]}
    if moves and values.get("working_day"):
        return {"working_day": ["This is never a closed day. Remove it, or let on_closed be skip."]}
    return {}


def with_stored_fields(data: Mapping[str, Any], stored: Mapping[str, Any]) -> Mapping[str, Any]:
    """Fill the fields that a changed schedule does not name, such as the time zone, from the stored schedule.

    If the type changes, no stored field is used. The same applies to the type `now`, because it means the time of each
    request.
    """
    if not isinstance(data, Mapping) or data.get("type") != stored["type"] or stored["type"] == "now":
        return data
    stored_fields = {name: value for name, value in stored.items() if not (name == "at" and data.get("in") is not None)}
    removes_calendar = "calendar" in data and data["calendar"] is None
    if removes_calendar or data.get("working_day") is not None:
        stored_fields.pop("on_closed", None)
    if removes_calendar or data.get("on_closed") not in (None, OnClosed.SKIP):
        stored_fields.pop("working_day", None)
    return stored_fields | dict(data)


def dump(schedule: definitions.Schedule) -> dict[str, Any]:  # noqa: PLR0911 - one for each type
    """Return the JSON of a schedule. `parse` restores the same schedule from it."""
    match schedule:
        case definitions.Now():
            return {"type": "now", "at": _format_time(schedule.at)}
        case definitions.Manual():
            return {"type": "manual"}
        case definitions.After():
            return {"type": "after", "task": schedule.task, "on": schedule.on}
        case definitions.Once():
            return {"type": "once", "at": _format_time(schedule.at)}
        case definitions.Cron():
            fields: dict[str, Any] = {"type": "cron", "expression": schedule.expression, "timezone": schedule.timezone}
            return fields | ({"also": list(schedule.also)} if schedule.also else {}) | _calendar_fields(schedule)
        case definitions.Interval():
            millis = schedule.every // _MILLISECOND
            every = millis / 1000 if millis % 1000 else millis // 1000
            fields = {"type": "interval", "every": every, "anchor": _format_time(schedule.anchor)}
            return fields | ({"from_end": True} if schedule.from_end else {})
        case definitions.Rrule():
            starts = _format_time(schedule.starts)
            fields = {"type": "rrule", "rule": schedule.rule, "starts": starts, "timezone": schedule.timezone}
            return fields | _calendar_fields(schedule)


def _calendar_fields(schedule: definitions.Cron | definitions.Rrule) -> dict[str, Any]:
    """Return no fields without a calendar, so that equal schedules have one stored form."""
    if not schedule.calendar:
        return {}
    fields = {"calendar": schedule.calendar, "on_closed": str(schedule.on_closed)}
    return fields | ({"working_day": schedule.working_day} if schedule.working_day else {})


@dataclass(frozen=True, kw_only=True)
class _Field:
    """How to parse a field. Without a `default` the field is required."""

    read: Callable[[Any], Any]
    default: Callable[[datetime], Any] | None = None


@dataclass(frozen=True, kw_only=True)
class _ScheduleType:
    make: Callable[..., definitions.Schedule]
    fields: Mapping[str, _Field]


def _read(
    schedule_type: _ScheduleType, data: Mapping[str, Any], now: datetime
) -> tuple[dict[str, Any], dict[str, list[str]]]:
    values: dict[str, Any] = {}
    problems = {str(name): ["Unknown field."] for name in data if name != "type" and name not in schedule_type.fields}
    for name, field in schedule_type.fields.items():
        try:
            values[name] = _value(field, data.get(name), now)
        except errors.Invalid as exc:
            problems[name] = [exc.message]
    return values, problems


def _resolve_in(now: datetime, data: Mapping[str, Any]) -> dict[str, Any]:
    """Replace `in`, a number of seconds from now, by the time `at`. May raise Invalid."""
    if data.get("at") is not None:
        raise errors.Invalid(errors={"in": ["Give either “at” or “in”, not both."]})
    try:
        at = now + _seconds(data["in"], minimum=0)
    except errors.Invalid as exc:
        raise errors.Invalid(errors={"in": [exc.message]}) from exc
    return {name: value for name, value in data.items() if name != "in"} | {"at": _format_time(at)}


def _value(field: _Field, value: Any, now: datetime) -> Any:
    if value is not None:
        return field.read(value)
    if field.default is None:
        raise errors.Invalid("This field is required.")
    return field.default(now)


def parse_time(text: Any) -> datetime:
    """Read a time in RFC 3339, or with an offset such as +0100, +01 or UTC. May raise Invalid."""
    match = _TIME.fullmatch(text.strip().upper()) if isinstance(text, str) else None
    if match is None:
        raise errors.Invalid("Must be a time such as 2026-12-24T18:00:00+01:00.")
    if match["offset"] is None:
        raise errors.Invalid("This time has no offset: end it with Z or with an offset such as +01:00.")
    try:
        time = datetime.fromisoformat(match["local"] + ("Z" if match["offset"].isalpha() else match["offset"]))
    except ValueError:
        raise errors.Invalid("This time does not exist.") from None
    if not timezones.MIN_TIME.year < time.year < timezones.MAX_TIME.year - 1:  # a year's room for offsets and jitter
        raise errors.Invalid(f"Must lie in the years {timezones.MIN_TIME.year + 1} to {timezones.MAX_TIME.year - 2}.")
    return time.astimezone(UTC)


def _whole_second(text: Any) -> datetime:
    return parse_time(text).replace(microsecond=0)


def _format_time(instant: datetime) -> str:
    return instant.astimezone(UTC).isoformat().replace("+00:00", "Z")


def _zone(name: Any) -> str:
    zone = timezones.find(name) if isinstance(name, str) else None
    if zone is None:
        raise errors.Invalid("This time zone is not known: use a name such as Europe/Paris.")
    return zone


def _text(value: Any, length: int) -> str:
    if not isinstance(value, str):
        raise errors.Invalid("This is not a text.")
    line = value.strip()
    if not line or len(line) > length:
        raise errors.Invalid(f"This must have 1 to {length:,} characters.")
    return line


def _expression(value: Any) -> str:
    line = _text(value, cron.MAX_LENGTH)
    cron.parse(line)
    return line


def _also(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list | tuple) or len(value) > MAX_ALSO:
        raise errors.Invalid(f'This is a list of up to {MAX_ALSO} cron expressions, such as ["0 10 * * SAT,SUN"].')
    expressions = []
    for number, item in enumerate(value, 1):
        try:
            expressions.append(_expression(item))
        except errors.Invalid as exc:
            raise errors.Invalid(f"Expression {number}: {exc.message}") from exc
    return tuple(expressions)


def _calendar(value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch(CALENDAR_NAME, value):
        raise errors.Invalid(CALENDAR_NAME_RULE)
    return value


def _on_closed(value: Any) -> OnClosed:
    if value not in list(OnClosed):
        raise errors.Invalid(f"This is one of {', '.join(OnClosed)}.")
    return OnClosed(value)


def _working_day(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= abs(value) <= MAX_WORKING_DAY:
        raise errors.Invalid(f"This is 1 to {MAX_WORKING_DAY}, or -1 for the last working day, -2 for the one before.")
    return value


def _rule(value: Any) -> str:
    line = _text(value, rrule_parser.MAX_LENGTH)
    rrule_parser.parse(line)
    return line


def _predecessor(value: Any) -> str:
    if not isinstance(value, str) or not value.strip():
        raise errors.Invalid("Must be the name or ID of a task.")
    return value


def _outcome(value: Any) -> str:
    if not isinstance(value, str) or value not in definitions.OUTCOMES:
        raise errors.Invalid(f"Must be one of {', '.join(definitions.OUTCOMES)}.")
    return value


def _boolean(value: Any) -> bool:
    if not isinstance(value, bool):
        raise errors.Invalid("Must be true or false.")
    return value


def _every(value: Any) -> timedelta:
    return _seconds(value, minimum=1)


def _seconds(value: Any, *, minimum: int) -> timedelta:
    if isinstance(value, str):
        with suppress(ValueError):
            value = durations.parse(value)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise errors.Invalid("This is a number of seconds, or a duration such as 5m or 1h30m.")
    if not minimum <= value <= MAX_INTERVAL_SECONDS:  # also refuses NaN
        raise errors.Invalid(f"This is {minimum} to {MAX_INTERVAL_SECONDS:,} seconds.")
    millis = round(value * 1000)
    if millis / 1000 != value:
        raise errors.Invalid("This has three decimals at most.")
    return millis * _MILLISECOND


def _rrule(**values: Any) -> definitions.Rrule:
    schedule = definitions.Rrule(**values)
    try:
        rrule.compile_rule(schedule)
    except errors.Invalid as exc:
        raise errors.Invalid(errors={"rule": [exc.message]}) from exc
    return schedule


def _missing_time(_now: datetime) -> datetime:
    raise errors.Invalid("This field is required, or “in”: a number of seconds from now.")


def _default_utc(_now: datetime) -> str:
    return "UTC"


def _default_now(now: datetime) -> datetime:
    return now


_CALENDAR_FIELDS = {
    "calendar": _Field(read=_calendar, default=lambda _: None),
    "on_closed": _Field(read=_on_closed, default=lambda _: OnClosed.SKIP),
    "working_day": _Field(read=_working_day, default=lambda _: None),
}

_SCHEDULE_TYPES: Mapping[str, _ScheduleType] = {
    "now": _ScheduleType(make=definitions.Now, fields={"at": _Field(read=parse_time, default=_default_now)}),
    "once": _ScheduleType(make=definitions.Once, fields={"at": _Field(read=parse_time, default=_missing_time)}),
    "cron": _ScheduleType(
        make=definitions.Cron,
        fields={
            "expression": _Field(read=_expression),
            "also": _Field(read=_also, default=lambda _: ()),
            "timezone": _Field(read=_zone, default=_default_utc),
            **_CALENDAR_FIELDS,
        },
    ),
    "interval": _ScheduleType(
        make=definitions.Interval,
        fields={
            "every": _Field(read=_every),
            "anchor": _Field(read=parse_time, default=_default_now),
            "from_end": _Field(read=_boolean, default=lambda _: False),
        },
    ),
    "rrule": _ScheduleType(
        make=_rrule,
        fields={
            "rule": _Field(read=_rule),
            "starts": _Field(read=_whole_second),
            "timezone": _Field(read=_zone, default=_default_utc),
            **_CALENDAR_FIELDS,
        },
    ),
    "after": _ScheduleType(
        make=definitions.After,
        fields={"task": _Field(read=_predecessor), "on": _Field(read=_outcome, default=lambda _now: "succeeded")},
    ),
    "manual": _ScheduleType(make=definitions.Manual, fields={}),
}
