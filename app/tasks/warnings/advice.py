"""Advice about a task that can run, but probably does not do what its author means."""

import difflib
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from itertools import islice
from typing import Any

from app import json_values, messages, redaction
from app.arguments import causes, placeholders, shell_scripts, shifts
from app.db import placeholder_texts
from app.models import Task
from app.tasks.warnings import script_warnings
from punctual import _time_limits, schedule_types

MAX_WARNINGS = 10

_ADDED_HEADERS = re.compile(
    r"user-agent|accept(-encoding)?|content-type|idempotency-key|trace(parent|state)|baggage|(punctual|webhook)-[\w-]+",
    re.IGNORECASE,
)
_BRACES = re.compile(r"\{\{([^{}]{1,100})\}\}")
_NEARLY_SHIFTED = re.compile(
    r"(?P<encoding>url:|json:)?(?P<name>[a-z_ -]{1,20}?)\s*(?P<shift>[+-]\s*[0-9][^:]*)(?P<format>:.+)?", re.IGNORECASE
)
_NEARLY = re.compile(
    r"(?P<name>task|run|attempt|(?:scheduled|planned)[-_ ]?(?:for|at))(?:[._](?:name|id))?\s*(?P<format>:.+)?"
    r"|secrets?\s*[.:]\s*(?P<secret>\w+)",
    re.IGNORECASE,
)


def warnings(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each probable mistake in the arguments."""
    arguments = placeholders.by_name(target, args, kwargs)
    found = [
        *_header_warnings(arguments.get("headers")),
        *_body_warnings(arguments.get("body"), arguments.get("headers")),
        *(warning for text in json_values.texts(arguments) for warning in _misspellings(text)),
    ]
    if target not in placeholders.ARGUMENTS:
        found += _unfilled_warnings(target, [list(args), dict(kwargs)])
    if redaction.contains_inner_mask([list(args), dict(kwargs)]):
        found.append(f"An argument has {redaction.MASK} in the place of a secret. Replace it with the actual value.")
    found += script_warnings.warnings(arguments.get("argv"))
    if shell_scripts.contains_name(arguments.get("argv")):
        found.append(f"The shell reads the name of the task as a part of its script. {shell_scripts.ADVICE}")
    return list(islice(dict.fromkeys(found), MAX_WARNINGS))


def _unfilled_warnings(target: str, values: list[Any]) -> Iterator[str]:
    for text in json_values.texts(values):
        for match in placeholders.PLACEHOLDER.finditer(text):
            source = "its environment" if "secret." in match[1] else "punctual.current_run()"
            yield (
                f"{target} gets {match[0][:100]} as text, because only URL calls and commands have placeholders."
                f" Let the function read the value from {source}."
            )


def uses_planned_for(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return any("planned_for" in text.lower() for text in json_values.texts(placeholders.by_name(target, args, kwargs)))


def time_limit_warnings(task: Task, target: Any | None) -> Iterator[str]:
    """Yield a sentence if a function's limit has grown since a task got its default timeout."""
    if target and task.timeout == task.default_timeout and (target.own_time_limit or 0) > task.timeout.total_seconds():
        yield f"{task.target} now declares a longer time limit. To use it, set timeout to {target.own_time_limit}."


def request_warnings(task: Task) -> Iterator[str]:
    """Yield a sentence if only one of the two timeouts of a URL call was raised."""
    if task.target != messages.HTTP_REQUEST:
        return
    given = task.kwargs.get("timeout", dict(enumerate(task.args)).get(_time_limits.TIMEOUT_POSITION))
    of_task = json_values.seconds_number(task.timeout)
    of_request: float = _time_limits.REQUEST_TIMEOUT
    margin: float = _time_limits.MARGIN
    if isinstance(given, int | float):
        of_request = given
        margin = max(given, _time_limits.REQUEST_TIMEOUT)  # the author knows both timeouts, and may leave room
        if given > of_task:
            yield f"The request may take {given:g} s, but the task's timeout stops it after {of_task} s. Raise timeout."
    if of_task != _time_limits.DEFAULT_TIMEOUT and of_task > of_request + margin:
        yield (
            f"The task's timeout is {of_task} s, but the request fails after {of_request:g} s."
            " To wait longer, set timeout in kwargs too."
        )


def notify_warnings(notify: Mapping[str, Any] | None, schedule: Mapping[str, Any]) -> Iterator[str]:
    if notify and notify.get("after_failures", 1) > 1 and schedule_types.of(schedule).is_one_time:
        yield "This task runs only once, so with after_failures above 1 nobody is notified of its failure."


def slow_after_warnings(notify: Mapping[str, Any] | None, timeout: timedelta, max_attempts: int) -> Iterator[str]:
    if not notify or not notify.get("slow_after"):
        return
    if max_attempts == 1 and notify["slow_after"] >= timeout.total_seconds():
        yield f"The timeout of {timeout.total_seconds():,.0f} s stops a run before slow_after. Raise the timeout."
    if notify["on"] and "late" not in notify["on"]:
        yield "Nobody is notified of a slow run. Add late to notify.on."


def _misspellings(text: str) -> Iterator[str]:
    for match in _BRACES.finditer(text):
        if placeholders.PLACEHOLDER.fullmatch(match[0]):
            is_constant = re.fullmatch("(url:|json:)?(scheduled|planned)_for[^:]*:[^%]+", match[1])
            if is_constant and match[0] != placeholder_texts.UNDERSCORE:
                yield f"The format in {match[0]} is sent as text. Use a format such as %Y-%m-%d or %H:%M."
        elif advice := _shift_advice(match[1].strip()):
            yield f"{match[0]} is sent as text. {advice}"
        elif nearly := _NEARLY.fullmatch(match[1].strip()) or _NEARLY.fullmatch(_without_typo(match[1].strip())):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{_corrected(nearly)}}}}}."
        elif cause := _corrected_cause(match[1].strip()):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{cause}}}}}."
        elif re.search(r"last[-_ ]?succ", match[1], re.IGNORECASE):
            yield f"{match[0]} is sent as text. Write {{{{last_success.planned_for}}}} or {{{{last_success.result}}}}."


