"""Placeholders in the arguments of `http.request` and `shell.run`, such as `{{scheduled_for:%Y-%m-%d}}`."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Any
from urllib.parse import quote

from app import redaction, secrets
from app.arguments import causes, last_values, shell_scripts, shifts
from app.arguments.last_values import LastValues, RunWithValues
from app.outgoing import safe_http
from punctual import CurrentRun

ARGUMENTS: Mapping[str, Sequence[str]] = {
    "http.request": ("url", "method", "headers", "json", "body"),
    "shell.run": ("argv", "env", "cwd", "call"),
}
"""The targets with placeholders, and their first arguments by position."""

ESCAPE = "literal:"
"""`{{literal:task}}` stands for the text `{{task}}`."""

PLACEHOLDER = re.compile(
    r"\{\{((?:literal:)*(?:url:|json:)?"
    rf"(?:task|run|attempt|(?:scheduled|planned)_for(?:{shifts.PATTERN})?(?::[^{{}}]+)?"
    rf"|secret\.[^{{}}]+|{causes.PATTERN}|{last_values.PATTERN}))\}}\}}"
)

_LAST_VALUE = re.compile(rf"\{{\{{(?:url:|json:)?{last_values.PATTERN}\}}\}}")

ENCODINGS: Mapping[str, Callable[[str], str]] = {
    "url:": lambda value: quote(value, safe="*" if value == redaction.MASK else ""),
    "json:": lambda value: json.dumps(value)[1:-1],
}
"""Prefixes that encode a value, as in `{{url:task}}`."""

DIRECTIVES = frozenset("aAbBdfFGHIjmMpSTuUVwWyYzZ%")
"""The letters after `%` that are the same on each machine."""

SAMPLE_RUN = CurrentRun(id="", task_id="", task_name="", scheduled_for=datetime(2000, 1, 1, tzinfo=UTC))


def run_values(run: CurrentRun) -> dict[str, str]:
    """Return the description of a run that each target gets, by the names of the placeholders."""
    return {
        "task": run.task_name,
        "run": run.id,
        "scheduled_for": _format_time(run.scheduled_for),
        "planned_for": _format_time(run.planned_for),
        "attempt": str(run.attempt),
    }


def _format_time(time: datetime) -> str:
    return _format_with_offset(time, time.utcoffset())


@lru_cache(maxsize=64)  # with the offset, because times in different zones can be equal
def _format_with_offset(time: datetime, _offset: object) -> str:
    return time.isoformat(timespec="milliseconds" if time.microsecond else "seconds")


def by_name(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments that may contain placeholders."""
    names = ARGUMENTS.get(target, ())
    return dict(zip(names, args, strict=False)) | {name: kwargs[name] for name in names if name in kwargs}


