"""Parse the body, query and headers of a request strictly: an ambiguous body is rejected."""
# ruff: noqa: ARG002 - webargs defines these signatures

import json
import math
from contextlib import suppress
from typing import Any, NoReturn, cast

import flask
import marshmallow as ma
from webargs.flaskparser import FlaskParser, is_json_request
from werkzeug.exceptions import RequestEntityTooLarge

from app import errors, schemas, settings
from web.incoming import bulk_size
from web.schemas.common import Labels


class Parser(FlaskParser):
    """Raises Malformed for a request that cannot be parsed, and Invalid with an error per field for invalid values."""

    DEFAULT_UNKNOWN_BY_LOCATION = FlaskParser.DEFAULT_UNKNOWN_BY_LOCATION | {"query": ma.RAISE}

    def load_json(self, req: flask.Request, schema: ma.Schema) -> Any:
        """Parse the body, a JSON object.

        A schema's `empty_body` allows an empty body instead of `{}`, and its `max_body` limits the size.
        """
        body = read(req, max(settings.load().PUNCTUAL_MAX_BODY, getattr(schema, "max_body", 0)))
        if not body and getattr(schema, "empty_body", False):
            return {}
        if not is_json_request(req):
            raise errors.Malformed("The body must be JSON. Send it with Content-Type: application/json.")
        if hasattr(schema, "max_body"):
            bulk_size.check(body)
        return parse(body)

    def load_querystring(self, req: flask.Request, schema: ma.Schema) -> Any:
        """Parse the query. Empty parameters are ignored, because forms send them for fields that were left empty.

        Of a repeated parameter, the first value counts. Labels keep all values.
        """
        parameters = {name: [value for value in values if value] for name, values in req.args.lists()}
        return {
            name: values if isinstance(schema.fields.get(name), Labels) else values[0]
            for name, values in parameters.items()
            if values
        }

    def load_headers(self, req: flask.Request, schema: ma.Schema) -> Any:
        """Parse only the headers that the schema defines."""
        names = [field.data_key or name for name, field in schema.fields.items()]
        return {name: req.headers[name] for name in names if name in req.headers}

    def handle_error(self, error: ma.ValidationError, req: flask.Request, schema: ma.Schema, **_: Any) -> NoReturn:
        [by_field] = cast("dict[str, Any]", error.messages).values()  # webargs adds the location to the errors
        raise errors.Invalid(
            errors={field: schemas.flatten_errors(inner) for field, inner in by_field.items()}
        ) from error


def read(req: flask.Request, limit: int) -> bytes:
    """Read a body of at most `limit` bytes. May raise TooLarge.

    Reads one byte more than the limit, because werkzeug silently truncates a chunked body at its limit.
    """
    req.max_content_length = limit + 1
    with suppress(RequestEntityTooLarge):
        if len(body := req.get_data()) <= limit:
            return body
    raise errors.TooLarge(f"The body is larger than {limit:,} bytes.")


def parse(body: bytes) -> dict[str, Any]:
    """Parse a JSON object. May raise Malformed."""
    try:
        value = json.loads(
            body.decode("utf-8-sig"),
            object_pairs_hook=_without_duplicates,
            parse_constant=_reject_constant,
            parse_float=_parse_finite,
        )
    except RecursionError as exc:
        raise errors.Malformed("The body is nested too deeply.") from exc
    except json.JSONDecodeError as exc:
        raise errors.Malformed(f"The body is not valid JSON: {exc.msg}, line {exc.lineno} column {exc.colno}.") from exc
    except ValueError as exc:  # invalid UTF-8, or a number with thousands of digits
        raise errors.Malformed("The body is not valid JSON in UTF-8.") from exc
    if not isinstance(value, dict):
        raise errors.Malformed("The body must be a JSON object.")
    return value


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Reject duplicate keys. Parsers disagree about which of them counts."""
    result = dict(pairs)
    if len(result) < len(pairs):
        raise errors.Malformed("The body contains a key twice in one object.")
    return result


def _reject_constant(constant: str) -> NoReturn:
    raise errors.Malformed(f"The body is not valid JSON: {constant} is not a number.")


def _parse_finite(text: str) -> float:
    value = float(text)
    if math.isinf(value):
        raise errors.Malformed("The body contains a number that is too large.")
    return value
