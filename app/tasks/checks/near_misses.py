"""Warnings about a task that is valid, but probably does not do what its author means."""

import difflib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from sqlalchemy.orm import Session

from app import clock
from app.arguments import causes, placeholders, shell_scripts, shifts
from app.db import placeholder_texts
from app.models import Task
from app.tasks.checks import schedule_warnings, target_options

MAX_WARNINGS = 10

_BRACES = re.compile(r"\{\{([^{}]{1,100})\}\}")
_CAUSE = re.compile(rf"\{{\{{(url:|json:)?{causes.PATTERN}\}}\}}")
_OUTPUT = re.compile(r"\{\{((?:url:|json:)?caused_by\.result\.std(?:out|err))\}\}")
_WRONG_SUFFIX = re.compile(r"\{\{((?:url:|json:)?caused_by\.result\.std(?:out|err)):(?!whole\}\})")
_NEARLY_SHIFTED = re.compile(
    r"(?P<encoding>url:|json:)?(?P<name>[a-z_ -]{1,20}?)\s*(?P<shift>[+-]\s*[0-9][^:]*)(?P<format>:.+)?", re.IGNORECASE
)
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
    now = clock.now()
    saved = []
    for task in tasks:
        found = list(target_options.warnings(task.target, options[task.target], task.timeout, task.max_attempts))
        found += warnings(task.target, task.args, task.kwargs, task.schedule)
        found += _notify_warnings(task.notify, task.schedule)
        is_aware = _uses_planned_for(task.target, task.args, task.kwargs)
        found += schedule_warnings.of_task(session, task, now, uses_planned_for=is_aware)
        saved.append(Saved(task, found))
    return saved


def warnings(target: str, args: Sequence[Any], kwargs: Mapping[str, Any], schedule: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each probable mistake in the arguments."""
    arguments = placeholders.by_name(target, args, kwargs)
    found = [
        *_body_warnings(arguments.get("body"), arguments.get("headers")),
        *(warning for text in _texts(arguments) for warning in _misspellings(text)),
    ]
    if schedule.get("type") == "after":
        found += _excerpt_warnings(arguments)
    elif any(_CAUSE.search(text) for text in _texts(arguments)):
        found.append("Only a task with the schedule after has values for {{caused_by.…}}, so each run will fail.")
    if shell_scripts.contains_name(arguments.get("argv")):
        found.append(f"The shell reads the name of the task as a part of its script. {shell_scripts.ADVICE}")
    return list(islice(dict.fromkeys(found), MAX_WARNINGS))


def _excerpt_warnings(arguments: Mapping[str, Any]) -> Iterator[str]:
    for text in _texts(arguments):
        for name in _OUTPUT.findall(text):
            yield (
                f"If the output is long, {{{{{name}}}}} has only its start and its end."
                f" To fail the run instead, write {{{{{name}{causes.WHOLE}}}}}."
            )
        for name in _WRONG_SUFFIX.findall(text):
            yield f"{{{{{name}}}}} has an unknown suffix. Did you mean {{{{{name}{causes.WHOLE}}}}}?"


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
            is_constant = re.fullmatch("(url:|json:)?(scheduled|planned)_for[^:]*:[^%]+", match[1])
            if is_constant and match[0] != placeholder_texts.UNDERSCORE:
                yield f"The format in {match[0]} is sent as text. Use a format such as %Y-%m-%d or %H:%M."
        elif advice := _shift_advice(match[1].strip()):
            yield f"{match[0]} is sent as text. {advice}"
        elif nearly := _NEARLY.fullmatch(match[1].strip()) or _NEARLY.fullmatch(_without_typo(match[1].strip())):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{_corrected(nearly)}}}}}."
        elif cause := _corrected_cause(match[1].strip()):
            yield f"{match[0]} is sent as text. For the placeholder, write {{{{{cause}}}}}."


def _shift_advice(text: str) -> str | None:
    if text.partition(":")[0].lower() == "yesterday":
        return "For the day before the slot, write {{scheduled_for-1d:%Y-%m-%d}}."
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
