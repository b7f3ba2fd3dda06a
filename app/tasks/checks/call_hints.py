"""Errors that lead to projects or to `call`, if a user seems to mean a function in a project's own Python."""

import json
from collections.abc import Mapping
from typing import Any

from app import redaction
from app.arguments import placeholders
from app.messages import COMMAND
from app.models import Task

EXAMPLE = {
    "argv": [".venv/bin/python"],
    "cwd": "/srv/shop",
    "call": {"function": "app.jobs:nightly", "args": [], "kwargs": {"region": "eu"}},
}


def for_target(target: str) -> str:
    """Return the advice for an unknown target that has the form MODULE:NAME."""
    return (
        f"To call this function with your project's own Python, run `punctual projects set NAME --allow {target}` on"
        f" the worker, and use the target NAME/{target} (docs/guides/own-python.md)."
    )


def stored_form(task: Task) -> dict[str, Any] | None:
    """Return the arguments of a task by name, or None unless it calls a function."""
    if placeholders.function_of(task.target, task.args, task.kwargs) is None:
        return None
    return placeholders.by_name(task.target, task.args, task.kwargs)


def add_whole_form(
    problems: dict[str, Any], kwargs: Mapping[str, Any], stored: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Extend the errors in the names of `shell.run`'s arguments, if these may be meant for a function."""
    is_call = stored is not None or "call" in kwargs
    has_unknown_names = not kwargs.keys() <= set(placeholders.ARGUMENTS[COMMAND])
    may_be_call = has_unknown_names and "python" in str(kwargs.get("argv"))
    if not problems or not (is_call or may_be_call):
        return problems
    form = json.dumps(redaction.mask(stored or EXAMPLE), ensure_ascii=False)
    messages = problems.get("args") or list(problems["kwargs"].values())[-1]
    advice = "A function's arguments go into call, as with `--call MODULE:NAME`."
    messages[-1] += f" {advice} The whole form of kwargs is {form}"
    return problems
