"""Convert a fixture of django-celery-beat, from `manage.py dumpdata django_celery_beat`, into tasks."""

from datetime import datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

from celery.schedules import ParseException, crontab

from punctual.cli.importers.from_beat import django_rows
from punctual.cli.importers.from_beat.django_rows import APP, DUMP_ADVICE, TASK, Rows
from punctual.converters import celery_beat
from punctual.converters.drafts import EPOCH, IS_DISABLED, LENIENT_SETTINGS, Conversion, Unconvertible, interval
from punctual.types import Json

SCHEDULES = ("interval", "crontab", "clocked", "solar")
CRONTAB = ("minute", "hour", "day_of_week", "day_of_month", "month_of_year")
UNSUPPORTED_FIELDS = ("exchange", "routing_key")
_ENTRY_ERRORS = (Unconvertible, KeyError, ValueError, OverflowError)


def convert(objects: list[Any], *, now: datetime, timezone: str | None = None) -> Conversion:
    """Convert a fixture. Tasks that are disabled or finished by `now` are noted and left out.

    `timezone` is for crontabs and times without one, as in dumps of old versions and with `USE_TZ=False`.
    """
    conversion = Conversion()
    rows = django_rows.index(objects, conversion)
    for (model, key), fields in rows.items():
        if model == APP + "crontabschedule" and not (fields.get("timezone") or timezone):
            conversion.note(
                f"crontab schedule {key}", "it has no time zone, so UTC is used; change this with --timezone"
            )
        if model != TASK:
            continue
        place = str(fields["name"]) if isinstance(fields.get("name"), str | int | float) else ""
        if not place.strip():
            conversion.add_problem(f"periodic task {key}", "it has no name")
            continue
        try:
            row = django_rows.typed(fields)
            if reason := _reason_to_skip(row, rows, now, timezone):
                conversion.leave_out(place, reason, row.get("task"))
                continue
            task, notes = _task(row, rows, timezone)
            conversion.add_entry(place, place, task, *notes)
        except _ENTRY_ERRORS as exc:
            conversion.add_problem(place, _reason(exc))
        _note_unsupported(conversion, place, fields)
    return conversion


def _reason(exc: Exception) -> str:
    if isinstance(exc, Unconvertible):
        return str(exc)
    detail = f"{exc} is missing" if isinstance(exc, KeyError) else str(exc)
    return f"its fields are not valid: {detail}"


def _note_unsupported(conversion: Conversion, place: str, fields: Json) -> None:
    for name in UNSUPPORTED_FIELDS:
        if fields.get(name) not in (None, "", "{}"):
            conversion.note(place, f"{name} is left out: it has no equivalent")


def _time(text: str, timezone: str | None) -> str:
    """Return a time with its offset, which Django omits with `USE_TZ=False`. May raise Unconvertible."""
    time = datetime.fromisoformat(text)
    if time.tzinfo:
        return text
    if timezone is None:
        raise Unconvertible("its times have no time zone; give the one of your app with --timezone")
    return time.replace(tzinfo=ZoneInfo(celery_beat.zone_name(timezone))).isoformat()


def _reason_to_skip(fields: Json, rows: Rows, now: datetime, timezone: str | None) -> str | None:
    """Return why a task is not imported, or None if it is."""
    if not fields.get("enabled", True):
        return IS_DISABLED
    if fields.get("expires") and datetime.fromisoformat(_time(fields["expires"], timezone)) <= now:
        return "has expired"
    if fields.get("clocked") and datetime.fromisoformat(_schedule(fields, rows, timezone)["at"]) <= now:
        return "was due once"
    return "has already run once" if fields.get("one_off") and fields.get("total_run_count") else None


def _task(fields: Json, rows: Rows, timezone: str | None) -> tuple[Json, list[str]]:
    schedule = _schedule(fields, rows, timezone)
    options = {
        "queue": fields.get("queue") or None,
        "priority": fields.get("priority"),
        "expires": fields.get("expire_seconds") or None,
        # django-celery-results stores this name with each result
        "headers": fields.get("headers", {}) | {"periodic_task_name": fields["name"]},
    }
    converted, notes = celery_beat.convert_options(options)
    optional = {
        "max_runs": 1 if fields.get("one_off") and schedule["type"] != "once" else None,
        "starts_at": _time(fields["start_time"], timezone) if fields.get("start_time") else None,
        "ends_at": _time(fields["expires"], timezone) if fields.get("expires") else None,
    }
    task = {
        "target": fields["task"],
        "description": (fields.get("description") or "")[:2000],
        "args": fields.get("args", []),
        "kwargs": fields.get("kwargs", {}),
        "schedule": schedule,
        **{name: value for name, value in optional.items() if value is not None},
        **LENIENT_SETTINGS,
    }
    return task | converted, notes


def _schedule(fields: Json, rows: Rows, timezone: str | None) -> Json:
    kind = next((kind for kind in SCHEDULES if fields.get(kind) is not None), None)
    match kind:
        case "interval":
            row = _row(rows, kind, fields)
            return interval(timedelta(**{row["period"]: row["every"]}).total_seconds(), _anchor(fields, timezone))
        case "crontab":
            row = _row(rows, kind, fields)
            return celery_beat.crontab(_crontab(row), celery_beat.zone_name(row.get("timezone") or timezone or "UTC"))
        case "clocked":
            return {"type": "once", "at": _time(_row(rows, kind, fields)["clocked_time"], timezone)}
    raise Unconvertible(f"{kind} schedules are not supported" if kind else "it has no schedule")


def _crontab(row: Json) -> crontab:
    # Django stores lists with spaces, which Celery's crontab rejects
    parts = {name: row.get(name, "*").replace(" ", "") for name in CRONTAB}
    for name, text in parts.items():
        try:
            crontab(**{name: text})
        except (ValueError, ParseException) as exc:
            raise Unconvertible(f"its fields are not valid: {name} is {text!r:.60}: {exc}") from None
    return crontab(**parts)


def _anchor(fields: Json, timezone: str | None) -> str:
    """Return the time from which django-celery-beat counts an interval."""
    text = fields.get("last_run_at") or fields.get("start_time") or fields.get("date_changed")
    return _time(text, timezone or "UTC") if text else EPOCH


def _row(rows: Rows, kind: str, fields: Json) -> Json:
    row = rows.get((f"{APP}{kind}schedule", fields[kind]))
    if row is None:
        raise Unconvertible(f"its {kind} schedule {fields[kind]} is not in the file; {DUMP_ADVICE}")
    return django_rows.typed(row)
