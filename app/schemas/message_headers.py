"""The rules for the headers that a task adds to its Celery message."""

import json
from collections.abc import Mapping
from typing import Any

import amqp.serialization
import marshmallow as ma

from app.json_values import check_json
from punctual.converters.stored_values import MAX_HEADER_NAME, MAX_HEADERS_SIZE, is_reserved


def check(headers: Mapping[str, Any]) -> None:
    """Raise ValidationError for headers that would change how a message is executed, or that no broker can carry."""
    check_json(headers)
    if len(json.dumps(headers, ensure_ascii=False).encode()) > MAX_HEADERS_SIZE:
        raise ma.ValidationError(f"Must be {MAX_HEADERS_SIZE} bytes of JSON at most.")
    for name in headers:
        if not 0 < len(name.encode()) <= MAX_HEADER_NAME:
            raise ma.ValidationError(f"The name of a header must have 1 to {MAX_HEADER_NAME} bytes.")
        if is_reserved(name):
            raise ma.ValidationError(f"The header {name} belongs to Celery, the broker or Punctual. Use another name.")
    try:
        amqp.serialization.dumps("F", [headers])
    except Exception as exc:  # py-amqp raises several kinds of errors
        raise ma.ValidationError("Integers must fit into 64 bits, and nested names into 255 bytes.") from exc
