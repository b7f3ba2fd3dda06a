"""Describe the facts about a parameter's type that only its own process knows. The server judges arguments by them."""

import inspect
import math
import typing
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from pathlib import PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Any

from punctual.execution import unwrapping

JSON_TYPES = (str, int, float, bool, list, dict, NoneType)

MAX_VALUES = 50
"""Maximum number of an enum's values that are announced."""


def describe(function: Any, parameter: inspect.Parameter, *, is_certain: bool) -> dict[str, Any] | None:
    """Return the type of a parameter, or None if it is unknown.

    `code` is the evaluated annotation. `classes` has those of its classes that JSON lacks, each with its values if it
    is an enum. `is_converted` is None if other code than pydantic may convert the argument.
    """
    with suppress(Exception):  # annotations are the target's own code
        hint = _evaluate(function, parameter)
        is_converted = _is_converted(function, hint)
        return {
            "code": hint if isinstance(hint, str) else inspect.formatannotation(hint),
            "classes": {inspect.formatannotation(each): _values(each) for each in _classes(hint)},
            "is_converted": is_converted if is_converted or is_certain else None,
        }
    return None


def _evaluate(function: Any, parameter: inspect.Parameter) -> Any:
    """Return the annotation as an object, or as text if it names an undefined type."""
    if parameter.annotation is parameter.empty:
        return type(parameter.default) if isinstance(parameter.default, bool | Enum | PurePath) else Any
    alone = SimpleNamespace(__annotations__={"value": parameter.annotation})
    try:
        return typing.get_type_hints(alone, inspect.unwrap(function).__globals__)["value"]  # noqa: TID251 - guarded
    except Exception:  # noqa: BLE001 - annotations are the target's own code
        return parameter.annotation


def _classes(hint: Any) -> Iterator[type]:
    origin = typing.get_origin(hint) or hint
    if origin is typing.Literal:
        return
    if isinstance(origin, type) and origin not in {Any, UnionType}:
        with suppress(TypeError):  # a TypedDict or a protocol, which a JSON value may satisfy
            if not any(issubclass(each, origin) for each in JSON_TYPES):
                yield origin
    for argument in typing.get_args(hint):
        yield from _classes(argument)


def _values(class_: type) -> list[Any]:
    values = [member.value for member in class_] if issubclass(class_, Enum) else []
    is_json = all(type(each) in {str, int} or (type(each) is float and math.isfinite(each)) for each in values)
    return values if is_json and len(values) <= MAX_VALUES else []


def _is_converted(function: Any, hint: Any) -> bool:
    """Return whether pydantic converts an argument. Celery's `pydantic=True` converts only models."""
    while hasattr(function, "__wrapped__"):
        if unwrapping.is_validate_call(function) or (unwrapping.is_celery_pydantic(function) and _is_model(hint)):
            return True
        function = function.__wrapped__
    return False


def _is_model(hint: Any) -> bool:
    members = {hint}
    if typing.get_origin(hint) in {typing.Union, UnionType}:
        members = set(typing.get_args(hint)) - {NoneType}
    return len(members) == 1 and hasattr(members.pop(), "model_validate")
