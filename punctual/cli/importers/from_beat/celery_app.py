"""Find a Celery app, or the dict of its entries, in Python code, and convert its schedule. The code is executed."""

import ast
import dbm
import inspect
import shelve
from collections.abc import Mapping
from datetime import datetime
from types import FunctionType, ModuleType
from typing import Any

from celery import Celery

from punctual.cli.errors import CliError
from punctual.cli.importers import python_code
from punctual.cli.importers.from_beat import django_tables
from punctual.converters import app_code, celery_beat, routes
from punctual.converters.drafts import EPOCH, Conversion

APPS = ("app", "celery", "celery_app")
FACTORIES = ("create_app", "make_app")
"""The functions that Flask's command line calls to create an app."""

SCHEDULES = ("beat_schedule", "CELERY_BEAT_SCHEDULE", "CELERYBEAT_SCHEDULE")
ZONES = ("timezone", "CELERY_TIMEZONE", "TIME_ZONE")

LONG_INTERVAL = 3600
"""Seconds above which it matters when an interval began."""


def convert(source: str, sent_by: str | None = None) -> Conversion:
    """Convert the schedule in `module` or `path/to/file.py`, optionally followed by `:attribute`."""
    with python_code.import_context(source.partition(":")[0]):
        module = python_code.load_project(source)
        attributes = vars(module)
        candidates = [_attribute(module, source)] if ":" in source else map(attributes.get, (*APPS, *SCHEDULES))
        found = next((each for each in candidates if isinstance(each, Celery | Mapping)), None)
        if not isinstance(found, Mapping) and (app := find(module, source)):
            return _note_repeated_keys(_convert_app(app, source, sent_by), module)
    if found is None and ":" in source:
        raise CliError(f"{source}: this is neither a Celery app nor the dict of a beat_schedule")
    if found is None:
        raise CliError(f"{source}: found no Celery app and no beat_schedule. Name it: {source}:attribute")
    zone = next((attributes[name] for name in ZONES if isinstance(attributes.get(name), str)), "UTC")
    return _note_repeated_keys(celery_beat.convert(found, timezone=zone), module)


def _note_repeated_keys(conversion: Conversion, module: ModuleType) -> Conversion:
    """Note the entries of the module that Python has dropped, because their dict has the same key again."""
    try:
        tree = ast.parse(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):  # it has no source
        return conversion
    places = {each.place for each in conversion.drafts} | {each.place for each in conversion.problems}
    for node in ast.walk(tree):
        lines: dict[object, int] = {}
        for key in node.keys if isinstance(node, ast.Dict) else ():
            if isinstance(key, ast.Constant) and key.value in places:
                if key.value in lines:
                    conversion.note(
                        str(key.value),
                        f"the entry in line {lines[key.value]} is left out, as in Celery, because line {key.lineno}"
                        " has the same name. Rename one to keep both",
                    )
                lines[key.value] = key.lineno
    return conversion


def find(module: ModuleType, source: str) -> Celery | None:
    """Return the app that `source` names, the app with a usual name, the only one, or that of a Flask factory."""
    if ":" in source:
        return _as_app(_attribute(module, source))
    attributes = vars(module)
    # `isinstance` would evaluate proxies, such as Flask's `request`
    apps = [value for value in attributes.values() if issubclass(type(value), Celery)]
    named = [attributes[name] for name in APPS if name in attributes and type(attributes[name]) is not FunctionType]
    candidates = [*named, *(apps if len(apps) == 1 else ()), *map(attributes.get, FACTORIES)]
    return next(filter(None, map(_as_app, candidates)), None)


def _as_app(value: Any) -> Celery | None:
    if isinstance(value, FunctionType):
        value = value()
    if isinstance(extensions := getattr(value, "extensions", None), Mapping):  # a Flask app
        value = extensions.get("celery")
    return value if isinstance(value, Celery) else None


def _attribute(module: ModuleType, source: str) -> Any:
    value: Any = module
    attribute = source.partition(":")[2].removesuffix("()")
    for name in attribute.split("."):
        if not hasattr(value, name):
            raise CliError(f"{source}: it has no attribute {attribute}")
        value = getattr(value, name)
    return value


def load_tasks(app: Celery) -> None:
    app.loader.init_worker()  # as `celery beat`: this imports the modules that may add entries
    app.finalize()  # apps may add entries in a handler of this signal


def _convert_app(app: Celery, source: str, sent_by: str | None) -> Conversion:
    load_tasks(app)
    if model := django_tables.scheduler_model(app, source):
        entries = {}
        conversion = django_tables.convert(app, model, source)
    else:
        entries = dict(app.conf.beat_schedule or {}) | app_code.default_entries(app)
        conversion = celery_beat.convert(entries, timezone=app.timezone, last_runs=_last_runs(app))
    app_code.complete(conversion, app, source, entries, sent_by)
    for draft in conversion.drafts:
        schedule, queue = draft.fields["schedule"], routes.queue_of(app, draft.fields["target"])
        if schedule.get("anchor") == EPOCH and schedule["every"] > LONG_INTERVAL:
            conversion.note(draft.place, f"its last run is unknown, so its interval counts from {EPOCH}")
        if "queue" not in draft.fields and queue not in {None, app.conf.task_default_queue}:
            conversion.note(
                draft.place, f"it keeps the queue {queue} if the app is connected and PUNCTUAL_EXTERNAL_TARGETS has it"
            )
    scheduler = str(app.conf.beat_scheduler).lower()
    if "redbeat" in scheduler or app.conf.get("redbeat_redis_url"):
        conversion.note(source, "entries that exist only in RedBeat's Redis are left out; add them with --from redbeat")
    if "django_celery_beat" in scheduler and not model:
        conversion.note(
            source,
            "entries in Django's database are left out; import the output of"
            " `manage.py dumpdata django_celery_beat` with --from django-celery-beat",
        )
    return conversion


def _last_runs(app: Celery) -> dict[str, datetime]:
    """Return when each entry last ran, if the file of `celery beat` is here and can be opened."""
    try:
        with shelve.open(app.conf.beat_schedule_filename, "r") as file:  # noqa: S301 - the app's code is executed too
            return {name: entry.last_run_at for name, entry in file.get("entries", {}).items()}
    except dbm.error:
        return {}
