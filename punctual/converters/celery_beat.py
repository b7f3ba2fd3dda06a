"""Convert the `beat_schedule` of a Celery app, or the dict itself, into tasks."""

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

from celery import schedules
from celery.beat import ScheduleEntry

from punctual.converters.drafts import (
    DAY,
    EPOCH,
    LENIENT_SETTINGS,
    Conversion,
    Unconvertible,
    interval,
    to_json,
    zones,
)
from punctual.types import Json

MAX_PRIORITY = 9
MAX_MESSAGE_PRIORITY = 255
MAX_EXPIRES = 366 * DAY

TRANSIENT_HEADERS = ("celery_beat_task", "sentry-monitor-")
"""The beginnings of headers that a scheduler has added to an entry for a single call."""

DELAY_OPTIONS = ("countdown", "eta")
UNSUPPORTED_OPTIONS = {
    "exchange": "queues are selected by name",
    "routing_key": "queues are selected by name",
    "link": "callbacks are not supported",
    "link_error": "callbacks are not supported",
    "retry": "the task's `retry` controls retries",
    "retry_policy": "the task's `retry` controls retries",
}
TIMING_METHODS = ("is_due", "remaining_estimate", "remaining_delta", "now", "tz", "to_local", "maybe_make_aware")
"""The attributes of a schedule that decide when it is due."""

KNOWN_PACKAGES = ("celery", "django_celery_beat", "redbeat")
"""The packages whose schedules depend only on their fields."""

_DAYS = ("SU", "MO", "TU", "WE", "TH", "FR", "SA")
_RANGES = ((0, 59), (0, 23), (1, 31), (1, 12), (0, 6))
_WEEKS = [frozenset(range(first, min(first + 7, 32))) for first in range(1, 32, 7)]


class OwnTiming(Unconvertible):
    """Raised for a schedule whose own code decides when it is due."""


def convert(
    entries: Mapping[str, Any], *, timezone: Any = "UTC", last_runs: Mapping[str, datetime] | None = None
) -> Conversion:
    """Convert a `beat_schedule`. `timezone` is that of the app. Intervals count from their last runs."""
    conversion = Conversion()
    for name, entry in entries.items():
        place = str(name)
        try:
            given, last_run_at = entry_fields(entry), (last_runs or {}).get(name)
            when = schedule(
                given.get("schedule"), timezone, relative=bool(given.get("relative")), last_run_at=last_run_at
            )
            fields, notes = task(given, when)
        except Unconvertible as exc:
            conversion.add_problem(place, str(exc))
            continue
        conversion.add_entry(place, place, fields, *notes)
    return conversion


def entry_fields(entry: Any) -> Mapping[str, Any]:
    """Return an entry as a mapping. Celery also accepts its own objects."""
    mapping = vars(entry) if isinstance(entry, ScheduleEntry) else entry
    if not isinstance(mapping, Mapping) or not mapping.get("task"):
        raise Unconvertible("it has no task")
    return mapping


def task(entry: Mapping[str, Any], converted_schedule: Json) -> tuple[Json, list[str]]:
    """Return the fields of the task for an entry, and notes about differences. May raise Unconvertible."""
    target = getattr(entry["task"], "name", entry["task"])
    if not isinstance(target, str):
        raise Unconvertible("its task has no name")
    for name, kind, example in (
        ("args", Iterable, "(1,)"),
        ("kwargs", Mapping, "{'a': 1}"),
        ("options", Mapping, "{}"),
    ):
        if not isinstance(entry.get(name) or {}, kind):
            raise Unconvertible(f"its {name} must be a value such as {example}, not a {type(entry[name]).__name__}")
    options, notes = convert_options(entry.get("options") or {})
    fields = {
        "target": target,
        "args": to_json(list(entry.get("args") or ())),
        "kwargs": to_json(dict(entry.get("kwargs") or {})),
        "schedule": converted_schedule,
    }
    return fields | LENIENT_SETTINGS | options, notes


