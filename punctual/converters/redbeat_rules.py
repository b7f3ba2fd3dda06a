"""Convert the recurrence rules of RedBeat into schedules."""

import json
from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

from dateutil import rrule

from punctual.converters import fixed_offsets
from punctual.converters.drafts import Unconvertible
from punctual.types import Json

FREQUENCIES = ("YEARLY", "MONTHLY", "WEEKLY", "DAILY", "HOURLY", "MINUTELY", "SECONDLY")
WEEKDAYS = ("MO", "TU", "WE", "TH", "FR", "SA", "SU")


class LeftOut(Exception):
    """Raised with the reason why an entry needs no task."""

    def __init__(self, reason: str, target: Any = None) -> None:
        super().__init__(reason)
        self.target = target


def rule_of(schedule: Any, after: datetime) -> Json:
    """Convert an object of RedBeat's class `rrule`. Raise Unconvertible, or LeftOut if no slot follows `after`."""
    from redbeat.decoder import RedBeatJSONEncoder  # noqa: PLC0415 - only an app has such an object

    parts = json.loads(json.dumps(schedule, cls=RedBeatJSONEncoder), object_hook=decode)
    del parts["__type__"]
    return convert(parts, after)


def decode(value: Json) -> Any:
    if value.get("__type__") == "weekday":
        return value["wkday"]
    if value.get("__type__") != "datetime":
        return value
    zone = value.get("timezone", "UTC")
    parts = {name: part for name, part in value.items() if name not in {"__type__", "timezone"}}
    return datetime(**parts, tzinfo=ZoneInfo(zone) if isinstance(zone, str) else timezone(timedelta(seconds=zone)))


def convert(stored: Json, after: datetime) -> Json:
    """Convert a recurrence rule, which RedBeat stores as the arguments of dateutil's `rrule`."""
    parts = {name: value for name, value in stored.items() if value not in (None, []) and name != "until_tz"}
    if "byeaster" in parts:
        raise Unconvertible("rules that depend on Easter are not supported")
    offset = timedelta(minutes=parts.pop("dtstart_tz", 0))
    starts = datetime.fromtimestamp(parts.pop("dtstart"), timezone(offset))
    if "until" in parts:
        parts["until"] = datetime.fromtimestamp(parts["until"], UTC)
    if "count" in parts:  # becomes UNTIL, because the standard forbids both, and Punctual limits COUNT
        slots = rrule.rrule(dtstart=starts, **parts | {"until": None})
        last = max(slots, default=starts).astimezone(UTC)
        parts["until"] = min(last, parts.get("until", last))
        del parts["count"]
    if "until" in parts and parts["until"] <= after:
        raise LeftOut("has ended")
    parts, starts, zone = fixed_offsets.in_zone(parts, starts)
    rule = ";".join(_rule_part(name, value) for name, value in parts.items())
    return {"type": "rrule", "rule": rule, "starts": starts.isoformat(), "timezone": zone}


def _rule_part(name: str, value: Any) -> str:
    values = value if isinstance(value, list) else [value]
    match name:
        case "freq":
            return f"FREQ={FREQUENCIES[value]}"
        case "until":
            return f"UNTIL={value:%Y%m%dT%H%M%SZ}"
        case "wkst":
            return f"WKST={WEEKDAYS[value]}"
        case "byweekday":
            return f"BYDAY={','.join(WEEKDAYS[day] for day in values)}"
    return f"{name.upper()}={','.join(map(str, values))}"
