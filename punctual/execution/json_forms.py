"""The JSON forms of Python's values. No form shows a value that the `repr` of its object hides.

NumPy, pydantic and Django are never imported: a result can only have their objects if the target has loaded them.
"""

import dataclasses
import inspect
import json
import math
import os
import sys
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from types import MappingProxyType, SimpleNamespace
from typing import Any
from uuid import UUID

MAX_DEPTH = 100
"""Levels of nesting that are converted."""

MAX_VALUES = 100_000
"""Number of values that are converted. A result with more is too large to be stored."""

MAX_SMALL_ARRAY = 1000
"""Elements of the largest array that NumPy's `repr` shows in full."""

PLAIN_REPR_PACKAGES = {"builtins", "collections", "enum", "pathlib", "posix", "numpy", "django"}
"""Packages whose containers, enums and paths hide nothing in their `repr`."""

TEXT_MODULES = {"ipaddress", "zoneinfo", "pydantic.networks"}
"""Modules whose objects are stored as their `str`."""

_MAPPINGS = (dict, MappingProxyType, UserDict, ChainMap)
_SEQUENCES: tuple[type, ...] = (list, tuple, deque, UserList, type({}.keys()), type({}.values()), type({}.items()))


def to_text(value: object, convert: Callable[[object], str]) -> str:
    """Convert a value to text, even if its own conversion fails."""
    try:
        return convert(value)
    except Exception:  # noqa: BLE001 - a target's own code
        return _note(value, "cannot be converted to text")


def standard_text(value: Any) -> str:
    """Return a date, time, decimal or UUID as text. Raise TypeError for other values."""
    if issubclass(type(value), (date, time)):  # `isinstance` would evaluate a lazy proxy
        return str(value.isoformat())
    if issubclass(type(value), (Decimal, UUID)):
        return str(value)
    raise TypeError


class Converter:
    """Converts the values of one result. Its large arrays become lists up to `array_room` elements in total."""

    def __init__(self, array_room: int) -> None:
        self.array_room = array_room
        self.has_large_array = False
        self._count = 0
        self._parents: set[int] = set()

    def convert(self, value: Any) -> Any:
        """Return a value that JSON can encode. Each part without a JSON form becomes text."""
        self._count += 1
        if value is None or type(value) in (str, bool):
            return value
        if id(value) in self._parents:
            return _note(value, "contains itself")
        if len(self._parents) >= MAX_DEPTH:
            return _note(value, "is nested too deeply")
        if self._count > MAX_VALUES:
            return "..."
        self._parents.add(id(value))
        try:
            return self._form(value)
        except Exception:  # noqa: BLE001 - it has no form, or a target's own code has failed
            return to_text(value, repr)
        finally:
            self._parents.remove(id(value))

    def _form(self, value: Any) -> Any:  # noqa: PLR0911 - one return for each kind
        kind = type(value)
        if issubclass(kind, (date, time, Decimal, UUID)):
            return standard_text(value)
        if issubclass(kind, _MAPPINGS):
            return self._mapping(_unless_hidden(value, dict(value.items())))
        if issubclass(kind, _SEQUENCES):
            return [self.convert(item) for item in _unless_hidden(value, list(value))]
        if issubclass(kind, (set, frozenset)):
            return _sorted([self.convert(item) for item in _unless_hidden(value, set(value))])
        if kind is int:
            str(value)  # raises for more digits than Python reads from JSON
            return value
        if kind is float:
            return value if math.isfinite(value) else str(value)
        if _is_instance(value, "numpy", "ndarray"):
            return self.convert(self._array(value))
        return self.convert(_unwrap(value))

    def _mapping(self, items: dict[Any, Any]) -> dict[str, Any]:
        converted: dict[str, Any] = {}
        texts = {key for key in items if type(key) is str}
        numbers: dict[str, int] = {}
        for key, item in items.items():
            form = self.convert(key)
            name = stem = form if isinstance(form, str) else json.dumps(form)
            while type(key) is not str and (name in converted or name in texts):
                numbers[stem] = numbers.get(stem, 1) + 1
                name = f"{stem} ({numbers[stem]})"
            converted[name] = self.convert(item)
        return converted

    def _array(self, array: Any) -> Any:
        size = math.prod(max(1, length) for length in array.shape)  # empty rows also become lists
        if not _has_plain_repr(array) or size > max(MAX_SMALL_ARRAY, self.array_room):
            return repr(array)
        if size > MAX_SMALL_ARRAY:
            self.array_room -= size
            self.has_large_array = True
        if array.dtype.kind in "mM" or array.dtype.names:  # `tolist` would turn nanoseconds into bare integers
            return list(array) if array.shape else array[()]
        return array.tolist()


