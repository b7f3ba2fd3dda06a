"""Warnings about a task that is valid, but probably does not do what its author means."""

import difflib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import Any

from sqlalchemy.orm import Session

from app import schedules
from app.arguments import causes, placeholders, shell_scripts
from app.json_values import format_time
from app.models import Task
from app.schedules import timezones
from app.tasks.calendars import calendars
from app.tasks.checks import target_options

MAX_WARNINGS = 10

_BRACES = re.compile(r"\{\{([^{}]{1,100})\}\}")
_CAUSE = re.compile(rf"\{{\{{(url:|json:)?{causes.PATTERN}\}}\}}")
_NEARLY = re.compile(
    r"(?P<name>task|run|attempt|(?:scheduled|planned)[-_ ]?(?:for|at))(?:[._](?:name|id))?\s*(?P<format>:.+)?"
    r"|secrets?\s*[.:]\s*(?P<secret>\w+)",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class Saved:
    """A task that was just saved, with the warnings about it."""

    task: Task
    warnings: list[str]


def of_tasks(session: Session, tasks: Sequence[Task]) -> list[Saved]:
    """Return each task with its warnings."""
    options = target_options.read(session, (task.target for task in tasks))
    saved = []
    for task in tasks:
        found = list(target_options.warnings(task.target, options[task.target], task.timeout, task.max_attempts))
        found += warnings(task.target, task.args, task.kwargs, task.schedule)
        found += _notify_warnings(task.notify, task.schedule)
        is_aware = _uses_planned_for(task.target, task.args, task.kwargs)
        found += calendars.warnings_of(session, task.schedule, uses_planned_for=is_aware)
        saved.append(Saved(task, found))
    return saved


def of_items(session: Session, items: Sequence[Mapping[str, Any]]) -> dict[str, list[str]]:
    """Return the warnings about the tasks of an import by name, for those that have any."""
    options = target_options.read(session, (item["target"] for item in items))
    by_name = {}
    for item in items:
        target = item["target"]
        found = list(target_options.warnings(target, options[target], item["timeout"], item["retry"]["max_attempts"]))
        found += warnings(target, item["args"], item["kwargs"], item["schedule"])
        found += _notify_warnings(item["notify"], item["schedule"])
        is_aware = _uses_planned_for(target, item["args"], item["kwargs"])
        found += calendars.warnings_of(session, item["schedule"], uses_planned_for=is_aware)
        if found:
            by_name[item["name"]] = found
    return by_name


def dropped_parts(before: Mapping[str, Any], sent: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return a warning if a change has removed parts of a schedule that the client did not mention."""
    parts = {"timezone": "UTC", "also": None, "calendar": None}
    if after.get("calendar"):  # otherwise these are gone with the calendar
        parts |= {"on_closed": "skip", "working_day": None}
    dropped = []
    for name, default in parts.items():
        value = before.get(name, default)
        if name not in sent and value not in (default, after.get(name)):
            dropped.append(f"{name} {'; '.join(value) if isinstance(value, list) else value}")
    return [f"The schedule no longer has: {', '.join(dropped)}."] if dropped else []


def lost_skips(before: Mapping[str, str] | None, task: Task, now: datetime) -> list[str]:
    """Return a warning if a change has removed coming skips. `before` is the earlier value of `task.skips`."""
    old, new = _coming_slots(before, now), _coming_slots(task.skips, now)
    count = len(old) - len(new)
    if count <= 0:
        return []
    advice = "To leave out a run of the new schedule, skip it again."
    if count == 1 and new <= old:  # otherwise skips have moved, and their slots do not show which one is lost
        return [f"The skip of {format_time(min(old - new))} no longer applies. {advice}"]
    return [f"{count} of {len(old)} skips no longer {'applies' if count == 1 else 'apply'}. {advice}"]


def _coming_slots(skips: Mapping[str, str] | None, now: datetime) -> set[datetime]:
    return {slot for slot in map(datetime.fromisoformat, skips or ()) if slot > now}


def warnings(target: str, args: Sequence[Any], kwargs: Mapping[str, Any], schedule: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each probable mistake in the arguments and the schedule."""
    arguments = placeholders.by_name(target, args, kwargs)
    found = [
        *schedules.zone_warnings(timezones.find(schedule.get("timezone") or "UTC") or "UTC"),
        *_body_warnings(arguments.get("body"), arguments.get("headers")),
        *(warning for text in _texts(arguments) for warning in _misspellings(text)),
    ]
    if schedule.get("type") != "after" and any(_CAUSE.search(text) for text in _texts(arguments)):
        found.append("Only a task with the schedule after has values for {{caused_by.…}}, so each run will fail.")
    if shell_scripts.contains_name(arguments.get("argv")):
        found.append(f"The shell reads the name of the task as a part of its script. {shell_scripts.ADVICE}")
    return list(islice(dict.fromkeys(found), MAX_WARNINGS))


def _uses_planned_for(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return any("planned_for" in text.lower() for text in _texts(placeholders.by_name(target, args, kwargs)))


def _notify_warnings(notify: Mapping[str, Any] | None, schedule: Mapping[str, Any]) -> Iterator[str]:
    if notify and notify.get("after_failures", 1) > 1 and schedule.get("type") in {"now", "once"}:
        yield "This task runs only once, so with after_failures above 1 nobody is notified of its failure."


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from _texts(inner)


def _misspellings(text: str) -> Iterator[str]:
    for match in _BRACES.finditer(text):
        if placeholders.PLACEHOLDER.fullmatch(match[0]):
            if re.fullmatch("(url:|json:)?(scheduled|planned)_for:[^%]+", match[1]):
                yield f"The format in {match[0]} is sent as text. Use a format such as %Y-%m-%d or %H:%M."
        elif nearly := _NEARLY.fullmatch(match[1].strip()) or _NEARLY.fullmatch(_without_typo(match[1].strip())):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{_corrected(nearly)}}}}}."
        elif cause := _corrected_cause(match[1].strip()):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{cause}}}}}."


