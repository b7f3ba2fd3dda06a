"""Read django-celery-beat's tables through a loaded app, together with its `beat_schedule`. Nothing is written.

As after a start of its scheduler, the code defines an entry, and the row keeps its state.
"""

import importlib
import json
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from celery import Celery, schedules
from celery.utils.imports import symbol_by_name

from punctual.cli.errors import CliError
from punctual.cli.importers.from_beat import django_celery_beat
from punctual.cli.importers.from_beat.django_rows import APP, TASK
from punctual.converters import app_code, celery_beat
from punctual.converters.drafts import CLEANUP, Conversion, Unconvertible, to_json
from punctual.types import Json

DEFAULT_SCHEDULER = "celery.beat:PersistentScheduler"
SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
MODELS = ("PeriodicTask", "IntervalSchedule", "CrontabSchedule", "ClockedSchedule", "SolarSchedule")

OPTIONS = ("queue", "exchange", "routing_key", "priority", "headers", "expire_seconds")
"""The options of an entry that the scheduler copies into its row. It ignores the others."""

OWN_FIELDS = ("enabled", "one_off", "description", "start_time", "expires")
"""The columns that an entry in the code may set."""


def scheduler_model(app: Celery, source: str) -> Any:
    """Return the model of the app's scheduler, or None if that is not django-celery-beat's."""
    models = sys.modules.get("django_celery_beat.models")
    if models is None:
        return None
    if app.conf.beat_scheduler != DEFAULT_SCHEDULER:
        scheduler = app_code.scheduler_class(app)
        return scheduler.Model if issubclass(scheduler, symbol_by_name(SCHEDULER)) else None
    if any(each["fields"]["task"] != CLEANUP for each in _dump(models.PeriodicTask, source)):
        raise CliError(
            f"{source}: django-celery-beat has entries, but the setting `beat_scheduler` does not name it. Set it to"
            f" {SCHEDULER!r}, or to 'celery.beat.PersistentScheduler' to ignore these entries"
        )
    return None


def convert(app: Celery, model: Any, source: str) -> Conversion:
    models = sys.modules["django_celery_beat.models"]
    if model is not models.PeriodicTask:
        raise CliError(
            f"{source}: its scheduler keeps entries in the model {model.__name__}, which an import cannot read."
            f" {app_code.FOLLOW_ADVICE}"
        )
    objects = [each for name in MODELS for each in _dump(getattr(models, name), source)]
    rows = {each["fields"]["name"]: each for each in objects if each["model"] == TASK}
    objects = [each for each in objects if each["model"] != TASK]
    implicit = {} if CLEANUP in rows else app_code.default_entries(app)
    of_code = celery_beat.convert(implicit, timezone=app.timezone)
    for name, entry in (app.conf.beat_schedule or {}).items():
        stored = rows.pop(str(name), {"fields": {}})["fields"]
        try:
            given = celery_beat.entry_fields(entry)
            kind, schedule = _schedule_row(given, app)
            fields = stored | dict.fromkeys(django_celery_beat.SCHEDULES) | _row(given)
        except Unconvertible as exc:
            of_code.add_problem(str(name), str(exc))
            continue
        key = f"of {name}"
        objects.append({"model": f"{APP}{kind}schedule", "pk": key, "fields": schedule})
        rows[str(name)] = {"model": TASK, "fields": fields | {"name": str(name), kind: key}}
        for option in sorted((given.get("options") or {}).keys() - set(OPTIONS)):
            of_code.note(str(name), f"the option {option} is left out, as in django-celery-beat")
    objects = [*objects, *rows.values()] if rows else []
    conversion = django_celery_beat.convert(objects, now=datetime.now(UTC), timezone=str(app.timezone))
    conversion.drafts += of_code.drafts
    conversion.problems += of_code.problems
    conversion.notes += of_code.notes
    return conversion


def _dump(model: Any, source: str) -> list[Json]:
    """Return the rows as `manage.py dumpdata` writes them, so that both ways give the same tasks."""
    serializers, database = map(importlib.import_module, ("django.core.serializers", "django.db"))
    try:
        return list(json.loads(serializers.serialize("json", model.objects.order_by("pk"))))
    except database.Error as exc:
        raise CliError(
            f"{source}: cannot read the tables of django-celery-beat: {' '.join(str(exc).split())}."
            " Run the import where the app can reach its database"
        ) from None


def _row(entry: Mapping[str, Any]) -> Json:
    """Return the columns that an entry of the code replaces, apart from its schedule. May raise Unconvertible."""
    call, _ = celery_beat.task({**entry, "options": None}, {})
    options = entry.get("options") or {}
    if not isinstance(options, Mapping):
        raise Unconvertible(f"its options must be a dict, not a {type(options).__name__}")
    row = {name: options.get(name) for name in OPTIONS}
    row |= {"queue": getattr(row["queue"], "name", row["queue"]), "headers": to_json(row["headers"], "headers")}
    for name in entry.keys() & OWN_FIELDS:
        row[name] = entry[name].isoformat() if isinstance(entry[name], datetime) else entry[name]
    return row | {"task": call["target"], "args": call["args"], "kwargs": call["kwargs"]}


def _schedule_row(entry: Mapping[str, Any], app: Celery) -> tuple[str, Json]:
    """Return the kind and the columns of an entry's schedule. May raise Unconvertible."""
    value: Any = entry.get("schedule")
    converted = celery_beat.schedule(value, app.timezone)
    if isinstance(value, schedules.crontab):
        fields = {name: ",".join(map(str, sorted(getattr(value, name)))) for name in django_celery_beat.CRONTAB}
        return "crontab", fields | {"timezone": converted["timezone"]}
    every = schedules.maybe_schedule(value, app=app).run_every
    return "interval", {"every": int(every.total_seconds()), "period": "seconds"}  # the column drops the fraction
