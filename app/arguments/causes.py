"""The values of the placeholders with which a follower reads the run of its predecessor."""

import difflib
import json
import re
from contextlib import suppress
from typing import Any

from punctual import Cause
from punctual.execution import excerpts

PATTERN = r"caused_by\.(?:run|task|state|error|result(?:\.[^{}]+)?)"

PREFIX = "caused_by."

NAMES = {"run": "run", "id": "run", "task": "task", "task_name": "task", "name": "task"}
NAMES |= {"state": "state", "status": "state", "error": "error", "result": "result"}
"""The words that people write after the prefix, and the placeholder that each means."""

REPLACED = re.compile("[\N{SYMBOL FOR NULL}\N{REPLACEMENT CHARACTER}]")
"""The characters that a result has in place of null bytes, and of bytes that are invalid in their encoding."""

NEARLY = re.compile(r"caused[-_ ]?by(?:\s*\.\s*(?P<name>\w*)(?P<path>.*))?", re.IGNORECASE)


class _Number(str):
    """A number of a JSON text as it was written. A float would lose digits."""

    __slots__ = ()


def value(placeholder: str, cause: Cause | None) -> str:
    """Return the text for a placeholder such as `caused_by.result.rows`. Raise ValueError if it has no value."""
    if cause is None:
        raise ValueError(
            f"{{{{{placeholder}}}}} has no value, because no run of a predecessor caused this run."
            " Run the predecessor instead."
        )
    name, *path = placeholder.removeprefix(PREFIX).split(".")
    if name != "result":
        error = f"{cause.error['type']}: {cause.error['message']}" if cause.error else ""
        return {"run": cause.id, "task": cause.task_name, "state": cause.state, "error": error}[name]
    try:
        found = _find(cause, path)
    except ValueError as exc:
        raise ValueError(f"{{{{{placeholder}}}}} has no value. {exc}") from None
    text = str(found) if isinstance(found, str) else _to_json(found)
    if REPLACED.search(text) and _has_replaced_bytes(cause.result):
        raise ValueError(
            f"{{{{{placeholder}}}}} has no value. The result of {cause.task_name} had bytes that are no text."
            " Send UTF-8 without null bytes, or use base64."
        )
    return text


def corrected(text: str) -> str | None:
    """Return the placeholder that a misspelt one probably means, or None if it does not resemble one of these."""
    word = text.partition(".")[0].rstrip()
    if difflib.get_close_matches(word.lower(), ["caused_by"], cutoff=0.8):
        text = "caused_by" + text.removeprefix(word)
    nearly = NEARLY.fullmatch(text)
    if nearly is None:
        return None
    written = nearly["name"] or "result"
    path = re.sub(r"\[['\"]?([^\[\]'\"]*)['\"]?\]", r".\1", nearly["path"] or "").strip()
    similar = difflib.get_close_matches(written.lower(), NAMES, cutoff=0.8)
    if not similar:  # probably a key of the result
        return f"{PREFIX}result.{written}{path}"
    name = NAMES[similar[0]]
    return f"{PREFIX}result{path}" if name == "result" and path.startswith(".") else PREFIX + name


def _find(cause: Cause, path: list[str]) -> Any:
    """Return a part of the result. Raise ValueError if it is missing or incomplete."""
    found = cause.result
    if isinstance(found, excerpts.Excerpt) and (found.is_note or not path):
        raise found.error()
    if excerpts.is_response(found) and path[:1] == ["headers"] and len(path) > 1:
        headers = dict.get(found, "headers")
        # a header that was kept is whole, even if others are missing
        if isinstance(headers, dict) and path[1].lower() in headers:
            found, path = headers, [path[1].lower(), *path[2:]]
    for key in path:
        found = _part(found, key, cause.task_name)
    if excerpts.is_of_command(cause.result) and path in (["stdout"], ["stderr"]) and isinstance(found, str):
        return found.rstrip("\r\n")  # as in a shell's $(…)
    return found


def _has_replaced_bytes(result: Any) -> bool:
    """Return whether a response or an output was not all text. An escape in a JSON text does not count."""
    if not (excerpts.is_response(result) or excerpts.is_of_command(result)):
        return False
    return any(REPLACED.search(str(dict.get(result, key))) for key in ("body", "stdout", "stderr"))


def _part(whole: Any, key: str, task_name: str) -> Any:
    """Return a part of an object or array. These may be JSON in a text, such as the body of a response."""
    if type(whole) is str:
        try:
            whole = json.loads(whole.removeprefix("\ufeff"), parse_int=_Number, parse_float=_Number)
        except (ValueError, RecursionError) as exc:
            raise ValueError(f"The text before {key!r} in the result of {task_name} is not JSON: {exc}.") from None
    if isinstance(whole, dict):
        with suppress(KeyError):
            return whole[key]
    if isinstance(whole, list):
        with suppress(IndexError, ValueError):
            return whole[int(key)]
    raise ValueError(f"The result of {task_name} lacks {key!r}.")


def _to_json(value: Any) -> str:
    if isinstance(value, _Number):
        return str(value)
    if isinstance(value, list):
        return "[" + ", ".join(map(_to_json, value)) + "]"
    if isinstance(value, dict):
        members = [f"{_to_json(key)}: {_to_json(inner)}" for key, inner in value.items()]
        return "{" + ", ".join(members) + "}"
    return json.dumps(value, ensure_ascii=False)
