"""Describe the signature of a target, so that Punctual can check arguments and show a form for them."""

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from punctual.execution import annotations, unwrapping


def describe_task(task: Any) -> tuple[str, list[dict[str, Any]] | None]:
    """Describe the arguments that Celery accepts for a task. The parameters are None if it does not check them."""
    function = getattr(task, "_orig_run", task.run)  # Celery wraps the function of a task with `autoretry_for`
    signature, parameters = describe(function)
    if task.typing is False:
        return signature, None
    is_direct = not _has_own_call(task)
    if parameters:
        own = unwrapping.read_signature(function).parameters.values()
        is_certain = is_direct and not hasattr(function, "__wrapped__")
        parameters = [_typed_parameter(function, each, is_certain=is_certain) for each in own]
    if parameters and parameters[-1]["kind"] == "var_keyword" and hasattr(function, "__wrapped__"):
        with suppress(Exception):  # annotations and defaults run the target's own code
            inner, is_certain = unwrapping.unwrap(function)
            # nested, because a server rejects arguments that do not fit the outer parameters
            parameters[-1]["wrapped"] = {
                "parameters": [_typed_parameter(function, each, is_certain=is_certain and is_direct) for each in inner],
                "is_certain": is_certain and is_direct,
            }
    return signature, parameters


def find_wrapped(parameters: object) -> dict[str, Any] | None:
    """Return the `parameters` behind the decorators of a described task, with `is_certain`. None if it has none."""
    match parameters:
        case [*_, {"wrapped": {"parameters": list(), "is_certain": bool()} as wrapped}]:
            return dict(wrapped)
    return None


def _has_own_call(task: Any) -> bool:
    """Return whether the class of a task can change its arguments before the function gets them."""
    for base in type(task).__mro__:
        is_known = base.__module__.startswith(("celery.", "workers.attempt."))
        if not is_known and vars(base).keys() & {"__call__", "before_start"}:
            return True
    return False


def time_limit(task: Any) -> float | None:
    """Return the seconds after which Celery would stop a task, by its own options or those of its app."""
    config = task.app.conf
    limit = task.soft_time_limit or config.task_soft_time_limit or task.time_limit or config.task_time_limit
    return limit if isinstance(limit, int | float) else None


def describe(function: Callable[..., Any]) -> tuple[str, list[dict[str, Any]] | None]:
    """Return a function's signature as text and as parameters. The parameters are None if Python does not know them."""
    try:
        # as Celery: a decorator with `functools.wraps` may add arguments
        signature = unwrapping.read_signature(function)
        return str(signature), [_parameter(parameter) for parameter in signature.parameters.values()]
    except Exception:  # noqa: BLE001 - the repr of a default value runs the target's own code
        return "(...)", None


def _typed_parameter(function: Any, parameter: inspect.Parameter, *, is_certain: bool) -> dict[str, Any]:
    return _parameter(parameter) | {"type": annotations.describe(function, parameter, is_certain=is_certain)}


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