def convert_options(options: Mapping[str, Any]) -> tuple[Json, list[str]]:
    """Convert the options of a message into fields of a task, and note what changes."""
    fields: Json = {}
    notes: list[str] = []
    for name, value in options.items():
        if value is None:
            continue
        if name == "queue":
            fields["queue"] = str(getattr(value, "name", value))
        elif name == "priority":
            fields |= priority(value)
        elif name == "headers":
            fields |= headers(value)
        elif name == "expires":
            fields |= _expires(value, notes)
        elif name in {"time_limit", "soft_time_limit"} and isinstance(value, int | float) and 1 <= value <= DAY:
            fields["timeout"] = min(value, fields.get("timeout", value))
        elif name in DELAY_OPTIONS:
            raise Unconvertible(f"the option {name} is not supported: runs start when they are due")
        else:
            notes.append(f"the option {name} is left out: {UNSUPPORTED_OPTIONS.get(name, 'it has no equivalent')}")
    if "timeout" in fields and options.get("time_limit"):
        notes.append(f"it gets a soft time limit of {fields['timeout']:g} s, and a hard one 5 s later")
    return fields, notes


def priority(value: Any) -> Json:
    """Return the fields for a priority. May raise Unconvertible."""
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= MAX_MESSAGE_PRIORITY:
        raise Unconvertible(f"priority {value!r} is not between 0 and {MAX_MESSAGE_PRIORITY}")
    return {"priority": min(value, MAX_PRIORITY), "message_priority": value}


def headers(value: Any) -> Json:
    """Return the fields for the headers of a message. May raise Unconvertible."""
    if not isinstance(value, Mapping):
        raise Unconvertible(f"its headers must be a dict, not a {type(value).__name__}")
    kept = {name: each for name, each in value.items() if not str(name).startswith(TRANSIENT_HEADERS)}
    return {"message_headers": to_json(kept, "headers")} if kept else {}


def _expires(value: Any, notes: list[str]) -> Json:
    """Return the fields for the option `expires`, which Celery accepts as seconds or as a time."""
    if isinstance(value, datetime) and value.tzinfo:
        notes.append(f"it ends at {value.isoformat()}, when its calls expire; runs that wait then still start")
        return {"ends_at": value.isoformat()}
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or math.isnan(seconds):
        raise Unconvertible(f"its expires must be seconds, or a datetime with a time zone, not {value!r:.60}")
    kept = min(max(seconds, 1), MAX_EXPIRES)
    if kept != seconds:
        notes.append(f"its expires becomes {kept} s, which is the nearest possible value")
    return {"expires": kept}


def schedule(value: Any, timezone: Any, *, relative: bool = False, last_run_at: datetime | None = None) -> Json:
    """Convert a schedule. May raise Unconvertible, or its subclass OwnTiming."""
    if method := own_timing(value):
        raise OwnTiming(
            f"its own code decides when it is due ({method}). Move the condition into the task,"
            " or use `celery beat -S punctual.celery:Scheduler`, which asks that code"
        )
    match value:
        case schedules.crontab():
            if value.nowfun is not None and not is_known(value.nowfun):
                raise OwnTiming(_nowfun_advice(value))
            return crontab(value, zone_name(getattr(value, "tz", None) if _has_zone(value) else timezone))
        case schedules.solar():
            raise Unconvertible("solar schedules are not supported")
        case schedules.schedule():
            return _interval(value.run_every, timezone, last_run_at, relative=value.relative)
        case timedelta():
            return _interval(value, timezone, last_run_at, relative=relative)
        case int() | float() if not isinstance(value, bool):
            return _interval(timedelta(seconds=value), timezone, last_run_at, relative=relative)
    raise Unconvertible(f"schedules of the type {type(value).__name__} are not supported")


def own_timing(value: Any) -> str | None:
    """Name the code of the app that decides when a schedule is due, such as `last_day.is_due`."""
    if not hasattr(value, "is_due"):
        return None
    for name in TIMING_METHODS:
        if callable(getattr(value, "__dict__", {}).get(name)):  # replaced in this object only
            return f"{type(value).__name__}.{name}"
        defining = next((each for each in type(value).__mro__ if name in vars(each)), None)
        if defining and not is_known(defining):
            return f"{defining.__name__}.{name}"
    return None


def is_known(code: Any) -> bool:
    """Return whether a class or function belongs to one of the KNOWN_PACKAGES, and not to the app."""
    return str(getattr(code, "__module__", "")).partition(".")[0] in KNOWN_PACKAGES


def _nowfun_advice(value: schedules.crontab) -> str:
    """Name the task to create instead. Whether Celery follows the zone of `nowfun` depends on its version."""
    try:
        zone = zone_name(value.nowfun().tzinfo)
    except Exception:  # noqa: BLE001 - the app's own code, and only the advice depends on it
        zone = "ZONE"
    fields = crontab(value, zone)
    option = f"--cron '{fields['expression']}'" if fields["type"] == "cron" else f"--rrule '{fields['rule']}'"
    return (
        "its crontab uses its own clock (nowfun). Remove nowfun to use the app's time zone,"
        f" or create this task with `punctual tasks create {option} --timezone {zone}`"
    )