def function_of(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str | None:
    """Return the function that a task calls with a project's own Python, or None for any other task."""
    match by_name(target, args, kwargs):
        case {"call": {"function": str(function)}}:
            return function
    return None


def check_name(name: str, target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise ValueError if a run would refuse to insert this name of its task."""
    arguments = by_name(target, args, kwargs)
    shell_scripts.check_name(arguments.get("argv"), name)
    if safe_http.CONTROL_CHARACTERS.search(name) and "{{task}}" in str(arguments.get("headers")):
        raise ValueError("A header cannot contain a name with a control character. Write {{url:task}} there.")


def find_errors(
    target: str, args: Sequence[Any], kwargs: Mapping[str, Any], known: Mapping[str, Sequence[str]] | None = None
) -> dict[str, Any]:
    """Return the errors in the placeholders of a task's arguments by field. `known` replaces this process's secrets."""
    arguments = by_name(target, args, kwargs)
    problems: dict[str, Any] = {}
    for name in arguments:
        try:
            _fill(target, arguments, name, SAMPLE_RUN, partial(_check_secret, known=known))
        except ValueError as exc:
            field = "url" if isinstance(exc, safe_http.UrlRefused) else name
            if field in kwargs:
                problems.setdefault("kwargs", {})[field] = [str(exc)]
            else:
                problems["args"] = sorted({*problems.get("args", ()), str(exc)})
    return problems


def used_secrets(target: str, arguments: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the name and the receiver of each secret that a run would insert."""
    used = []

    def note(name: str, receiver: str) -> str:
        used.append((name, receiver))
        return ""

    for name, value in arguments.items():
        if "secret." in str(value):
            with suppress(ValueError):  # `find_errors` reports these
                _fill(target, arguments, name, SAMPLE_RUN, note)
    return used


def uses_last_success(arguments: object) -> bool:
    return last_values.PREFIX in str(arguments) and bool(_LAST_VALUE.search(str(arguments)))


def fill(target: str, arguments: Mapping[str, Any], run: CurrentRun) -> dict[str, Any]:
    """Return a call's arguments with the values of this run.

    Raise ValueError, for example if a secret is missing. If they use the last success, raise Unread unless the run
    has its values, and Skip if that success has done the work of this run.
    """
    if not isinstance(run, RunWithValues) and uses_last_success(arguments):
        raise last_values.Unread
    return {name: _fill(target, arguments, name, run, secrets.reveal) for name in arguments}


def fill_hidden(target: str, arguments: Mapping[str, Any], run: CurrentRun) -> dict[str, Any]:
    """Like `fill`, but with a mask for each secret."""
    return {
        name: _fill(target, arguments, name, run, lambda *names: _check_secret(*names) or redaction.MASK)
        for name in arguments
    }


def fill_masked(url: str, run: CurrentRun) -> str:
    """Return the URL that a run has called, without secrets."""
    try:
        return str(_fill("http.request", {"url": url}, "url", run, lambda *_: redaction.MASK))
    except ValueError:  # the run failed for the same reason
        return url


def _fill(
    target: str, arguments: Mapping[str, Any], name: str, run: CurrentRun, reveal: Callable[[str, str], str]
) -> Any:
    def replace(match: re.Match[str]) -> str:
        if match[1].startswith(ESCAPE):
            return match[0].replace(ESCAPE, "", 1)
        encoding = next((prefix for prefix in ENCODINGS if match[1].startswith(prefix)), "")
        placeholder = match[1].removeprefix(encoding)
        key, _, format_text = placeholder.partition(":")
        if key.startswith("secret."):
            value = reveal(placeholder.removeprefix("secret."), _receiver(target, arguments, name))
        elif key.startswith(causes.PREFIX):
            # before a run exists, the placeholder stands for itself
            value = causes.value(placeholder, run.caused_by) if run.task_id else placeholder
        elif key.startswith(last_values.PREFIX):
            value = _last_value(placeholder, run, run.last if isinstance(run, RunWithValues) else None)
        else:
            value = _value_of_run(run, key, format_text)
        if encoding:
            value = ENCODINGS[encoding](value)
        if name != "url" or encoding == "url:":
            return value
        # keep the slashes of a date format, because the author of the URL wrote them to separate parts of its path
        is_date = format_text and ".result" not in key
        return quote(value, safe="/*" if is_date else "*")

    if name == "argv":
        shell_scripts.check_name(arguments[name], run.task_name)
        shell_scripts.check_causes(arguments[name])
    if name == "url" and "{{" in str(arguments[name]):
        safe_http.parse(arguments[name])  # placeholders cannot stand in the host
    return arguments[name] and _replace_all(arguments[name], replace)


def _value_of_run(run: CurrentRun, key: str, format_text: str) -> str:
    return _time_of(run, key, format_text) if "_for" in key else run_values(run)[key]


def _last_value(placeholder: str, run: CurrentRun, last: LastValues | None) -> str:
    if last is None:  # a check of its format, or a page: the value that a past run has seen is not stored
        _last_value(placeholder, run, LastValues(None, run.planned_for))
        return placeholder
    last.require_work(run)
    key, _, format_text = placeholder.removeprefix(last_values.PREFIX).partition(":")
    if key.startswith("result"):
        return last.result_text(placeholder, run.task_name)
    last.require_window(run)
    return _time_of(last, key, format_text)


def _time_of(source: CurrentRun | LastValues, key: str, format_text: str) -> str:
    if shift := shifts.SHIFTED.fullmatch(key):
        time = shifts.apply(getattr(source, shift["name"]), int(shift["count"]), shift["unit"])
    else:
        time = getattr(source, key)
    return _format_slot(time, format_text) if format_text else _format_time(time)


def _replace_all(value: Any, replace: Callable[[re.Match[str]], str]) -> Any:
    """Replace the placeholders in all strings of a value, but not in the keys of objects."""
    if isinstance(value, str):
        return PLACEHOLDER.sub(replace, value) if "{{" in value else value
    if isinstance(value, dict):
        return {key: _replace_all(inner, replace) for key, inner in value.items()}
    return [_replace_all(inner, replace) for inner in value] if isinstance(value, list) else value


def _format_slot(slot: datetime, format_text: str) -> str:
    for directive in re.findall("%(.?)", format_text, re.DOTALL):
        if directive not in DIRECTIVES:
            raise ValueError(f"Unknown format %{directive}. Use a format such as %Y-%m-%d or %H:%M.")
    return slot.strftime(format_text)


def _receiver(target: str, arguments: Mapping[str, Any], name: str) -> str:
    """Return who would receive a secret in this argument. Raise ValueError if no secret may stand there."""
    if target == "shell.run":
        if name == "call":
            raise ValueError("A function receives secrets only in env. Let it read them from os.environ.")
        if name != "env":
            raise ValueError(
                "Programs receive secrets only in env, because other users of the machine see their arguments."
            )
        return secrets.SHELL
    # a server may pass a request on to the host that this header names
    headers = arguments.get("headers")
    if isinstance(headers, dict) and any(header.lower() == "host" for header in headers):
        raise ValueError("A request with a secret cannot have the header Host.")
    return safe_http.origin(str(arguments.get("url")))


def _check_secret(name: str, receiver: str, known: Mapping[str, Sequence[str]] | None = None) -> str:
    secrets.check_receiver(name, receiver, known)
    return ""
