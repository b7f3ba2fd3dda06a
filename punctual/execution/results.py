"""The result of a target as JSON, the same in Punctual's workers and in connected apps."""

import json
from typing import Any

from punctual.execution import json_forms
from punctual.execution.json_forms import to_text

__all__ = ["MAX_RESULT", "encode", "note", "start", "to_text", "truncate"]

MAX_RESULT = 64 * 1024
"""Bytes of JSON that are kept of a result."""

_ENCODER = json.JSONEncoder(allow_nan=False, default=json_forms.standard_text)


def encode(value: Any) -> str:
    """Return any value as JSON in ASCII. Each part without a form in JSON becomes text."""
    try:
        return _ENCODER.encode(value)
    except Exception:  # noqa: BLE001 - targets may return anything
        return _convert_and_encode(value, array_room=MAX_RESULT // len("0, "))


def _convert_and_encode(value: Any, *, array_room: int) -> str:
    converter = json_forms.Converter(array_room)
    try:
        text = json.dumps(value, default=converter.convert)
        if "NaN" in text or "Infinity" in text:  # JSON has neither, so these numbers become text
            text = json.dumps(json.loads(text, parse_constant=lambda name: str(float(name))))
    except Exception:  # noqa: BLE001 - `default` is not called for keys, cycles and huge integers
        converter = json_forms.Converter(array_room)
        text = json.dumps(converter.convert(value))
    if len(text) > MAX_RESULT and converter.has_large_array:  # the rest may fit beside the summary of the array
        return _convert_and_encode(value, array_room=0)
    return text


def truncate(text: str) -> str:
    """Return JSON unchanged, or a note with its start if it is over MAX_RESULT bytes."""
    if len(text) <= MAX_RESULT:
        return text
    return note(text, len(text))


def note(beginning: str, size: int) -> str:
    """Return the JSON that stands for a result of `size` bytes."""
    return json.dumps({"truncated": True, "size": size, "start": start(beginning, MAX_RESULT - 1024)})


def start(text: str, room: int) -> str:
    """Return the start of a text, which takes at most `room` bytes as JSON."""
    beginning = text[:room]
    while (size := len(json.dumps(beginning))) > room:
        beginning = beginning[: len(beginning) * room // size]
    return beginning
