"""Changes in words, such as `URL: …/v1/sync → …/v2/sync`, for the page of a task and for the audit log."""

import re
import shlex
from collections.abc import Mapping
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any, NamedTuple

from app import clock, redaction
from app.enums import Action, Subject
from app.models import AuditEntry
from app.tasks.history import differences
from app.tasks.history.differences import Difference
from web.ui import filters, rendering
from web.ui.fields import calls, plain, wording
from web.ui.rendering import blp

SHORT_TEXT = 24
"""Characters up to which a value is shown whole. Of longer ones, the page shows the part that differs."""

CONTEXT = 12
"""Number of equal characters at the beginning or end of a text that are not worth an ellipsis."""

TITLES = {
    "args": "Arguments",
    "kwargs": "Arguments",
    "kwargs.url": "URL",
    "kwargs.method": "Method",
    "kwargs.body": "Body",
    "kwargs.json": "Body",
    "kwargs.argv": "Command",
    "kwargs.call.function": "Function",
    "kwargs.call.args": "Arguments",
    "kwargs.cwd": "Folder",
    "starts_at": "Start",
    "ends_at": "End",
    "disabled_reason": "Disabled by",
    "resumes_at": "Paused until",
    "timeout": "Timeout",
    "expires": "Must start within",
    "catchup.policy": "After an outage",
    "catchup.window": "Oldest missed run",
    "retry.max_attempts": "Attempts",
    "retry.celery_retries": "Celery retries",
    "retry.max_lost": "Repeats after a crash",
    "retry.backoff": "First retry after",
    "retry.backoff_max": "Longest wait for a retry",
    "notify": "Notifications",
}
"""The titles of values whose names in the API would be hard to read."""

PART_TITLES = {
    "kwargs.headers": "Header",
    "kwargs.env": "Variable",
    "kwargs.json": "Body",
    "kwargs.call.kwargs": "Argument",
    "kwargs": "Argument",
    "labels": "Label",
    "message_headers": "Message header",
}
"""The titles of values with a key that users choose, the innermost first."""

CALL_TITLES = {calls.TARGETS["url"]: "Request", calls.TARGETS["command"]: "Command"}

VERBS: dict[str, str] = {
    Action.RUN: "Run manually",
    Action.BACKFILL: "Backfilled",
    Action.DISMISS: "Dismissed an incident",
}

SECONDS = {".".join(field.path) for field in plain.FIELDS.values() if field.is_duration}
TIMES = {"starts_at", "ends_at", "resumes_at", "slot"}

OBJECT_TITLES = {"concurrency": "Concurrent runs", "per_second": "Starts per second", "expires_at": "Expires"}
"""The labels of the fields of keys, limits and calendars, where they differ from the names."""

_BOUNDARY = re.compile(r"[/\s?&,]")


class Line(NamedTuple):
    """One value before and after a change. If they cannot be shown, both are empty."""

    title: str
    before: str = ""
    after: str = ""


def line(difference: Difference) -> Line:
    """Describe one value of a task that changed."""
    name = ".".join(difference.path)
    title = _title(name)
    before, after = _text(name, difference.before), _text(name, difference.after)
    if before == after:
        return Line(f"{title} changed")
    if name == "schedule":
        return Line(title, before, after)
    return Line(title, *shorten(before, after))


def of_task_entry(entry: AuditEntry, *, shows_values: bool) -> list[Line]:
    """Describe an entry of the audit log for operators. It never has arguments or contacts."""
    after, zone = entry.after or {}, rendering.zone().key
    if entry.action == Action.CHANGE:
        lines = []
        for difference in _differences(entry):
            field = difference.path[0]
            is_private = not shows_values or field in {*redaction.FIELDS, "notify"}
            lines.append(Line(f"{_title(field)} changed") if is_private else line(difference))
        return list(dict.fromkeys(lines))
    if entry.action in {Action.SKIP, Action.UNSKIP}:
        verb = "Skipped" if entry.action == Action.SKIP else "Restored"
        return [Line(f"{verb} the run at {filters.exact(datetime.fromisoformat(after['slot']), zone)}")]
    if entry.action == Action.PAUSE and after.get("resumes_at"):
        return [Line(f"Paused until {_text('resumes_at', after['resumes_at'])}")]
    return [Line(VERBS.get(entry.action, f"{entry.action.capitalize()}d"))]


