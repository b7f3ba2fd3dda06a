"""The values of the placeholders with which a follower reads the run of its predecessor."""

import difflib
import json
import re
from contextlib import suppress
from typing import Any

from punctual import Cause, PermanentFailure
from punctual.execution import excerpts

RESULT = r"result(?:\.[^{}]+|:excerpt)?"

PATTERN = rf"caused_by\.(?:run|task|state|error|{RESULT})"

PREFIX = "caused_by."

NAMES = {"run": "run", "id": "run", "task": "task", "task_name": "task", "name": "task"}
NAMES |= {"state": "state", "status": "state", "error": "error", "result": "result"}
"""The words that people write after the prefix, and the placeholder that each means."""

REPLACED = re.compile("[\N{SYMBOL FOR NULL}\N{REPLACEMENT CHARACTER}]")
"""The characters that a result has in place of null bytes, and of bytes that are invalid in their encoding."""

NEARLY = re.compile(r"caused[-_ ]?by(?:\s*\.\s*(?P<name>\w*)(?P<path>.*))?", re.IGNORECASE)


class IncompleteResult(PermanentFailure, ValueError):
    """A placeholder reads a part that was not kept whole. Another attempt would get the same result."""


class _Number(str):
    """A number of a JSON text as it was written. A float would lose digits."""

    __slots__ = ()


def value(placeholder: str, cause: Cause | None) -> str:
    """Return the text for a placeholder such as `caused_by.result.rows`. Raise ValueError if it has no value."""
    if cause is None:
        raise ValueError(
            f"{{{{{placeholder}}}}} has no value, because no run of an upstream task caused this run."
            " Run the upstream task instead."
        )
    name = placeholder.removeprefix(PREFIX)
    if name.startswith("result"):
        return result_text(placeholder, cause.result, cause.task_name)
    error = f"{cause.error['type']}: {cause.error['message']}" if cause.error else ""
    return {"run": cause.id, "task": cause.task_name, "state": cause.state, "error": error}[name]


def result_text(placeholder: str, result: Any, task_name: str) -> str:
    """Return the text for a placeholder that reads a result. Raise ValueError if it has no value."""
    source, name, *path = placeholder.split(".")
    if name == "result:excerpt":
        return result if isinstance(result, str) else _to_json(excerpts.plain(result))
    try:
        return _read(excerpts.plain(result), path, task_name, source)
    except ValueError as exc:
        raise type(exc)(f"{{{{{placeholder}}}}} has no value. {exc}") from None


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


def _read(result: Any, path: list[str], task_name: str, source: str) -> str:
    """Return a part of a result. Raise ValueError if it is missing or incomplete."""
    path, suffix = _split_suffix(result, path, task_name)
    parts = path[:1] or excerpts.cut_parts(result)
    has_excerpt = excerpts.is_of_command(result) or excerpts.is_response(result)
    accepts_loss = has_excerpt and suffix == "excerpt" and len(path) == 1
    remedy = f" If a part is enough, write {{{{{source}.result.{parts[0]}:excerpt}}}}." if has_excerpt and parts else ""
    loss = excerpts.describe_cut(result, task_name, path[0] if path else None)
    if _is_kept_header(result, path):  # it is whole, even if other headers are missing
        path, loss = ["headers", path[1].lower(), *path[2:]], None
    if loss and not accepts_loss:
        raise IncompleteResult(loss + remedy)
    for depth in range(1, len(path)):  # a task in between may have returned a cut result inside its own
        inner_loss = excerpts.describe_cut(_find(result, path[:depth], task_name), task_name, path[depth])
        if inner_loss and suffix != "excerpt":
            raise IncompleteResult(inner_loss)
    found = _find(result, path, task_name)
    if suffix != "excerpt" and (inner_loss := excerpts.describe_inner_cut(found, task_name)):
        raise IncompleteResult(inner_loss)
    text = str(found) if isinstance(found, str) else _to_json(found)
    if has_excerpt and not accepts_loss and REPLACED.search(text) and _has_replaced_bytes(result):
        loss = f"The result of {task_name} had bytes that are no text. Send UTF-8 without null bytes, or use base64."
        raise IncompleteResult(loss + remedy)
    if excerpts.is_of_command(result) and path in (["stdout"], ["stderr"]):
        text = text.rstrip("\r\n")  # as in a shell's $(…)
    return text


def _split_suffix(result: Any, path: list[str], task_name: str) -> tuple[list[str], str | None]:
    """Return a path and its suffix. It has none if the result has a key that ends with the suffix."""
    key, colon, suffix = path[-1].rpartition(":") if path else ("", "", "")
    if colon and suffix in {"excerpt", "whole"}:  # `:whole` only states the default
        try:
            _find(result, path, task_name)
        except ValueError:
            return [*path[:-1], key], suffix
    return path, None


def _is_kept_header(result: Any, path: list[str]) -> bool:
    if not (excerpts.is_response(result) and len(path) > 1 and path[0] == "headers"):
        return False
    return isinstance(result["headers"], dict) and path[1].lower() in result["headers"]


def _find(result: Any, path: list[str], task_name: str) -> Any:
    for key in path:
        result = _part(result, key, task_name)
    return result


def _has_replaced_bytes(result: Any) -> bool:
    """Return whether a response or an output was not all text. An escape in a JSON text does not count."""
    return any(REPLACED.search(str(result.get(key))) for key in ("body", "stdout", "stderr"))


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
