"""Converts the entries of an app into the items that Punctual stores as tasks.

An entry that Punctual cannot express still works: this process then sends its calls, or asks its `is_due`.
"""

import hashlib
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from celery.app.routes import MapRoute
from celery.utils.time import maybe_make_aware

from punctual.celery import routes
from punctual.celery.calling import sending
from punctual.celery.calling.sending import NO_SLOTS
from punctual.celery.scheduler.reading.readers import Found, Reader
from punctual.cli.importers.conversion import CLEANUP, LENIENT_SETTINGS, MAX_NAME, Conversion, Unconvertible
from punctual.cli.importers.from_beat import app_code, celery_beat, redbeat_entries
from punctual.types import Json

PLAIN_OPTIONS = frozenset({"queue", "priority", "headers", "expires", "time_limit", "soft_time_limit"})
"""The options of a call that the fields of a task can hold."""

MAX_ARGUMENTS = 32 * 1024
"""Characters of JSON above which the arguments of an entry stay in the app."""

MILLISECOND = timedelta(milliseconds=1)


@dataclass(frozen=True, kw_only=True)
class Item:
    fields: Json
    """The entry as the API accepts it."""
    is_asked: bool = False
    """Whether only its own `is_due` knows when it is due."""
    problem: str | None = None


class Converter:
    def __init__(self, reader: Reader, owner: str) -> None:
        self.reader = reader
        self.app = reader.app
        self.queue = sending.scheduler_queue(self.app.conf.task_default_queue, owner)
        self.additions: dict[str, Json] = {}
        """The fields that the app's code adds to a call. Finding them takes longer than all the rest."""
        self.released_at: datetime | None = None
        """Until when the app's own scheduler has sent the calls."""

    def convert(self, found: Found) -> Item:
        name = " ".join("".join(each if each.isprintable() else " " for each in found.name).split())
        if name == CLEANUP and (queue := self._route(CLEANUP)) != "celery":
            name = f"{CLEANUP} ({queue})"  # each app needs a task of its own
        fields: Json = {"key": found.key, "name": name[:MAX_NAME] or found.key, "target": found.target[:255]}
        fields["is_static"] = found.name == CLEANUP or found.name in (self.app.conf.beat_schedule or {})
        try:
            if found.error:
                raise found.error  # noqa: TRY301 - reported like the errors below
            if not found.is_enabled or _has_expired(found.entry):
                return Item(fields=_with_digest(fields | {"task": None}))
            fields |= self._definition(found)
        except redbeat_entries.LeftOut:
            return Item(fields=_with_digest(fields | {"task": None}))
        except Exception as exc:  # noqa: BLE001 - the app's own objects
            # Punctual rejects an empty definition, and pauses the task with a note about that
            return Item(fields=_with_digest(fields | {"task": {}}), problem=_describe(exc))
        return Item(fields=_with_digest(fields), is_asked=fields["task"]["schedule"] is NO_SLOTS)

    def _definition(self, found: Found) -> Json:
        entry, row = found.entry, getattr(found.entry, "model", None)
        last_run_at = maybe_make_aware(entry.last_run_at) if entry.last_run_at else None
        start_time = getattr(row, "start_time", None)
        starts_at = maybe_make_aware(start_time) if start_time else None
        schedule = self._schedule(entry, max(filter(None, [last_run_at, starts_at]), default=None))
        task = self._call(found) | {"schedule": schedule, "description": (getattr(row, "description", "") or "")[:2000]}
        if schedule is NO_SLOTS:
            task.pop("ends_at", None)
        elif schedule["type"] != "once":
            task["starts_at"] = starts_at and starts_at.replace(microsecond=0)
            task["max_runs"] = 1 if getattr(row, "one_off", False) else None
            if expires := getattr(row, "expires", None):
                task["ends_at"] = maybe_make_aware(expires)
        if last_run_at is None:  # RedBeat sends such an entry at once
            last_run_at = datetime.now(UTC) - timedelta(seconds=schedule.get("every", 0))
            if "anchor" in schedule:
                schedule["anchor"] = last_run_at.isoformat(timespec="milliseconds")
        if self.released_at and not self.reader.is_shared:  # that scheduler may have had another file
            last_run_at = max(last_run_at, self.released_at)
        if starts_at and last_run_at <= starts_at:
            last_run_at = starts_at.replace(microsecond=0) - MILLISECOND
        return {"task": task, "last_run_at": last_run_at, "total_run_count": entry.total_run_count or 0}

    def _schedule(self, entry: Any, last_run_at: datetime | None) -> Json:
        value = entry.schedule
        if self.reader.has_own_timing or celery_beat.own_timing(value):
            return NO_SLOTS
        try:
            if clocked_time := getattr(value, "clocked_time", None):
                return {"type": "once", "at": clocked_time.isoformat()}
            if type(value).__module__.startswith("redbeat."):
                # not the present time, because RedBeat also sends a last slot that has just passed
                return redbeat_entries.rule_of(value, after=last_run_at or datetime.now(UTC))
            return celery_beat.schedule(value, self.app.timezone, last_run_at=last_run_at)
        except Unconvertible:
            return NO_SLOTS

    def _call(self, found: Found) -> Json:
        entry = found.entry
        options = {name for name, value in entry.options.items() if value is not None}
        if self.reader.has_own_sending or not options <= PLAIN_OPTIONS:
            return self._own_call(found)
        try:
            fields, _notes = celery_beat.task(vars(entry), {})
        except Unconvertible:
            return self._own_call(found)
        if len(json.dumps([fields["args"], fields["kwargs"]])) > MAX_ARGUMENTS:
            return self._own_call(found)
        fields |= self._additions(fields)
        if fields.get("sent_by") == "app" and app_code.has_beat_init():  # the workers may lack the code that it starts
            return self._own_call(found)
        if "queue" in fields:
            fields["queue"] = _task_queue(fields["queue"])
        return fields

    def _additions(self, fields: Json) -> Json:
        """Return the fields for the options of the task, its route and its sending code. May raise Unconvertible."""
        is_static = all(isinstance(route, MapRoute) for route in self.app.amqp.routes or ())
        names = [
            "target",
            "queue",
            "expires",
            "ends_at",
            "message_priority",
            *(() if is_static else ("args", "kwargs")),
        ]
        key = json.dumps([fields.get(name) for name in names])
        if is_static and key in self.additions:
            return self.additions[key]
        conversion = Conversion()
        completed = dict(fields)
        conversion.add("entry", completed)
        app_code.complete(conversion, self.app, "app", {}, None)
        if conversion.problems:
            raise Unconvertible(conversion.problems[0].reason.partition(", or accept")[0])
        if "queue" not in completed and (fields["target"] in self.app.tasks or self._is_routed(fields["target"])):
            completed["queue"] = self._route(fields["target"], fields["args"], fields["kwargs"])
        added = {name: value for name, value in completed.items() if fields.get(name) != value}
        if is_static:
            self.additions[key] = added
        return added

    def _own_call(self, found: Found) -> Json:
        """Return the fields of a task whose calls the app's scheduler makes. Its arguments are only for display."""
        if not app_code.can_send(self.app):
            raise Unconvertible("only the app's scheduler can send its calls. Call punctual.celery.connect(app)")
        entry = found.entry
        arguments = {"args": list(entry.args or ()), "kwargs": dict(entry.kwargs or {})}
        text = json.dumps(arguments, skipkeys=True, default=lambda value: f"<{type(value).__name__}>")
        shown = json.loads(text, parse_constant=str) if len(text) <= MAX_ARGUMENTS else {}
        queue = entry.options.get("queue") or self._route(found.target)
        return {
            **shown,
            **LENIENT_SETTINGS,
            "queue": _task_queue(str(getattr(queue, "name", queue))),
            "sent_by": "app",
            "message_headers": {sending.SCHEDULER_HEADER: self.queue, sending.ENTRY_HEADER: found.key},
        }

    def _route(self, target: str, args: Any = (), kwargs: Json | None = None) -> str:
        return routes.queue_of(self.app, target, args, kwargs) or str(self.app.conf.task_default_queue)

    def _is_routed(self, target: str) -> bool:
        return self._route(target) != str(self.app.conf.task_default_queue)