@blp.app_template_filter()
def audit_lines(entry: AuditEntry) -> list[Line]:
    """Describe an entry of the audit log for administrators."""
    before, after = entry.before or {}, entry.after or {}
    if entry.subject == Subject.TASK:
        return _task_lines(entry)
    names = list(after)
    if entry.action == Action.CREATE:
        names = [name for name in after if after[name] and name != "name"]
    lines = []
    for name in names:
        old = "" if before.get(name) is None else filters.plain(before[name])
        title = OBJECT_TITLES.get(name, name.replace("_", " ").capitalize())
        lines.append(Line(title, old, filters.plain(after[name])))
    return lines


def _task_lines(entry: AuditEntry) -> list[Line]:
    if entry.action == Action.CREATE:
        return _new_task_lines(entry.after or {})
    if entry.before:
        return [line(difference) for difference in _differences(entry)]
    return _value_lines(entry.after or {})


def _new_task_lines(fields: Mapping[str, Any]) -> list[Line]:
    """Describe the call, the schedule and the labels."""
    call = SimpleNamespace(**{"target": "", "args": [], "kwargs": {}} | redaction.mask_fields(fields))
    first = Line("Target", after=call.target)
    if call.target in CALL_TITLES and not (_is_digest(call.args) or _is_digest(call.kwargs)):
        title = "Function" if wording.function_name(call) else CALL_TITLES[call.target]
        first = Line(title, after=wording.call_line(call))
    return [first, *_value_lines({name: fields[name] for name in ("schedule", "labels") if fields.get(name)})]


def _value_lines(fields: Mapping[str, Any]) -> list[Line]:
    """Describe values that replace no earlier ones, such as the arguments of a run."""
    lines = []
    for difference in differences.find({}, fields):
        name = ".".join(difference.path)
        if difference.after not in ([], {}):
            lines.append(Line(_title(name), after=_text(name, difference.after)))
    return lines


def _differences(entry: AuditEntry) -> list[Difference]:
    """Return the changed values. A field has no values if it is large, or if only a secret in it changed."""
    before, after = entry.before or {}, entry.after or {}
    small = {name: new for name, new in after.items() if not (_is_digest(before.get(name)) or _is_digest(new))}
    found = differences.find(before, small)
    described = {difference.path[0] for difference in found}
    return found + [Difference((name,), None, None) for name in after if name not in described]


def _is_digest(value: Any) -> bool:
    """Whether the audit log has replaced large arguments by their hash."""
    return isinstance(value, Mapping) and value.keys() == {"sha256", "bytes"}


def _title(name: str) -> str:
    if name in TITLES:
        return TITLES[name]
    for whole, title in PART_TITLES.items():
        if name.startswith(f"{whole}."):
            return f"{title} {name.removeprefix(f'{whole}.')}"
    return re.sub("[._]", " ", name).capitalize()


def _text(name: str, value: Any) -> str:
    if value is None:
        return filters.NOTHING
    if name == "schedule":
        return wording.describe(value, clock.now())
    if name in SECONDS:
        return filters.duration(timedelta(seconds=value))
    if name in TIMES:
        return filters.exact(datetime.fromisoformat(value), rendering.zone().key)
    if name == "kwargs.argv" and isinstance(value, list):
        return shlex.join(map(str, value))
    return filters.plain(value) or '""'


def shorten(before: str, after: str) -> tuple[str, str]:
    """Replace the equal beginning and end of two long texts by an ellipsis. Words and parts of paths stay whole."""
    if max(len(before), len(after)) <= SHORT_TEXT:
        return before, after
    equal = _count_equal(before, after)
    start = max((found.start() for found in _BOUNDARY.finditer(before[:equal])), default=0)
    equal_end = before[len(before) - _count_equal(before[equal:][::-1], after[equal:][::-1]) :]
    boundary = _BOUNDARY.search(equal_end, CONTEXT)
    dropped = len(equal_end) - boundary.start() if boundary else 0
    return _cut(before, start, dropped), _cut(after, start, dropped)


def _count_equal(one: str, other: str) -> int:
    """Return the number of equal characters with which two texts begin."""
    for index, (character, other_character) in enumerate(zip(one, other, strict=False)):
        if character != other_character:
            return index
    return min(len(one), len(other))


def _cut(text: str, start: int, dropped: int) -> str:
    head = "…" if start > CONTEXT else text[:start]
    tail = "…" if dropped else ""
    return head + text[start : len(text) - dropped] + tail
