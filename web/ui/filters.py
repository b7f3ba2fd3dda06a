"""Template filters: durations, numbers, JSON, schedules and states as text."""

import json
import re
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import flask_bootstrap
from markupsafe import Markup

from app import json_values, links, redaction, schemas
from app.enums import Health, Reason, RunState, TaskState
from app.messages import SYSTEM_PREFIX
from app.monitoring import causes, error_pages, nodes
from app.schedules import policies, timezones
from app.tasks.timing import manual
from punctual import schedule_types
from punctual.execution import tracebacks
from punctual.text import wording

CSS_CLASSES: dict[str, str] = {
    RunState.PENDING: "wait",
    RunState.QUEUED: "wait",
    RunState.RUNNING: "busy",
    RunState.RETRYING: "warn",
    RunState.SUCCEEDED: "ok",
    RunState.FAILED: "bad",
    RunState.CANCELLED: "quiet",
    RunState.SKIPPED: "quiet",
    Reason.ERROR: "bad",
    Reason.TIMEOUT: "bad",
    Reason.LOST: "bad",
    Reason.REJECTED: "bad",
    TaskState.ACTIVE: "ok",
    TaskState.PAUSED: "warn",
    TaskState.COMPLETED: "quiet",
    TaskState.DELETED: "quiet",
    Health.FAILING: "bad",
    Health.LATE: "warn",
    Health.HEALTHY: "ok",
    Health.FINISHED: "quiet",
    "new": "wait",
    "waiting": "wait",
    "skipping": "warn",
    "cannot_run": "bad",
    "stopped": "bad",
}
"""CSS class of each state, by how much attention it needs. The style sheet adds a shape for colour-blind users."""

UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))
NOTHING = "\N{EN DASH}"
ICONS = Path(flask_bootstrap.__file__).parent / "static" / "bootstrap5" / "icons" / "bootstrap-icons.svg"
_ID = re.compile(r"\w[\w.:-]{2,}\w")
"""A word that is an ID or a time if it has a digit. Statuses and exit codes are shorter."""
SHORT = 10
"""Durations below this many seconds show one decimal."""


def css_class(state: str) -> str:
    return CSS_CLASSES.get(state, "quiet")


def time(instant: datetime | None, shown: str = "ago") -> Markup:
    """Return a `<time>` element in UTC. The script changes its text to one of the formats in `updateTime`."""
    if instant is None:
        return Markup('<span class="none">{}</span>').format(NOTHING)
    return Markup('<time datetime="{}" data-as="{}">{}</time>').format(
        json_values.format_time(instant), shown, exact(instant)
    )


def exact(instant: datetime, zone: str = "UTC") -> str:
    """Format an instant as local time of a time zone."""
    return f"{timezones.to_local(instant, ZoneInfo(zone)):%a %Y-%m-%d %H:%M:%S} {zone}"


def duration(value: timedelta | float | None) -> str:
    """Format a timedelta or milliseconds in one or two units: `12 ms`, `4.2 s`, `3 min 20 s`, `2 d 4 h`."""
    if value is None:
        return NOTHING
    seconds = value.total_seconds() if isinstance(value, timedelta) else value / 1000
    if abs(seconds) < 1:
        return f"{seconds * 1000:.0f} ms"
    if abs(seconds) < SHORT:
        return f"{seconds:.1f} s"
    remaining = round(abs(seconds))
    parts = []
    for size, name in UNITS:
        count, remaining = divmod(remaining, size)
        if count:
            parts.append(f"{count} {name}")
    return ("-" if seconds < 0 else "") + " ".join(parts[:2])


def lateness(run: Any) -> timedelta | None:
    """Return the time from the slot to the first start, or None if the API reports none."""
    milliseconds = schemas.lateness(run)
    return None if milliseconds is None else timedelta(milliseconds=milliseconds)


def is_late(run: Any) -> bool:
    """Return whether a run started later than allowed."""
    late = lateness(run)
    return late is not None and late > policies.START_TOLERANCE


def count(number: int | None, noun: str = "") -> str:
    """Format a number with its noun: `1 run`, `12,000 runs`, `2 processes`."""
    if number is None:
        return NOTHING
    return wording.count(number, noun) if noun else f"{number:,}"


def percent(share: float | None) -> str:
    """Format a share as a percentage. It is rounded down, so that only a complete share shows as 100 %."""
    if share is None:
        return NOTHING
    whole = int(share * 10_000) / 100
    return f"{whole:g} %"


