"""The form's fields for a URL, a command, a function in its own Python and a wait, and the arguments they stand for."""

import json
import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from app import errors, json_values
from app.arguments import placeholders
from app.messages import COMMAND, UPSTREAM_WAIT
from web.ui import form_values
from web.ui.fields import bodies, scripts

Texts = Mapping[str, Any]

REQUEST = "http.request"
TARGETS = {"url": REQUEST, "command": COMMAND, "function": COMMAND, "wait": UPSTREAM_WAIT}
METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS")

FIELDS = {
    "url": {"url": "url", "method": "method", "headers": "headers", "json": "body", "body": "body", "expect": "expect"},
    "command": {
        "argv": "command",
        "env": "env",
        "cwd": "cwd",
        "keep_daemons": "keep_daemons",
        "expect": "success_codes",
        "skip_on": "skip_codes",
    },
    "function": {"argv": "python", "env": "function_env", "cwd": "function_cwd", "call": "function"},
    "wait": {"tasks": "wait", "ahead": "ahead"},
}
"""The form field of each argument."""

_QUOTED = re.compile(r"""\\.|'[^']*+'|"(?:\\.|[^"\\])*+\"""", re.DOTALL)
_SHELL_SYNTAX = re.compile(r"[|&;<>`$*]|^\w+=|(?<!\S)~")


def arguments(what: str, texts: Texts) -> dict[str, Any]:
    """Return the `kwargs` for the typed fields. May raise Invalid."""
    read = {"url": _request, "command": _command, "function": _function, "wait": _wait}[what]
    return _without_defaults(read(texts))


