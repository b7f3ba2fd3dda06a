"""Return the stored response to a POST or PUT that is repeated with the same Idempotency-Key.

The response is stored in the transaction that makes the change, so both exist or neither does.
"""

import functools
import hashlib
import re
from collections.abc import Callable
from typing import Any, TypeVar

import flask

from app import db, errors, settings
from app.access import idempotency
from app.enums import Role
from web.access import auth
from web.incoming import bulk_size, parser
from web.schemas import common

View = TypeVar("View", bound=Callable[..., Any])

HEADER = "Idempotency-Key"
KEY_PATTERN = re.compile(r"[\x21-\x7e]{1,255}")
KEY_ERROR = "Must be 1 to 255 visible ASCII characters."
STORED_HEADERS = ("Content-Type", "ETag", "Location")

PARAMETER = {
    "in": "header",
    "name": HEADER,
    "required": False,
    "description": "A value of your choice, such as a UUID. Repeating the request within 24 hours changes nothing "
    "and returns the first response.",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[\\x21-\\x7e]+$"},
}


def store_response(view: View) -> View:
    """Store the response to a request with a key. Errors are not stored, so that the request can be tried again.

    A request that arrives while the first one is in progress gets Conflict. One with another body gets Invalid.
    """

    @functools.wraps(view)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        key = _key()
        if key is None or not _may_change_data():
            return view(*args, **kwargs)
        limit = max(settings.load().PUNCTUAL_MAX_BODY, getattr(view, "max_body", 0))
        content = parser.read(flask.request, limit)
        if _is_dry_run(content):  # the real request may follow with the same key
            return view(*args, **kwargs)
        actor = auth.actor()
        route = f"{flask.request.method} {flask.request.full_path} {actor.id if actor else ''}"
        body = hashlib.sha256(content).hexdigest()
        # the address may be too long for the index
        request = idempotency.Request(route=hashlib.sha256(route.encode()).hexdigest(), key=key, content=body)
        flask.g.saved_as = request  # it may decide the shard
        with auth.transaction() as session:
            stored = idempotency.respond_once(
                session, db.now(session), request, lambda: _serialize(view(*args, **kwargs)), wait=False
            )
        return flask.Response(stored["body"], stored["status"], stored["headers"])

    return wrapper  # type: ignore[return-value]


def reject_key(view: View) -> View:
    """Reject a key if the response contains a secret, because secrets must not be stored."""

    @functools.wraps(view)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if _key() is not None:
            raise errors.Malformed(
                f"This response contains a secret and cannot be stored. Send the request without {HEADER}."
            )
        return view(*args, **kwargs)

    return wrapper  # type: ignore[return-value]


def _key() -> str | None:
    key = flask.request.headers.get(HEADER)
    if key is not None and not KEY_PATTERN.fullmatch(key):
        raise errors.Malformed(f"{HEADER}: {KEY_ERROR}")
    return key


def _may_change_data() -> bool:
    """Whether the request can change data. Other requests can simply be repeated, so their responses are not stored."""
    return auth.RULES.get(flask.request.endpoint or "") != Role.VIEWER


def _is_dry_run(body: bytes) -> bool:
    if flask.request.args.get("dry_run") in common.YES:
        return True
    if b'"dry_run"' not in body:  # most bodies need not be parsed twice
        return False
    bulk_size.check(body)
    return parser.parse(body).get("dry_run") is True


def _serialize(result: Any) -> dict[str, Any]:
    response = flask.make_response(result)
    headers = {name: response.headers[name] for name in STORED_HEADERS if name in response.headers}
    return {"status": response.status_code, "headers": headers, "body": response.get_data(as_text=True)}