def _shift_advice(text: str) -> str | None:
    if text.partition(":")[0].lower() == "yesterday":
        return "For the day before the slot, write {{planned_for-1d:%Y-%m-%d}}."
    shifted = _NEARLY_SHIFTED.fullmatch(text)
    if shifted is None:
        return None
    nearly = _NEARLY.fullmatch(shifted["name"]) or _NEARLY.fullmatch(_without_typo(shifted["name"]))
    if nearly is None or not _corrected(nearly).endswith("_for"):
        return None
    shift = shifted["shift"].replace(" ", "").lower()
    if not re.fullmatch(shifts.PATTERN, shift):
        return shifts.ADVICE
    corrected = f"{shifted['encoding'] or ''}{_corrected(nearly)}{shift}{shifted['format'] or ''}"
    return f"For the placeholder, write {{{{{corrected}}}}}."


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


def _header_warnings(headers: object) -> Iterator[str]:
    """Find a null that omits nothing. YAML reads a forgotten value as null."""
    pairs = headers.items() if isinstance(headers, dict) else ()
    for name, value in pairs:
        if value is None and not _ADDED_HEADERS.fullmatch(name):
            yield f"The header {name[:100]} has no value, so it is not sent. Give it a value, or remove it."


def _body_warnings(body: object, headers: object) -> Iterator[str]:
    if not body or not isinstance(body, str):
        return
    pairs = headers.items() if isinstance(headers, dict) else ()
    content_type = next((str(value).lower() for name, value in pairs if name.lower() == "content-type"), None)
    if content_type is None:
        yield "The body has no Content-Type, so the receiver may ignore it. Add this header, or use json."
        return
    quotes = position = 0
    for match in placeholders.PLACEHOLDER.finditer(body):
        name = match[1]
        quotes += re.sub(r"\\.", "", body[position : match.start()]).count('"')
        position = match.end()
        is_result = name.startswith("caused_by.result")
        is_any_text = is_result or name in {"task", "caused_by.task", "caused_by.error"} or name.startswith("secret.")
        is_json_itself = is_result and quotes % 2 == 0  # outside of a string
        has_offset = re.fullmatch("(scheduled|planned)_for[^:]*(:.*%z.*)?", name)
        if "x-www-form-urlencoded" in content_type and (is_any_text or has_offset):
            yield f"In a form, a + in {{{{{name}}}}} arrives as a space. Write {{{{url:{name}}}}}."
        elif "json" in content_type and is_any_text and not is_json_itself:
            yield f"A quote in {{{{{name}}}}} would break the JSON. Write {{{{json:{name}}}}}."
