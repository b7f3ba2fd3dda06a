"""Sends one call as `celery beat` does, and observes the message that results.

The call goes through Celery's `Scheduler.apply_entry`, because Sentry's monitors wrap that method.
"""

import base64
import contextlib
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

from celery import Celery, beat, schedules, signals
from kombu.serialization import dumps
from kombu.utils import json

from punctual.celery.shared import reports, sending
from punctual.celery.shared.reports import HEADER
from punctual.celery.shared.sending import Step
from punctual.converters import routes
from punctual.execution import django_connections
from punctual.types import Json

LOCK_ERRORS = frozenset({"AlreadyQueued", "DuplicateTaskError"})
"""The exceptions with which celery-once and celery-singleton refuse a call."""


@dataclass(kw_only=True)
class _Call:
    target: str
    reference: Json
    properties: Json = field(default_factory=dict)
    queues: list[str] = field(default_factory=list)
    has_begun: bool = False
    """Whether Celery has tried to publish the message of the run."""
    published: Json | None = None
    """The arguments of `after_task_publish` for the message of the run."""


_call: ContextVar[_Call | None] = ContextVar("call", default=None)
"""The call that this thread is sending."""


class _Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Keeps the exception of a call, which Celery would only log."""

    error: BaseException | None = None

    def apply_async(self, *args: Any, **options: Any) -> Any:
        try:
            return super().apply_async(*args, **options)
        except beat.SchedulingError as exc:
            self.error = exc.__context__ or exc
            if not is_lock(self.error):
                raise
        return None


def observe() -> None:
    """Connect the receivers that recognize the message of a call. They work even if the app drops some options."""
    signals.before_task_publish.connect(_add_reference, weak=False, dispatch_uid="punctual.add_reference")
    signals.after_task_publish.connect(_note_message, weak=False, dispatch_uid="punctual.note_message")


def send(app: Celery, fields: Json, apply: Callable[[Celery, Json], BaseException | None] | None = None) -> Json:
    """Send the call that Punctual has granted, and return the outcome for Punctual."""
    call = _Call(target=fields["target"], reference=fields["run"])
    token = _call.set(call)
    try:
        error = (apply or _apply)(app, fields)
    except (Exception, SystemExit) as exc:  # noqa: BLE001 - the app's own code
        error = exc
    finally:
        _call.reset(token)
        django_connections.close_all()  # they would go stale
    if call.published:  # the run executes, even if the app has raised afterwards
        is_rerouted = any(queue != fields["queue"] for queue in call.queues)
        return {"kind": Step.SENT, "is_rerouted": is_rerouted} | _describe(app, call, call.published)
    if error is None and call.has_begun:
        error = RuntimeError("Publishing the call failed, and the app caught the error. Check the app's log.")
    if error is None or is_lock(error):
        return {"kind": Step.WITHHELD}
    return {"kind": Step.FAILED, "error": reports.error(error)}


def _apply(app: Celery, fields: Json) -> BaseException | None:
    if app.conf.task_protocol == 1 or app.conf.task_always_eager:
        return ValueError('"sent_by": "app" needs task_protocol 2 and no task_always_eager. Use "sent_by": "punctual".')
    options = dict(fields["options"])
    if "expires" in options:
        options["expires"] = datetime.fromisoformat(options["expires"]).astimezone(app.timezone)
    if routes.queue_of(app, fields["target"]) != fields["queue"]:  # otherwise the route applies, with its options
        options["queue"] = fields["queue"]
    entry = beat.ScheduleEntry(
        name=fields["run"]["task_name"],
        task=fields["target"],
        schedule=celery_schedule(app, fields["schedule"]) or schedules.BaseSchedule(app=app),  # monitors ignore that
        args=fields["args"],
        kwargs=fields["kwargs"],
        options=options,
        app=app,
    )
    scheduler = _Scheduler(app, lazy=True)
    scheduler.apply_entry(entry)
    return scheduler.error


def celery_schedule(app: Celery, schedule: Json) -> schedules.BaseSchedule | None:
    """Return a schedule as Celery has it, for monitors, or None if Celery has no equivalent."""
    if schedule["type"] == "interval":
        return schedules.schedule(schedule["every"], app=app)
    if schedule["type"] == "cron" and not schedule.keys() & {"also", "calendar"}:
        with contextlib.suppress(ValueError, KeyError, schedules.ParseException):
            minute, hour, day, month, weekday = schedule["expression"].split()
            crontab = schedules.crontab(minute, hour, weekday, day, month, app=app)
            crontab.tz = ZoneInfo(schedule.get("timezone", "UTC"))
            return crontab
    return None


def is_lock(error: BaseException) -> bool:
    return any(each.__name__ in LOCK_ERRORS for each in type(error).__mro__)


def _add_reference(sender: str, headers: Json, properties: Json, declare: Any = None, **_: Any) -> None:
    """Make the first message for the target that of the run. Further messages are ordinary calls."""
    call = _call.get()
    if call is None:
        return
    if call.published is None and sender == call.target:
        headers[HEADER] = call.reference
        call.has_begun = True
        call.properties = properties
        call.queues = [queue.name for queue in declare or ()]
    else:
        headers.pop(HEADER, None)


def _note_message(headers: Json, **published: Any) -> None:
    call = _call.get()
    if call and HEADER in headers:
        call.published = published | {"headers": headers}


def _describe(app: Celery, call: _Call, published: Json) -> Json:
    """Return how long a message waits, and its content, unless that cannot be repeated."""
    headers = {name: value for name, value in published["headers"].items() if name != "compression"}
    description: Json = {"delay": 0.0, "message": None}
    with contextlib.suppress(Exception):  # the app's own serializer and headers
        if eta := headers.get("eta"):
            description["delay"] = reports.seconds_until(datetime.fromisoformat(eta))
        serializer = getattr(app.tasks.get(call.target), "serializer", None) or app.conf.task_serializer
        content_type, encoding, body = dumps(published["body"], serializer=serializer)
        message = json.dumps(
            {
                "body": base64.b64encode(body.encode() if isinstance(body, str) else body).decode(),
                "content_type": content_type,
                "encoding": encoding,
                "headers": headers,
                "reply_to": call.properties.get("reply_to") or "",
                "priority": call.properties.get("priority"),
            }
        )
        if len(message) <= sending.MAX_MESSAGE:
            description["message"] = message
    return description