def _has_zone(value: Any) -> bool:
    """Whether the crontab has its own time zone, as those of django-celery-beat. Celery's use that of the app."""
    return "tz" in vars(value)


def zone_name(zone: Any) -> str:
    """Return the name of a time zone. May raise Unconvertible."""
    name = zone.key if isinstance(zone, ZoneInfo) else str(zone)
    if name not in zones():
        raise Unconvertible(f"the time zone {name!r} has no IANA name; set the app's `timezone`")
    return name


def _interval(every: timedelta, timezone: Any, last_run_at: datetime | None, *, relative: bool) -> Json:
    """Convert an interval. A relative one starts at the full minute, hour or day."""
    seconds = every.total_seconds()
    absolute_interval = interval(seconds, last_run_at.isoformat(timespec="seconds") if last_run_at else EPOCH)
    unit = next((unit for unit in (DAY, 3600, 60) if seconds >= unit), None)
    if not relative or unit is None:
        return absolute_interval
    if seconds % unit:
        raise Unconvertible(f"a relative interval of {seconds:g} s is not a whole number of its unit")
    zone = zone_name(timezone)
    last = (last_run_at or datetime(2000, 1, 1, tzinfo=ZoneInfo(zone))).astimezone(ZoneInfo(zone))
    midnight = last.replace(hour=0, minute=0, second=0, microsecond=0)
    starts = (last - (last - midnight) % timedelta(seconds=unit)).isoformat()
    if unit == DAY:  # on the wall clock, because not every day has 24 hours
        return {
            "type": "rrule",
            "rule": f"FREQ=DAILY;INTERVAL={seconds // DAY:.0f}",
            "starts": starts,
            "timezone": zone,
        }
    return interval(seconds, starts)


def crontab(value: schedules.crontab, timezone: str) -> Json:
    """Convert a crontab.

    If day of month and day of week are both restricted, Celery requires both to match. Here one is enough, unless one
    of the two fields starts with a star.
    """
    sets = (value.minute, value.hour, value.day_of_month, value.month_of_year, value.day_of_week)
    parts = [format_ranges(values, *bounds) for values, bounds in zip(sets, _RANGES, strict=True)]
    if not (parts[2].startswith("*") or parts[4].startswith("*")):
        weeks = [number for number, days in enumerate(_WEEKS, 1) if days <= value.day_of_month]
        if set().union(*(_WEEKS[number - 1] for number in weeks)) != value.day_of_month:
            return _rule(sets, timezone)
        parts[4] = ",".join(f"{day}#{week}" for day in sorted(value.day_of_week) for week in weeks)
        parts[2] = "*"
    return {"type": "cron", "expression": " ".join(parts), "timezone": timezone}


def format_ranges(values: set[int], low: int, high: int) -> str:
    """Format the values of a field. All values become a star, which decides how days and weekdays are combined."""
    ordered = sorted(values)
    if ordered == list(range(low, high + 1)):
        return "*"
    step = ordered[1] - ordered[0] if len(ordered) > 1 else 0
    if step > 1 and ordered == list(range(low, high + 1, step)):
        return f"*/{step}"
    spans: list[list[int]] = []
    for value in ordered:
        if spans and value == spans[-1][-1] + 1:
            spans[-1].append(value)
        else:
            spans.append([value])
    return ",".join(f"{span[0]}-{span[-1]}" if len(span) > 1 else str(span[0]) for span in spans)


def _rule(sets: Sequence[set[int]], timezone: str) -> Json:
    """Return a rule for a day of the month that is also a certain weekday. No cron expression can say this."""
    minutes, hours, days, months, weekdays = (sorted(values) for values in sets)
    parts = {
        "FREQ": "DAILY",
        "BYMONTH": ",".join(map(str, months)) if len(months) < _RANGES[3][1] else "",
        "BYMONTHDAY": ",".join(map(str, days)),
        "BYDAY": ",".join(_DAYS[day] for day in weekdays),
        "BYHOUR": ",".join(map(str, hours)),
        "BYMINUTE": ",".join(map(str, minutes)),
        "BYSECOND": "0",
    }
    rule = ";".join(f"{name}={value}" for name, value in parts.items() if value)
    return {"type": "rrule", "rule": rule, "starts": EPOCH, "timezone": timezone}
