"""Which values `http.request` and `shell.run` accept. Saved tasks and executed runs are checked by the same rules."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from app import settings
from app.outgoing import safe_http
from punctual.execution import project_targets

Arguments = Mapping[str, Any]
Errors = Iterator[tuple[str, str]]
"""Pairs of an argument's name and the error in its value."""

MAX_TIMEOUT = 86_400

EXIT_CODES = range(256)

RESERVED_HEADERS = re.compile(r"idempotency-key|webhook-(id|timestamp|signature)", re.IGNORECASE)
"""Headers that identify and sign the run. A task cannot set them."""

FUNCTION = re.compile(r"^[\w-]++(\.[\w-]++)*+:(?!\d)\w++(\.\w++)*+")
"""The function of a call: a module, and the path of an attribute."""

EXAMPLE_CALL = '{"function": "app.jobs:nightly", "kwargs": {"region": "eu"}}'


def find_errors(
    target: str, names: Sequence[str], args: Sequence[Any], kwargs: Arguments, *, allows_private: bool = False
) -> dict[str, Any]:
    """Return the errors in the values of a task's arguments by field. `names` are the arguments by position."""
    allows_private = allows_private or settings.load().PUNCTUAL_HTTP_ALLOW_PRIVATE
    arguments = {**dict(zip(names, args, strict=False)), **kwargs}
    problems: dict[str, Any] = {}
    for name, message in _errors(target, arguments, allows_private=allows_private):
        if name in kwargs:
            problems.setdefault("kwargs", {}).setdefault(name, []).append(message)
        else:
            problems.setdefault("args", []).append(message)
    return problems


def _errors(target: str, arguments: Arguments, *, allows_private: bool) -> Errors:
    if target == "http.request":
        errors = dict(request_errors(arguments))
        yield from errors.items()
        if "url" not in errors:
            yield from _url_errors(arguments["url"], allows_private=allows_private)
        if not errors:
            yield from _sending_errors(arguments)
    elif target == "shell.run":
        yield from program_errors(arguments)


def _sending_errors(arguments: Arguments) -> Errors:
    """Yield the errors for which the HTTP client would refuse each run."""
    try:
        safe_http.check_method(arguments.get("method", "GET"))
    except ValueError as exc:
        yield "method", str(exc)
    headers, content = arguments.get("headers") or {}, request_content(arguments.get("json"), arguments.get("body"))
    headers = safe_http.sent_headers(headers)
    if b"{{" in content:  # only a run knows the length
        headers = {name: value for name, value in headers.items() if name.lower() != "content-length"}
    try:
        safe_http.omitted_headers(arguments.get("headers") or {})
        safe_http.check_headers(without_length(headers, content))
    except ValueError as exc:
        yield "headers", str(exc)


def request_content(json: object, body: str | None) -> bytes:
    """Return the exact bytes that are sent and signed."""
    return (body or "").encode() if json is None else safe_http.encode(json)


def without_length(headers: Mapping[str, str], content: bytes) -> dict[str, str]:
    """Remove a correct Content-Length, because the client sets it. The client rejects any that remains."""
    correct = ("content-length", str(len(content)))
    return {name: value for name, value in headers.items() if (name.lower(), value.strip()) != correct}


def _url_errors(url: str, *, allows_private: bool) -> Errors:
    """Check the URL as far as possible without its placeholders and DNS."""
    try:
        host = safe_http.parse(url).host
        if not allows_private:
            safe_http.check_host(host)
    except safe_http.UrlRefused as exc:
        yield "url", str(exc)


