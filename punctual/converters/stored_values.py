"""Which arguments and headers a task can store, so that they arrive unchanged."""

import json
import re
from collections.abc import Mapping
from typing import Any

SAFE_DEPTH = 40
"""Levels of nesting that the API accepts in any field."""

MAX_FLOAT = 1e16
"""From this size on, PostgreSQL returns a float as an integer."""

UNSTORABLE_TEXT = re.compile(r"[\x00\ud800-\udfff]")

MAX_HEADERS_SIZE = 8 * 1024
"""Bytes of all headers, as JSON."""

MAX_HEADER_NAME = 128
"""Bytes of the name of a header, as AMQP allows."""

RESERVED_HEADERS = frozenset(
    {
        *("lang", "task", "id", "shadow", "eta", "expires", "group", "group_index", "retries", "timelimit", "root_id"),
        *("parent_id", "argsrepr", "kwargsrepr", "origin", "ignore_result", "replaced_task_nesting", "stamps"),
        *("stamped_headers", "compression", "redelivered"),
        # Celery's worker puts the headers and these values into one request
        *("args", "kwargs", "callbacks", "errbacks", "chain", "chord", "delivery_info", "properties", "hostname"),
        *("reply_to", "correlation_id", "called_directly", "is_eager"),
        # RabbitMQ delivers a copy to the queues in these headers
        *("CC", "BCC"),
    }
)


def is_reserved(header: str) -> bool:
    return header in RESERVED_HEADERS or header.startswith("punctual")


def keeps_headers(headers: Mapping[str, Any]) -> bool:
    if not keeps(headers) or len(json.dumps(headers, ensure_ascii=False).encode()) > MAX_HEADERS_SIZE:
        return False
    return all(0 < len(name.encode()) <= MAX_HEADER_NAME and not is_reserved(name) for name in headers)


def keeps(value: Any, depth: int = 0) -> bool:
    """Return whether a task returns a JSON value as it was given, apart from the order of keys."""
    if depth > SAFE_DEPTH:
        return False
    match value:
        case str():
            return not UNSTORABLE_TEXT.search(value)
        case float():
            return abs(value) < MAX_FLOAT
        case dict():
            is_tagged = value.keys() == {"__type__", "__value__"}  # kombu's notation of other types
            return not is_tagged and keeps([*value, *value.values()], depth)
        case list():
            return all(keeps(each, depth + 1) for each in value)
    return True


def keeps_order(value: Any) -> bool:
    """Return whether all dicts in a JSON value have their keys in PostgreSQL's order, which has short keys first."""
    if isinstance(value, dict):
        keys = [key.encode(errors="replace") for key in value]
        return keys == sorted(keys, key=lambda key: (len(key), key)) and keeps_order(list(value.values()))
    return not isinstance(value, list) or all(map(keeps_order, value))