def _task_queue(name: str) -> str:
    return "app:default" if name == "default" else name


def _has_expired(entry: Any) -> bool:
    """Return whether django-celery-beat would disable an entry at its next check."""
    row = getattr(entry, "model", None)
    if getattr(row, "one_off", False) and row.total_run_count:  # type: ignore[union-attr]
        return True
    expires = getattr(row, "expires", None)
    return bool(expires and maybe_make_aware(expires) <= datetime.now(UTC))


def _describe(exc: Exception) -> str:
    """Return why an entry cannot be converted. The text of the app's own exceptions may quote secret arguments."""
    if isinstance(exc, Unconvertible):
        return str(exc)
    return (
        f"reading its schedule or its arguments raises {type(exc).__name__}. Check that the schedule can occur, that"
        " args is a list, and that kwargs is an object"
    )


def _with_digest(fields: Json) -> Json:
    """Add a text that changes with the definition, but not with its runs."""
    task = fields["task"]
    if task and "anchor" in task["schedule"]:
        task = task | {"schedule": task["schedule"] | {"anchor": None}}
    call = _hash([fields["target"], task])
    return fields | {"digest": f"{call}.{_hash([fields['name'], fields['is_static']])}"}


def without_name(digest: str) -> str:
    """Return the part of a digest that a renaming does not change."""
    return digest.partition(".")[0]


def _hash(value: Any) -> str:
    text = json.dumps(value, sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:16]
