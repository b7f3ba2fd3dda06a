"""Results of which Punctual has kept only a part."""

import sys
from collections.abc import Callable
from typing import Any

from punctual.exceptions import PermanentFailure
from punctual.execution import results

NOTE_KEYS = frozenset({"truncated", "size", "start"})
"""The keys of the note that `results.truncate` stores in place of a result."""

NOTE = ""
"""The name of the cut part if that note has replaced the whole result."""

LIMITS = {
    NOTE: f"{results.MAX_RESULT // 1024} KiB and 200 levels of a result",
    "body": "16,384 characters of a response's body",
    "headers": "8 KiB of a response's headers",
    "stdout": "16,384 characters of a command's stdout",
    "stderr": "16,384 characters of a command's stderr",
}
"""The parts of results that may be cut, and how much is kept of each."""

PRINTERS = ("json.encoder", "pprint", "dataclasses", "celery.utils.saferepr", "punctual.execution.json_forms")
"""Modules that may read a cut result, because they log or return it together with its flags."""


def _guard(method: Callable[..., Any], *, reads: str) -> Any:
    """Wrap a method of `dict` that reads one `value`, all `values`, or only `keys`."""

    def guarded(self: "Excerpt", *args: Any) -> Any:
        key = args[0] if args else None
        for part, loss in list(self.losses.items()):
            flag = f"{part}_truncated" if part else "truncated"
            is_read = part == NOTE or reads == "values" or (reads == "value" and key == part)
            if key == flag:
                self.losses.pop(part, None)
            # by the caller, because `json.dumps` calls `items` just as a function's own loop does
            elif is_read and sys._getframe(1).f_globals.get("__name__") not in PRINTERS:  # noqa: SLF001
                remedy = f"call result.excerpt({part or 'start'!r}), or check result.get({flag!r}) first"
                raise PermanentFailure(f"{loss} If a part is enough, {remedy}.")
        return method(self, *args)

    return guarded


class Excerpt(dict[str, Any]):
    """A result that may be cut. Reading a cut part raises PermanentFailure until the function has read its flag."""

    def __init__(self, result: Any = (), task_name: str = "the upstream task") -> None:
        super().__init__(result)
        kept = plain(self)
        self.losses = {part: describe_cut(kept, task_name, part) for part in cut_parts(kept)}

    def excerpt(self, key: str | None = None) -> Any:
        """Return a part as it was kept, or all parts."""
        return plain(self) if key is None else super().__getitem__(key)

    def __str__(self) -> str:
        if NOTE in self.losses and str(self.excerpt("start")).startswith('"'):  # the function expects that text
            raise PermanentFailure(f"{self.losses[NOTE]} If a part is enough, call result.excerpt('start').")
        return repr(self)

    __getitem__, get = _guard(dict.__getitem__, reads="value"), _guard(dict.get, reads="value")
    pop, setdefault = _guard(dict.pop, reads="value"), _guard(dict.setdefault, reads="value")
    items, values = _guard(dict.items, reads="values"), _guard(dict.values, reads="values")
    popitem = _guard(dict.popitem, reads="values")
    keys, __contains__ = _guard(dict.keys, reads="keys"), _guard(dict.__contains__, reads="keys")
    __len__, __reversed__ = _guard(dict.__len__, reads="keys"), _guard(dict.__reversed__, reads="keys")
    __iter__ = _guard(dict.__iter__, reads="keys")  # also makes `dict()`, `**` and `copy()` call `__getitem__`

    def __bool__(self) -> bool:
        return super().__len__() > 0

    def __reduce__(self) -> Any:
        return (Excerpt, (plain(self),), vars(self)) if self.losses else (dict, (plain(self),))


def mark(result: Any, task_name: str) -> Any:
    """Return a result as an Excerpt if it is cut, or if that depends on the length of an output or a response."""
    if is_response(result) or is_of_command(result) or _is_note(result):
        return Excerpt(result, task_name)
    return _mark_inner(result, task_name)


def _mark_inner(value: Any, task_name: str) -> Any:
    """Mark the cut results that a task in between has returned inside its own."""
    if cut_parts(value):
        return Excerpt(value, task_name)
    if isinstance(value, dict):
        return {key: _mark_inner(item, task_name) for key, item in value.items()}
    return [_mark_inner(item, task_name) for item in value] if isinstance(value, list) else value


def describe_inner_cut(value: Any, task_name: str) -> str | None:
    """Return why a plain value, or a result inside it, is incomplete. Return None if all are whole."""
    if not isinstance(value, dict | list):
        return None
    items = value.values() if isinstance(value, dict) else value
    losses = (describe_inner_cut(item, task_name) for item in items)
    return describe_cut(value, task_name) or next(filter(None, losses), None)


def plain(result: Any) -> Any:
    """Return a result whose cut parts can be read."""
    if isinstance(result, dict):
        return {key: plain(item) for key, item in dict.items(result)}
    return [plain(item) for item in result] if isinstance(result, list) else result


def describe_cut(result: Any, task_name: str, key: str | None = None) -> str | None:
    """Return why a plain result, or its part `key`, is incomplete. Return None if it is whole."""
    parts = [part for part in cut_parts(result) if part == NOTE or key in {None, part}]
    if not parts:
        return None
    reason = f"Punctual keeps at most {LIMITS[parts[0]]}"
    headers = result.get("headers")
    if parts[0] == "body" and isinstance(headers, dict) and "content-encoding" in headers:
        reason += ", or because the compressed body ended early"
    return (
        f"The result of {task_name} is incomplete, because {reason}."
        " Store large data elsewhere, and pass on its address."
    )


def is_response(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() >= {"status", "headers", "body"}


def is_of_command(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() >= {"code", "stdout", "stdout_truncated"}


def _is_note(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() == NOTE_KEYS and result["truncated"] is True


def cut_parts(result: Any) -> list[str]:
    if is_response(result) or is_of_command(result):
        return [key for key in LIMITS if result.get(f"{key}_truncated") is True]
    return [NOTE] if _is_note(result) else []
