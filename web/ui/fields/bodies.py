"""The body of a request as the fields "Format" and "Body". Browsers keep everything in a field but its line ends."""

import json
from collections.abc import Mapping
from typing import Any

from app.outgoing import safe_http
from web.ui import form_values

FORMATS = {"json": "JSON", "text": "Text", "crlf": "Text with CRLF"}


def arguments(body_format: str, text: str) -> dict[str, Any]:
    """Return the argument of `http.request` for the fields. Text is sent as typed. May raise Invalid."""
    if body_format == "json":
        return {"json": form_values.parse_json(text, "body")} if text.strip() else {}
    return {"body": text.replace("\n", "\r\n") if body_format == "crlf" else text}


def text_format(body: str) -> str | None:
    """Return the format that keeps the line ends of a text, or None if they are mixed."""
    if "\r" not in body:
        return "text"
    return "crlf" if body.count("\r\n") == body.count("\r") == body.count("\n") else None


def exact_texts(body: str, headers: Mapping[str, str]) -> tuple[str | None, str]:
    """Return the format and the text that send exactly this body. JSON is preferred, because the form checks it."""
    has_json_type = any(name.lower() == "content-type" and "json" in value for name, value in headers.items())
    if not body or (has_json_type and _survives_as_json(body)):
        return "json", body
    return text_format(body), body.replace("\r\n", "\n")


def _survives_as_json(body: str) -> bool:
    """Whether the argument `json` gives the same bytes, although PostgreSQL sorts its keys and rewrites its floats."""

    def as_stored(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        return dict(sorted(pairs, key=lambda pair: (len(pair[0].encode()), pair[0].encode())))

    try:
        value = json.loads(body, object_pairs_hook=as_stored, parse_float=lambda _: None)
        return value is not None and "\\u0000" not in body and safe_http.encode(value) == body.encode()
    except (ValueError, RecursionError):
        return False
