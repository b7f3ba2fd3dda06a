"""The result of a target as JSON, the same in Punctual's workers and in connected apps."""

import json
from collections.abc import Callable
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

MAX_RESULT = 64 * 1024
"""Bytes of JSON that are kept of a result."""


def encode(value: Any) -> str:
    """Return any value as JSON in ASCII. A value without a form in JSON becomes its `repr`."""
    try:
        try:
            return _ENCODER.encode(value)
        except ValueError:  # JSON has no NaN and no infinity, so only these numbers become text
            text = json.dumps(value, default=_convert)
            return json.dumps(json.loads(text, parse_constant=lambda name: str(float(name))))
    except Exception:  # noqa: BLE001 - targets may return anything, such as a dict whose keys are tuples
        return json.dumps(to_text(value, repr))


def truncate(text: str) -> str:
    """Return JSON unchanged, or a note with its start if it is over MAX_RESULT bytes."""
    if len(text) <= MAX_RESULT:
        return text
    return json.dumps({"truncated": True, "size": len(text), "start": start(text, MAX_RESULT - 1024)})


def start(text: str, room: int) -> str:
    """Return the start of a text, which takes at most `room` bytes as JSON."""
    beginning = text[:room]
    while (size := len(json.dumps(beginning))) > room:
        beginning = beginning[: len(beginning) * room // size]
    return beginning


def to_text(value: object, convert: Callable[[object], str]) -> str:
    """Convert a value to text, even if its own conversion fails."""
    try:
        return convert(value)
    except Exception:  # noqa: BLE001 - a target's own code
        return f"<{type(value).__name__}, which cannot be converted to text>"


def _convert(value: object) -> str:
    if isinstance(value, date | time):
        return value.isoformat()
    return str(value) if isinstance(value, Decimal | UUID) else to_text(value, repr)


_ENCODER = json.JSONEncoder(allow_nan=False, default=_convert)
