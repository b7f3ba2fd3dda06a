"""Finds out which scheduler an app uses, and how to read it."""

import contextlib
import logging
import re
import sys
from typing import Any

from celery import Celery, beat

from punctual.celery.scheduler.reading import django_rows, readers
from punctual.converters import app_code
from punctual.converters.celery_beat import is_known
from punctual.converters.drafts import CLEANUP

UNNAMED = ("celery.beat:PersistentScheduler", "punctual.celery:Scheduler", "punctual.celery.Scheduler")
"""The values of `beat_scheduler` that do not show which scheduler the app has used with `-S`."""

log = logging.getLogger(__name__)


def owner(app: Celery) -> str:
    """Return the name of the app's schedule in Punctual.

    It includes the default queue, because names such as `tasks` are common, and apps on one broker have own queues.
    """
    name = app.main or "celery"
    if app.conf.task_default_queue not in {"celery", name}:
        name = f"{name}-{app.conf.task_default_queue}"
    chosen = app.conf.get("punctual_owner") or f"{name}-beat"
    return re.sub(r"[^\w.\-]", "-", str(chosen), flags=re.ASCII)[:100]


def configured_class(app: Celery) -> type:
    if app.conf.beat_scheduler in UNNAMED:
        return beat.PersistentScheduler  # type: ignore[no-any-return]
    return app_code.scheduler_class(app)  # type: ignore[no-any-return]


def library_class(configured: type) -> type:
    """Return the class of Celery, django-celery-beat or RedBeat from which a scheduler derives."""
    return next((each for each in configured.__mro__ if is_known(each)), beat.Scheduler)


def is_own(kind: type, *methods: str) -> bool:
    """Return whether the app's own code defines one of these methods."""
    return any(not is_known(each) and vars(each).keys() & methods for each in kind.__mro__)


def reader(scheduler: Any, kind: type) -> readers.Reader:
    """Return the reader for a scheduler, whose class in the app is `kind`."""
    package = library_class(kind).__module__.partition(".")[0]
    chosen: type[readers.Reader] = readers.Reader
    if package == "django_celery_beat" and not is_own(kind, "all_as_schedule"):
        chosen = django_rows.DjangoReader
        if is_own(kind, "enabled_models", "enabled_models_qs"):
            chosen = django_rows.SelectionReader
    elif package == "redbeat":
        chosen = readers.RedBeatReader
    return chosen(
        scheduler,
        has_own_sending=is_own(kind, "apply_entry", "apply_async", "send_task"),
        has_own_timing=is_own(kind, "is_due") or is_own(scheduler.Entry, "is_due"),
    )


def refuse_unnamed(app: Celery) -> None:
    """End the process if the app has entries in a scheduler that its settings do not name."""
    if app.conf.beat_scheduler not in UNNAMED:
        return
    for scheduler, has_entries in (
        ("django_celery_beat.schedulers:DatabaseScheduler", _has_rows),
        ("redbeat.RedBeatScheduler", _has_keys),
    ):
        try:
            is_used = has_entries(app)
        except Exception as exc:  # noqa: BLE001 - each database raises other errors, also for a missing table
            log.warning("cannot check whether %s has entries: %s", scheduler, type(exc).__name__)
            continue
        if is_used:
            raise SystemExit(
                f"punctual: {scheduler} has entries, but the setting `beat_scheduler` does not name it. Set it to"
                f" the class that you passed to `-S` until now: {scheduler!r}, or your app's subclass of it."
                " Set it to 'celery.beat.PersistentScheduler' to ignore these entries"
            )


def _has_rows(_app: Celery) -> bool:
    models = sys.modules.get("django_celery_beat.models")
    return bool(models and models.PeriodicTask.objects.filter(enabled=True).exclude(task=CLEANUP).exists())


def _has_keys(app: Celery) -> bool:
    key = f"{app.conf.get('redbeat_key_prefix') or 'redbeat:'}:schedule"
    with contextlib.suppress(ImportError):
        if app.conf.get("redbeat_redis_url"):
            from redbeat import schedulers  # noqa: PLC0415 - optional

            return bool(schedulers.get_redis(app).zcard(key))
        if str(app.conf.broker_url).startswith(("redis://", "rediss://")):  # RedBeat's default
            import redis  # noqa: PLC0415 - optional

            with redis.Redis.from_url(app.conf.broker_url, socket_timeout=10) as client:
                return bool(client.zcard(key))
    return False
