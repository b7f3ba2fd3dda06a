"""Read the entries of a RedBeat installation from its Redis, and convert them into tasks. Redis is not changed."""

import json
from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

import redis
from celery import Celery, schedules
from dateutil import rrule

from punctual.cli.errors import CliError
from punctual.cli.importers import python_code
from punctual.cli.importers.conversion import IS_DISABLED, Conversion, Unconvertible
from punctual.cli.importers.from_beat import app_code, celery_app, celery_beat, fixed_offsets
from punctual.types import Json

DEFAULT_PREFIX = "redbeat:"
TIMEOUT = 10
FREQUENCIES = ("YEARLY", "MONTHLY", "WEEKLY", "DAILY", "HOURLY", "MINUTELY", "SECONDLY")
WEEKDAYS = ("MO", "TU", "WE", "TH", "FR", "SA", "SU")
INVALID = (LookupError, TypeError, ValueError, AttributeError, OverflowError, RecursionError, schedules.ParseException)


class LeftOut(Exception):
    """Raised with the reason why an entry needs no task."""

    def __init__(self, reason: str, target: Any = None) -> None:
        super().__init__(reason)
        self.target = target


def read(source: str, *, zone: str | None, prefix: str | None, sent_by: str | None = None) -> Conversion:
    """Convert all entries. `source` is the URL of the Redis, or a Celery app, whose settings then apply."""
    app = None
    try:
        if "://" in source:
            client = redis.Redis.from_url(source, socket_timeout=TIMEOUT, socket_connect_timeout=TIMEOUT)
        else:
            app, client, app_prefix = _load_app(source)
            zone, prefix = zone or str(app.timezone), prefix or app_prefix
        with client:
            entries = _entries(client, prefix or DEFAULT_PREFIX)
    except ValueError:  # without the text, which may contain a part of the password
        raise CliError("the address of Redis must have the form redis://host:6379/0") from None
    except redis.RedisError as exc:
        raise CliError(f"cannot read RedBeat's entries: {exc}") from None
    conversion = _convert(entries, zone or "UTC")
    if app:
        with python_code.import_context(source.partition(":")[0]):
            app_code.complete(conversion, app, source, {}, sent_by)
    if not zone:
        conversion.note("RedBeat", "it stores no time zone, so crontabs use UTC; give your app's with --timezone")
    return conversion


def _load_app(source: str) -> tuple[Celery, Any, str]:
    """Return an app with RedBeat's client for Redis, and the prefix of its keys."""
    with python_code.import_context(source.partition(":")[0]):
        from redbeat import schedulers  # noqa: PLC0415 - only an app needs it

        app = celery_app.find(python_code.load_project(source), source)
        if app is None:
            raise CliError(f"{source}: found no Celery app. Name it, or give the URL of RedBeat's Redis")
        celery_app.load_tasks(app)
        return app, schedulers.get_redis(app), schedulers.ensure_conf(app).key_prefix


def _entries(client: Any, prefix: str) -> list[tuple[str, list[Any]]]:
    """Return the name of each entry, with its definition and state. Different keys may give the same name."""
    keys = sorted(client.zrange(f"{prefix}:schedule", 0, -1))
    if not keys:
        raise CliError(f"this Redis has no entries in {prefix}:schedule. Check its database number and --key-prefix")
    with client.pipeline(transaction=False) as pipeline:
        for key in keys:
            pipeline.hmget(key, "definition", "meta")
        names = [key.decode(errors="replace") if isinstance(key, bytes) else key for key in keys]
        return [(name.removeprefix(prefix), entry) for name, entry in zip(names, pipeline.execute(), strict=True)]


def _convert(entries: list[tuple[str, list[Any]]], zone: str) -> Conversion:
    conversion = Conversion()
    for name, (definition, meta) in entries:
        try:
            fields, notes = _task(definition, meta, zone)
        except LeftOut as exc:
            conversion.leave_out(name, str(exc), exc.target)
        except Unconvertible as exc:
            conversion.add_problem(name, str(exc))
        except INVALID as exc:
            conversion.add_problem(name, f"its fields are not valid: {type(exc).__name__}: {exc}")
        else:
            conversion.add_entry(name, name, fields)
            for note in notes:
                conversion.note(name, note)
    return conversion


def _task(definition: Any, meta: Any, zone: str) -> tuple[Json, list[str]]:
    if not definition:
        raise LeftOut("was deleted")
    entry = json.loads(definition, object_hook=_decode)
    if not entry.get("enabled", True):
        raise LeftOut(IS_DISABLED, entry.get("task"))
    last_run_at = json.loads(meta or "{}", object_hook=_decode).get("last_run_at")
    parts = entry["schedule"]
    match kind := parts.pop("__type__"):
        case "interval":
            every = schedules.schedule(parts["every"], relative=parts.get("relative", False))
            schedule = celery_beat.schedule(every, zone, last_run_at=last_run_at)
        case "crontab":
            schedule = celery_beat.schedule(schedules.crontab(**parts), zone)
        case "rrule":
            schedule = _rule(parts, datetime.now(UTC))
        case _:
            raise Unconvertible(f"schedules of the type {kind} are not supported")
    fields, notes = celery_beat.task(entry, schedule)
    if kind == "rrule" and parts.get("dtstart_tz"):
        notes.append(f"its zone is {schedule['timezone']}, because RedBeat ignores daylight saving time in rules")
    return fields, notes


def rule_of(schedule: Any, after: datetime) -> Json:
    """Convert an object of RedBeat's class `rrule`. Raise Unconvertible, or LeftOut if no slot follows `after`."""
    from redbeat.decoder import RedBeatJSONEncoder  # noqa: PLC0415 - only an app has such an object

    parts = json.loads(json.dumps(schedule, cls=RedBeatJSONEncoder), object_hook=_decode)
    del parts["__type__"]
    return _rule(parts, after)


def _decode(value: Json) -> Any:
    if value.get("__type__") == "weekday":
        return value["wkday"]
    if value.get("__type__") != "datetime":
        return value
    zone = value.get("timezone", "UTC")
    parts = {name: part for name, part in value.items() if name not in {"__type__", "timezone"}}
    return datetime(**parts, tzinfo=ZoneInfo(zone) if isinstance(zone, str) else timezone(timedelta(seconds=zone)))


def _rule(stored: Json, after: datetime) -> Json:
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