def request_errors(arguments: Arguments) -> Errors:
    """Yield the errors in the arguments of `http.request`, except in the content of the URL."""
    headers, expect, timeout = arguments.get("headers"), arguments.get("expect"), arguments.get("timeout", 1)
    for name in ("url", "method"):
        if not isinstance(arguments.get(name, ""), str):
            yield name, f"{name} must be a string."
    if not isinstance(arguments.get("body"), str | None):
        yield "body", "body must be a string; use json for an object."
    elif arguments.get("json") is not None and arguments.get("body") is not None:
        yield "body", "Use json or body, not both."
    if expect is not None and not (isinstance(expect, list) and all(isinstance(status, int) for status in expect)):
        yield "expect", "expect must be an array of statuses, such as [200, 404]."
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not 0 < timeout <= MAX_TIMEOUT:
        yield "timeout", f"timeout must be a number of seconds above 0 and at most {MAX_TIMEOUT}."
    if isinstance(headers, dict):
        headers = safe_http.sent_headers(headers)
    if headers is not None and not _is_object_of_strings(headers):
        yield "headers", 'headers must be an object of strings, such as {"Accept": "text/html"}.'
    elif reserved := [name for name in headers or () if RESERVED_HEADERS.fullmatch(name)]:
        yield "headers", f"headers must not contain {', '.join(reserved)}: Punctual sets it."


def management_errors(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the errors of a project's management command. Its run also finds shortened options."""
    if not project_targets.command_of(target.partition("/")[2]):
        return {}
    refused, message = project_targets.REFUSED_OPTIONS, [project_targets.OPTIONS_REFUSAL]
    if any(str(each).partition("=")[0] == f"--{name}" for each in args for name in refused):
        return {"args": message}
    return {"kwargs": {name: message}} if (name := next(filter(kwargs.__contains__, refused), None)) else {}


def program_errors(arguments: Arguments) -> Errors:
    """Yield the errors in the arguments of `shell.run`."""
    argv, env = arguments.get("argv"), arguments.get("env")
    if not isinstance(argv, list) or not all(isinstance(word, str) for word in argv) or not argv or not argv[0]:
        yield "argv", 'argv must be an array of strings such as ["ls", "-l"]; no shell interprets it.'
    if env is not None and not _is_object_of_strings(env):
        yield "env", 'env must be an object of strings, such as {"LANG": "C"}.'
    elif any("=" in name for name in env or ()):
        yield "env", 'A name in env must not contain "=". Write {"LANG": "C"}.'
    if not isinstance(arguments.get("cwd"), str | None):
        yield "cwd", "cwd must be a string."
    if problem := _call_problem(arguments.get("call")):
        yield "call", problem
    keep_daemons = arguments.get("keep_daemons", False)
    if not isinstance(keep_daemons, bool) or (keep_daemons and arguments.get("call")):
        yield "keep_daemons", "keep_daemons must be true or false, and false with call."
    yield from _exit_code_errors(arguments)


def _exit_code_errors(arguments: Arguments) -> Errors:
    given = {name: arguments[name] for name in ("expect", "skip_on") if arguments.get(name) is not None}
    for name, codes in given.items():
        if not isinstance(codes, list) or not all(type(code) is int and code in EXIT_CODES for code in codes):
            yield name, f"{name} must be an array of exit codes from 0 to 255, such as [0, 24]."
            return
        if codes and arguments.get("call"):
            yield name, f"A call has no {name}. Let its function return, or raise punctual.Skip."
            return
    if given.get("expect") == []:
        yield "expect", "expect needs at least one exit code. Leave it out for [0]."
    elif shared := set(given.get("expect", [0])) & set(given.get("skip_on", ())):
        yield "skip_on", f"The exit code {min(shared)} cannot be both a success and a skip. Remove it from one list."


def _call_problem(call: object) -> str | None:
    if call is None:
        return None
    if not isinstance(call, dict) or not call.keys() <= {"function", "args", "kwargs"}:
        return f"call must be an object with only function, args and kwargs, such as {EXAMPLE_CALL}."
    function = call.get("function")
    if not isinstance(function, str) or not FUNCTION.fullmatch(function):
        limit = ", without placeholders" if "{{" in str(function) else ""
        return f"The function must have the form MODULE:NAME, with a colon as in app.jobs:nightly{limit}."
    if not isinstance(call.get("args", []), list):
        return "The args of a call must be an array."
    if not isinstance(call.get("kwargs", {}), dict):
        return "The kwargs of a call must be an object."
    return None


def _is_object_of_strings(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(inner, str) for inner in value.values())
