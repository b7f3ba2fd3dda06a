"""Describe the signature of a target, so that Punctual can check arguments and show a form for them."""

import inspect
from collections.abc import Callable
from typing import Any


def describe_task(task: Any) -> tuple[str, list[dict[str, Any]] | None]:
    """Describe the arguments that Celery accepts for a task. The parameters are None if it does not check them."""
    function = getattr(task, "_orig_run", task.run)  # Celery wraps the function of a task with `autoretry_for`
    signature, parameters = describe(function)
    return signature, None if task.typing is False else parameters


def time_limit(task: Any) -> float | None:
    """Return the seconds after which Celery would stop a task, by its own options or those of its app."""
    config = task.app.conf
    limit = task.soft_time_limit or config.task_soft_time_limit or task.time_limit or config.task_time_limit
    return limit if isinstance(limit, int | float) else None


def describe(function: Callable[..., Any]) -> tuple[str, list[dict[str, Any]] | None]:
    """Return a function's signature as text and as parameters. The parameters are None if Python does not know them."""
    try:
        # as Celery: a decorator with `functools.wraps` may add arguments
        signature = inspect.signature(function, follow_wrapped=False)
        return str(signature), [_parameter(parameter) for parameter in signature.parameters.values()]
    except Exception:  # noqa: BLE001 - the repr of a default value runs the target's own code
        return "(...)", None


def _parameter(parameter: inspect.Parameter) -> dict[str, Any]:
    empty = inspect.Parameter.empty
    annotation = parameter.annotation
    if annotation is not empty and not isinstance(annotation, str):
        annotation = inspect.formatannotation(annotation)
    return {
        "name": parameter.name,
        "kind": parameter.kind.name.lower(),
        "default": None if parameter.default is empty else repr(parameter.default),
        "annotation": None if annotation is empty else annotation,
    }