def _unwrap(value: Any) -> Any:  # noqa: PLR0911 - one return for each kind
    """Return the data in an object. Raise TypeError if it has no obvious form."""
    kind = type(value)
    if issubclass(kind, Enum):
        return _unless_hidden(value, value.value)
    if _is_instance(value, "numpy", "generic"):
        return _numpy_scalar(value)
    if issubclass(kind, os.PathLike):
        return _unless_hidden(value, os.fsdecode(value))
    if issubclass(kind, (str, int, float)):
        return _unless_hidden(value, json.loads(json.dumps(value)))
    if issubclass(kind, timedelta):
        return value.total_seconds()
    if kind.__module__ in TEXT_MODULES or _is_instance(value, "django.utils.functional", "Promise"):
        return str(value)
    if _is_instance(value, "django.db.models", "QuerySet"):  # its `repr` would query the database
        rows = vars(value).get("_result_cache")
        return _note(value, "was not evaluated") if rows is None else rows
    return _fields(value)


def _numpy_scalar(value: Any) -> Any:
    if value.dtype.kind == "M":
        return str(value)
    if value.dtype.kind == "m":
        return value / type(value)(1, "s")
    if value.dtype.kind == "f":
        return float(value)
    if value.dtype.names:
        return list(value)
    if value.dtype.kind in "biuU":
        return value.item()
    raise TypeError


def _fields(value: Any) -> Any:
    """Return the fields that the generated `repr` of an object shows. Raise TypeError for any other `repr`."""
    owner = _repr_owner(value)
    if owner is SimpleNamespace:
        return vars(value)
    if owner.__module__ == "pydantic.main":
        excluded = {name for name, field in type(value).model_fields.items() if field.exclude}
        shown = {name: item for name, item in value.__repr_args__() if name not in excluded}
        return shown["root"] if value.__pydantic_root_model__ else shown
    code = getattr(inspect.unwrap(owner.__repr__), "__code__", None)
    if code and dataclasses.is_dataclass(owner) and code.co_qualname.startswith("__create_fn__"):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(owner) if field.repr}
    if code and code.co_filename.startswith("<attrs generated"):
        shown = {}
        for field in vars(owner)["__attrs_attrs__"]:
            if field.repr:
                item = getattr(value, field.name)
                shown[field.name] = field.repr(item) if callable(field.repr) else item
        return shown
    raise TypeError


def _unless_hidden(value: object, data: Any) -> Any:
    """Return the data of a value. Raise TypeError if the value has its own `repr`, which lacks that data."""
    if _has_plain_repr(value):
        return data
    if (data if isinstance(data, str) else repr(data)) in repr(value):
        return data
    raise TypeError


def _has_plain_repr(value: object) -> bool:
    owner = _repr_owner(value)
    module = getattr(owner.__repr__, "__module__", owner.__module__)  # named tuples and enums copy the method
    return module.partition(".")[0] in PLAIN_REPR_PACKAGES


def _repr_owner(value: object) -> type:
    return next(kind for kind in type(value).__mro__ if "__repr__" in vars(kind))


def _is_instance(value: object, module: str, name: str) -> bool:
    return issubclass(type(value), getattr(sys.modules.get(module), name, ()))


def _sorted(items: list[Any]) -> list[Any]:
    try:
        return sorted(items)
    except TypeError:
        return sorted(items, key=json.dumps)


def _note(value: object, problem: str) -> str:
    return f"<{type(value).__name__}, which {problem}>"
