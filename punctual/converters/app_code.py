"""Keeps what a loaded Celery app adds to the calls of its beat: options of tasks and routes, and its sending code."""

from collections.abc import Iterator, Mapping
from typing import Any

from celery import Celery, signals
from celery.app import backends
from celery.backends.base import DisabledBackend
from celery.schedules import crontab
from celery.utils.dispatch import Signal
from celery.utils.imports import load_extension_class_names, symbol_by_name

from punctual.converters import celery_beat, routes
from punctual.converters.drafts import CLEANUP, Conversion, Draft, Unconvertible, to_json
from punctual.types import Json

PUBLISH_SIGNALS = (signals.before_task_publish, signals.after_task_publish, signals.task_sent)
PLAIN_SCHEDULERS = ("celery.beat", "redbeat", "django_celery_beat")
REDIS_LISTS = {"priority_steps": [0, 3, 6, 9], "sep": "\x06\x16"}
"""The defaults of kombu's options that name the list of each priority."""

MONITORS = "Sentry's monitors"

FOLLOW_ADVICE = "Use `celery beat -S punctual.celery:Scheduler` instead, which follows the app's own scheduler"


def default_entries(app: Celery) -> dict[str, Json]:
    """Return the entry that `celery beat` adds if the result backend does not delete old results itself."""
    # only the class, because creating a backend may connect to its database
    backend, _ = backends.by_url(app.backend_cls or app.conf.result_backend, app.loader)
    if not app.conf.result_expires or backend.supports_autoexpire or issubclass(backend, DisabledBackend):
        return {}
    if CLEANUP in (app.conf.beat_schedule or {}):
        return {}
    queue = routes.queue_of(app, CLEANUP) or app.conf.task_default_queue
    name = CLEANUP if queue == "celery" else f"{CLEANUP} ({queue})"  # each app needs a task of its own
    options = {"expires": 12 * 3600, "queue": "app:default" if queue == "default" else queue}
    return {name: {"task": CLEANUP, "schedule": crontab("0", "4"), "options": options}}


def complete(conversion: Conversion, app: Celery, source: str, entries: Mapping[str, Any], sent_by: str | None) -> None:
    """Add the app's part to each draft. `entries` are its own by place, if their arguments are not JSON yet."""
    conversion.has_read_app = True
    for draft in list(conversion.drafts):
        try:
            _add_options(conversion, draft, app)
            _choose_sender(conversion, draft, app, sent_by)
        except Unconvertible as exc:
            conversion.drafts.remove(draft)
            conversion.add_problem(draft.place, str(exc))
        else:
            _note_arguments(conversion, draft, app, entries.get(draft.place))
    if names := _foreign_receivers(signals.beat_init):
        conversion.note(
            source,
            f"beat_init is no longer sent, so {', '.join(names)} is not called. If that starts Sentry's monitors or"
            " other code for sending, also call it in celeryd_init, and import with --sent-by app",
        )
    scheduler = app.conf.beat_scheduler
    if not str(getattr(scheduler, "__module__", scheduler)).startswith(PLAIN_SCHEDULERS):
        conversion.note(source, f"the code of its scheduler {scheduler} no longer runs. {FOLLOW_ADVICE}")


def has_beat_init() -> bool:
    """Return whether the app has its own receivers of `beat_init`."""
    return bool(_foreign_receivers(signals.beat_init))


def has_monitors() -> bool:
    """Return whether Sentry monitors the app's beat."""
    return any(name.startswith("sentry_sdk.") and "crons" in name for name in _receivers(signals.task_success))


def scheduler_class(app: Celery) -> Any:
    """Import the class that the setting `beat_scheduler` names."""
    aliases = dict(load_extension_class_names("celery.beat_schedulers"))
    return symbol_by_name(app.conf.beat_scheduler, aliases=aliases)


def _add_options(conversion: Conversion, draft: Draft, app: Celery) -> None:
    """Add the options of the task and its route, unless the entry has its own."""
    fields, task = draft.fields, app.tasks.get(draft.fields["target"])
    route = _route(app, fields, task)
    inherited = {}
    if "expires" not in fields and "ends_at" not in fields:
        inherited["expires"] = getattr(task, "expires", None)
    if "message_priority" not in fields:
        inherited["priority"] = route.get("priority")
    if "queue" not in fields and routes.queue_of(app, fields["target"]) is None:  # its route depends on the arguments
        inherited["queue"] = route.get("queue")
    converted, notes = celery_beat.convert_options(inherited)
    fields.update(converted)
    for note in notes:
        conversion.note(draft.place, note)
    if "message_priority" in fields and _uses_redis(app):  # there 0 is the highest
        fields["priority"] = max(0, celery_beat.MAX_PRIORITY - fields["message_priority"])


