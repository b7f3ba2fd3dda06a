"""Check and convert JSON values that clients send."""

import json
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import marshmallow as ma

MAX_DEPTH = 50

_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")


def check_text(value: str) -> None:
    """Raise ValidationError if PostgreSQL cannot store the text."""
    if _UNSTORABLE.search(value):
        raise ma.ValidationError("Must not contain the character U+0000 or half of a surrogate pair.")


TAGGED = {"__type__", "__value__"}
"""Kombu's JSON decoder converts an object with exactly these keys to another type, or fails."""


def check_json(value: Any, depth: int = 0) -> None:
    """Raise ValidationError if a JSON value is nested too deeply, or if PostgreSQL cannot store it."""
    if depth > MAX_DEPTH:
        raise ma.ValidationError(f"Must not be nested more than {MAX_DEPTH} levels deep.")
    if isinstance(value, str):
        check_text(value)
    elif isinstance(value, int | float):
        _check_number(value)
    elif isinstance(value, dict | list):
        if isinstance(value, dict) and value.keys() == TAGGED:
            raise ma.ValidationError("An object must not have exactly the keys __type__ and __value__.")
        for inner in _inside(value):
            check_json(inner, depth + 1)


def _inside(value: dict[str, Any] | list[Any]) -> Iterable[Any]:
    return [*value, *value.values()] if isinstance(value, dict) else value


def _check_number(value: float) -> None:
    if not abs(value) <= sys.float_info.max:  # also false for NaN; jsonb returns large floats as integers
        raise ma.ValidationError("Numbers must be finite and fit into a double.")


def is_equal(one: Any, other: Any) -> bool:
    """Whether two JSON values are equal. Python considers 1, 1.0 and true equal, JSON does not."""
    return one == other and json.dumps(one, sort_keys=True) == json.dumps(other, sort_keys=True)


def seconds_number(value: timedelta) -> float:
    """Return seconds, as an integer if possible."""
    seconds = value.total_seconds()
    return int(seconds) if seconds.is_integer() else seconds


def format_time(value: datetime) -> str:
    """Format a time as RFC 3339 in UTC with milliseconds, as in all responses."""
    return f"{value.astimezone(UTC):%Y-%m-%dT%H:%M:%S}.{value.microsecond // 1000:03}Z"


def parse_ids(keys: Iterable[str]) -> dict[str, UUID]:
    """Return the ID in each text that is a UUID. Leave out other texts, such as names."""
    ids = {}
    for key in keys:
        with suppress(ValueError):
            ids[key] = UUID(key)
    return ids


def texts(value: Any) -> Iterator[str]:
    """Yield all strings in a value, except the keys of objects."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from texts(inner)