def code_spans(text: str) -> Markup:
    """Show the parts of a docstring that stand in backticks as code."""
    parts = re.split(r"``?([^`]+)``?", text)
    return Markup().join(Markup("<code>{}</code>").format(part) if n % 2 else part for n, part in enumerate(parts))


def pretty(value: Any) -> str:
    """Format a value as indented JSON."""
    return json.dumps(value, indent=2, ensure_ascii=False)


@cache
def icon(name: str) -> Markup:
    """Return a Bootstrap icon as SVG. Screen readers skip it, so the page must also have a word or a label."""
    drawing = re.search(rf'<symbol [^>]*id="{re.escape(name)}"[^>]*>(.*?)</symbol>', ICONS.read_text(), re.DOTALL)
    if drawing is None:
        raise LookupError(f"there is no icon {name}")
    # inline, because a link into the icon file of 1 MB would load that file with every refresh
    return Markup(f'<svg class="bi" viewBox="0 0 16 16" aria-hidden="true">{drawing[1].strip()}</svg>')  # noqa: S704 - the package's own file


def strip(states: Sequence[str]) -> Markup:
    """Show the last outcomes of a task as small bars, oldest first. Bars of failed runs are taller."""
    bars = Markup("").join(map(_bar, states))
    text = ", ".join(states) or "no runs yet"
    return Markup('<span class="strip" role="img" aria-label="{}">{}</span>').format(text, bars)


@cache
def _bar(state: str) -> Markup:
    return Markup('<i class="{}"></i>').format(css_class(state))


@cache
def badge(state: str, kind: str = "") -> Markup:
    """Show a state as a word with its colour."""
    word = "Waiting" if state in {RunState.PENDING, RunState.QUEUED} else str(state).replace("_", " ").capitalize()
    return Markup('<span class="badge {}">{}</span>').format(kind or css_class(state), word)


def body_text(text: str) -> str:
    """Indent the body of a response if it is JSON."""
    try:
        return pretty(json.loads(text)).encode(errors="replace").decode()
    except (ValueError, RecursionError):
        return text


def error_kind(error: str, cause: str | None) -> str:
    """Return the part of an error that repeats: its cause, or else its text without IDs and times."""
    return cause or causes.failure_cause({"message": error}) or _ID.sub(_drop_id, error)


def _drop_id(word: re.Match[str]) -> str:
    return "" if any(map(str.isdigit, word[0])) else word[0]


def error_line(error: Mapping[str, Any]) -> str:
    """Return an error on one line that begins with the reason, because tables cut long lines.

    This is the status of a failed HTTP request, or the last line of a failed program.
    """
    message = error_pages.readable_message(error)
    text, is_answer = re.subn(r"^([A-Z]+ \S+) answered (\d+)", r"\2 from \1", message)
    return text if is_answer or error["type"] == "ProgramFailed" else f"{error['type']}: {message}"


def advice(message: str) -> Markup:
    """Return a message of Punctual for a page, with commands as code."""
    parts = re.split(r"`([^`\n]+)`", str(message))
    html = Markup()
    for position, part in enumerate(parts):
        html += Markup("<code>{}</code>").format(part) if position % 2 else part
    return html


def plain(value: Any) -> str:
    """Format a value on one line: text unchanged, None as a dash, everything else as JSON."""
    if value is None:
        return NOTHING
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


FILTERS = {
    "duration": duration,
    "lateness": lateness,
    "is_late": is_late,
    "count": count,
    "following_text": wording.following,
    "percent": percent,
    "advice": advice,
    "error_line": error_line,
    "error_location": tracebacks.innermost,
    "pretty": pretty,
    "code_spans": code_spans,
    "split_links": links.split,
    "masked": redaction.mask,
    "body_text": body_text,
    "readable_message": error_pages.readable_message,
    "tick_age": nodes.tick_age,
    "is_present": nodes.is_present,
}

TESTS = {
    "system": lambda task: task.target.startswith(SYSTEM_PREFIX),
    "manual": lambda task: manual.is_manual(task.schedule),
    "scheduled": lambda task: schedule_types.of(task.schedule).has_slots,
    "recurring": lambda task: schedule_types.of(task.schedule).is_recurring,
    "from_end": lambda task: schedule_types.of(task.schedule).counts_from_end,
}

GLOBALS = {"badge": badge, "icon": icon, "strip": strip, "time": time}