def texts_of(target: str, args: list[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields for a task, or nothing unless they stand for exactly its arguments."""
    what = next((what for what, name in TARGETS.items() if name == target and not args), None)
    if what == "command" and placeholders.function_of(target, args, kwargs):
        what = "function"
    writers = {"url": _request_texts, "command": _command_texts, "function": _function_texts, "wait": _wait_texts}
    # arguments of any shape may be stored
    with suppress(errors.Invalid, LookupError, TypeError, AttributeError, ValueError):
        if what is not None:
            texts = writers[what](kwargs)
            stored = _without_defaults({name: value for name, value in kwargs.items() if name != "timeout"})
            stripped = [str(text) for name, text in texts.items() if name != "body"]
            is_typable = all(text == "\n".join(text.splitlines()).strip() for text in stripped)
            if is_typable and json_values.is_equal(arguments(what, texts), stored):
                return texts | {"what": what}
    return {}


def _without_defaults(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    defaults: tuple[tuple[str, Any], ...] = (
        ("method", "GET"),
        ("headers", {}),
        ("env", {}),
        ("expect", []),
        ("skip_on", []),
        ("cwd", ""),
        ("keep_daemons", False),
        ("body", ""),
    )
    kept = {name: value for name, value in kwargs.items() if value is not None and (name, value) not in defaults}
    if "call" in kept:
        kept["call"] = {name: value for name, value in kept["call"].items() if value not in ([], {})}
    return kept


def _request(texts: Texts) -> dict[str, Any]:
    url, body, statuses = texts["url"], texts["body"], texts["expect"].replace(",", " ").split()
    if not url:
        raise errors.Invalid(errors={"url": ["Enter the URL to call, such as https://example.com/reports."]})
    if texts["method"] not in METHODS:
        raise errors.Invalid(errors={"method": ["Choose one of them."]})
    if not all(re.fullmatch("[1-5][0-9][0-9]", status) for status in statuses):
        raise errors.Invalid(errors={"expect": ["Must be statuses such as 200, 404. Leave it empty for any 2xx."]})
    return {
        "url": url if "://" in url else f"https://{url}",
        "method": texts["method"],
        "headers": _pairs(texts["headers"], ":", "headers", "Accept: text/html"),
        "expect": [int(status) for status in statuses],
    } | bodies.arguments(texts["body_format"], body)


def header_lines(headers: Mapping[str, str | None]) -> str:
    """Return the text of the field. An omitted header is `-Name`, because `Name:` and `Name: null` send a value."""
    return "\n".join(f"-{name}" if value is None else f"{name}: {value}" for name, value in headers.items())


def _request_texts(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    content, text = kwargs.get("json"), kwargs.get("body") or ""
    if (body_format := bodies.text_format(text)) is None:
        raise errors.Invalid(errors={"body": ["It mixes line ends."]})
    return {
        "url": kwargs["url"],
        "method": kwargs.get("method", "GET"),
        "headers": header_lines(kwargs.get("headers") or {}),
        "body_format": body_format if text else "json",
        "body": text.replace("\r\n", "\n") if content is None else json.dumps(content, indent=2, ensure_ascii=False),
        "expect": ", ".join(map(str, kwargs.get("expect") or ())),
    }


def _command(texts: Texts) -> dict[str, Any]:
    try:
        argv = _argv(texts)
    except ValueError as exc:
        raise errors.Invalid(errors={"command": [f"{exc}."]}) from exc
    env = _pairs(texts["env"], "=", "env", "LANG=C")
    codes = {"expect": _exit_codes(texts, "success_codes"), "skip_on": _exit_codes(texts, "skip_codes")}
    return {"argv": argv, "env": env, "cwd": texts["cwd"], "keep_daemons": texts["keep_daemons"]} | codes


def _exit_codes(texts: Texts, field: str) -> list[int]:
    codes = texts[field].replace(",", " ").split()
    if not all(re.fullmatch("[0-9]{1,3}", code) for code in codes):
        raise errors.Invalid(errors={field: ["Must be exit codes such as 0, 24."]})
    return [int(code) for code in codes]


def _expansion(command: str) -> re.Match[str] | None:
    """Find a variable or command that a shell would replace, which it also does within double quotes."""
    active = _QUOTED.sub(lambda part: re.sub(r"\\.", "_", part[0]) if part[0][0] == '"' else "_", command)
    return re.search(r"\$[\w({]\w*|`", active)


def _argv(texts: Texts) -> list[str]:
    text = texts["command"]
    if not text:
        raise ValueError("Enter the command, such as df -h")
    if texts["in_shell"]:
        if placeholders.PLACEHOLDER.search(text):
            raise ValueError(
                'A shell would execute the text of a placeholder. Use "$PUNCTUAL_TASK", "$PUNCTUAL_RUN" or'
                ' "$PUNCTUAL_PLANNED_FOR", or put the placeholder into a variable'
            )
        return scripts.to_argv(texts)
    text = text.replace("\\\n", "")
    argv = shlex.split(text)
    unquoted = _QUOTED.sub("_", text)
    if "\n" in unquoted:
        raise ValueError("A script needs a shell. Tick “Run in a shell”, or continue a single command with a backslash")
    if syntax := _SHELL_SYNTAX.search(unquoted) or _expansion(text):
        raise ValueError(f"Only a shell understands {syntax[0]!r}. Tick “Run in a shell”, or put it in single quotes")
    return argv


def _command_texts(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "command": shlex.join(kwargs["argv"]),
        "in_shell": False,
        **scripts.texts_of(kwargs["argv"]),
        "env": _variable_lines(kwargs),
        "cwd": kwargs.get("cwd") or "",
        "keep_daemons": bool(kwargs.get("keep_daemons")),
        "success_codes": ", ".join(map(str, kwargs.get("expect") or ())),
        "skip_codes": ", ".join(map(str, kwargs.get("skip_on") or ())),
    }


def _variable_lines(kwargs: Mapping[str, Any]) -> str:
    return "\n".join(f"{name}={value}" for name, value in (kwargs.get("env") or {}).items())


def _function(texts: Texts) -> dict[str, Any]:
    if not texts["function"]:
        raise errors.Invalid(errors={"function": ["Enter the module and the function, such as app.jobs:nightly."]})
    try:
        argv = shlex.split(texts["python"])
    except ValueError as exc:
        raise errors.Invalid(errors={"python": [f"{exc}."]}) from exc
    if not argv:
        raise errors.Invalid(errors={"python": ["Enter your project's Python, such as .venv/bin/python."]})
    args = form_values.parse_json(texts["function_args"] or "[]", "function_args")
    if not isinstance(args, list):
        raise errors.Invalid(errors={"function_args": ["Must be an array."]})
    kwargs = form_values.parse_json(texts["function_kwargs"] or "{}", "function_kwargs")
    if not isinstance(kwargs, dict):
        raise errors.Invalid(errors={"function_kwargs": ["Must be an object."]})
    return {
        "argv": argv,
        "env": _pairs(texts["function_env"], "=", "function_env", "LANG=C"),
        "cwd": texts["function_cwd"],
        "call": {"function": texts["function"], "args": args, "kwargs": kwargs},
    }


def _function_texts(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    call = kwargs["call"]
    return {
        "function": call["function"],
        "python": shlex.join(kwargs["argv"]),
        "function_args": _json_text(call.get("args")),
        "function_kwargs": _json_text(call.get("kwargs"), indent=2),
        "function_env": _variable_lines(kwargs),
        "function_cwd": kwargs.get("cwd") or "",
    }


def _json_text(value: Any, indent: int | None = None) -> str:
    """Return JSON for a field. The form would turn the separators that Unicode has for lines into line breaks."""
    text = json.dumps(value, indent=indent, ensure_ascii=False) if value else ""
    return re.sub("[\x85\u2028\u2029]", lambda found: json.dumps(found[0])[1:-1], text)


def _wait(texts: Texts) -> dict[str, Any]:
    names = [line.strip() for line in texts["wait"].splitlines() if line.strip()]
    if not names:
        raise errors.Invalid(errors={"wait": ["Choose at least one task."]})
    ahead = texts["ahead"]
    return {"tasks": names, "ahead": int(ahead) if re.fullmatch("[0-9]{1,9}", ahead) else ahead or None}


def _wait_texts(kwargs: Mapping[str, Any]) -> dict[str, Any]:
    return {"wait": "\n".join(kwargs["tasks"]), "ahead": str(kwargs.get("ahead", ""))}


def _pairs(text: str, separator: str, field: str, example: str) -> dict[str, str | None]:
    pairs: dict[str, str | None] = {}
    for number, line in enumerate(text.split("\n"), 1):
        name, found, value = (part.strip() for part in line.partition(separator))
        if field == "headers" and not found and re.fullmatch(r"-\S+", name):
            name = name.removeprefix("-")
        elif line.strip() and not (name and found):
            raise errors.Invalid(errors={field: [f"Line {number} must look like {example}"]})
        if name in pairs:
            raise errors.Invalid(errors={field: [f"Line {number} repeats {name}. Join the values on one line."]})
        if name:
            pairs[name] = value if found else None
    return pairs