def _corrected_cause(text: str) -> str | None:
    encoding = next((prefix for prefix in placeholders.ENCODINGS if text.startswith(prefix)), "")
    corrected = causes.corrected(text.removeprefix(encoding).strip())
    return corrected and encoding + corrected


def _without_typo(text: str) -> str:
    word = re.split("[.:]", text)[0]
    similar = difflib.get_close_matches(
        word.lower(), ("task", "attempt", "scheduled_for", "planned_for", "secret"), cutoff=0.8
    )
    return similar[0] + text.removeprefix(word) if similar else text


def _corrected(nearly: re.Match[str]) -> str:
    if nearly["secret"]:
        return f"secret.{nearly['secret']}"
    name = nearly["name"].lower()
    time = next((word for word in ("scheduled", "planned") if name.startswith(word)), None)
    return f"{time}_for{nearly['format'] or ''}" if time else name


def _body_warnings(body: object, headers: object) -> Iterator[str]:
    if not body or not isinstance(body, str):
        return
    pairs = headers.items() if isinstance(headers, dict) else ()
    content_type = next((str(value).lower() for name, value in pairs if name.lower() == "content-type"), None)
    if content_type is None:
        yield "The body has no Content-Type, so the receiver may ignore it. Add this header, or use json."
        return
    for name in placeholders.PLACEHOLDER.findall(body):
        is_any_text = name == "task" or name.startswith("secret.")
        has_offset = re.fullmatch("(scheduled|planned)_for(:.*%z.*)?", name)
        if "x-www-form-urlencoded" in content_type and (is_any_text or has_offset):
            yield f"In a form, a + in {{{{{name}}}}} arrives as a space. Write {{{{url:{name}}}}}."
        elif "json" in content_type and is_any_text:
            yield f"A quote in {{{{{name}}}}} would break the JSON. Write {{{{json:{name}}}}}."