def _route(app: Celery, fields: Json, task: Any) -> Json:
    options = {name: value for name in ("queue", "priority") if (value := getattr(task, name, None)) is not None}
    router = app.amqp.Router(app.amqp.Queues(dict(app.amqp.queues)))
    try:
        return dict(router.route(dict(options), fields["target"], fields["args"], fields["kwargs"], task))
    except Exception:  # noqa: BLE001 - a router of the app may raise anything
        return options


def _choose_sender(conversion: Conversion, draft: Draft, app: Celery, sent_by: str | None) -> None:
    """Let the app send a call that passes through its own code. Raise Unconvertible if it cannot."""
    fields = draft.fields
    code = list(_sending_code(app, fields))
    if not code:
        return
    listed = " and ".join(code)
    if fields["target"] not in app.tasks:
        conversion.note(draft.place, f"its task belongs to another app, so its calls skip {listed}")
    elif sent_by == "punctual" or (fields["target"] == CLEANUP and not sent_by and not can_send(app)):
        conversion.note(draft.place, f"its calls skip {listed}")
    elif sent_by == "app" or can_send(app):
        fields["sent_by"] = "app"
        conversion.note(draft.place, f'the app sends its calls ("sent_by": "app"), because of {listed}')
    else:
        raise Unconvertible(
            f"its calls would skip {listed}. Call punctual.celery.connect(app), so that the app can send them,"
            " or accept this in an import with --sent-by punctual"
        )
    schedule = fields["schedule"]
    if MONITORS in code and (schedule["type"] == "rrule" or "#" in schedule.get("expression", "")):
        conversion.note(draft.place, "Sentry gets no check-ins for it, because its new schedule is no plain crontab")


def _sending_code(app: Celery, fields: Json) -> Iterator[str]:
    """Name everything that only happens if the app itself sends a call."""
    task = app.tasks.get(fields["target"])
    for owner, method in ((task, "apply_async"), (task, "shadow_name"), (app, "send_task")):
        defining = next((each for each in type(owner).__mro__ if method in vars(each)), None)
        if defining and not defining.__module__.startswith("celery."):
            yield f"{defining.__name__}.{method}"
    for signal in PUBLISH_SIGNALS:
        yield from (f"the receiver {name} of {signal.name}" for name in _foreign_receivers(signal, fields["target"]))
    if has_monitors():
        yield MONITORS
    if (serializer := _serializer(app, task)) != "json":
        yield f"the serializer {serializer}"
    if fields.get("message_priority") and _uses_redis(app):
        options = app.conf.broker_transport_options
        if any(list(options.get(name, default)) != list(default) for name, default in REDIS_LISTS.items()):
            yield "the app's own priority_steps or sep"


def _note_arguments(conversion: Conversion, draft: Draft, app: Celery, entry: Any) -> None:
    """Note arguments that the app's serializer has kept, and that JSON changes."""
    if entry is None or _serializer(app, app.tasks.get(draft.fields["target"])) == "json":
        return
    given = celery_beat.entry_fields(entry)
    arguments = [list(given.get("args") or ()), dict(given.get("kwargs") or {})]
    if repr(arguments) != repr(to_json(arguments)):
        conversion.note(draft.place, "its arguments are stored as JSON: tuples become lists, and keys become text")


def can_send(app: Celery) -> bool:
    is_connected = any(name.startswith("punctual.") for name in _receivers(signals.worker_init))
    return is_connected and app.conf.task_protocol != 1


def _serializer(app: Celery, task: Any) -> str:
    return str(getattr(task, "serializer", None) or app.conf.task_serializer)


def _uses_redis(app: Celery) -> bool:
    return str(app.conf.broker_write_url).startswith(("redis", "sentinel"))


def _foreign_receivers(signal: Signal, sender: str | None = None) -> list[str]:
    return [name for name in _receivers(signal, sender) if not name.startswith(("punctual.", "celery.", "redbeat."))]


def _receivers(signal: Signal, sender: str | None = None) -> list[str]:
    receivers = signal._live_receivers(sender)  # noqa: SLF001 - Celery has no public way to list them
    return [f"{each.__module__}.{getattr(each, '__name__', type(each).__name__)}" for each in map(_unwrap, receivers)]


def _unwrap(receiver: Any) -> Any:
    return getattr(receiver, "func", receiver)  # a `functools.partial`
