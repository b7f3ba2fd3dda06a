"""A flask-smorest blueprint with types, roles and idempotent requests."""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

import flask_smorest
import marshmallow as ma
from werkzeug.routing import BaseConverter

from app.enums import Role
from web.access import auth
from web.incoming import idempotency, parser, undeclared

View = TypeVar("View", bound=Callable[..., Any])
Schema = type[ma.Schema] | ma.Schema


ETAG: dict[str, Any] = {"ETag": {"schema": {"type": "string"}}}
LOCATION: dict[str, Any] = {"Location": {"schema": {"type": "string"}}}
"""Response headers in OpenAPI's form."""


class Decorator(Protocol):
    """A decorator that keeps the type of the view."""

    def __call__(self, view: View, /) -> View: ...


class SegmentConverter(BaseConverter):
    """A text between two slashes of an address. PostgreSQL cannot store NUL, so an address with it is unknown."""

    part_isolating = True
    regex = r"[^/\x00]+"


class NameConverter(BaseConverter):
    """A name in an address. It may contain slashes.

    Invalid UTF-8 is rejected: it arrives with U+FFFD in place of each wrong byte, so different names would become
    equal.
    """

    part_isolating = False
    regex = r"[^\x00\ufffd]+"
    weight = 200


class Blueprint(flask_smorest.Blueprint):  # type: ignore[misc]
    """Routes of one resource under the base path. Their decorators describe them in the OpenAPI document."""

    ARGUMENTS_PARSER = parser.Parser()

    def __init__(self, name: str, description: str, *, base: str = "/api/v1") -> None:
        super().__init__(name, __name__, url_prefix=base, description=description)
        self._prepare_doc_cbks.append(_describe_access)

    def view(self, method: str, rule: str, *, stores_response: bool = True) -> Decorator:
        """Register a view for `method` and `rule`.

        The response to a POST or PUT is stored for repeated requests, unless it contains a secret.
        """

        def decorate(view: View) -> View:
            role = auth.RULES.get(f"{self.name}.{view.__name__}")
            described_view = view if role else self.doc(security=[])(view)
            described_view = self.doc(operationId=f"{self.name}_{view.__name__}")(described_view)
            is_repeatable = method in {"POST", "PUT"}
            if is_repeatable:
                described_view = (
                    idempotency.store_response(described_view)
                    if stores_response
                    else idempotency.reject_key(described_view)
                )
            if method != "GET":
                described_view = undeclared.reject(described_view)
            access = {"role": role, "repeats": is_repeatable and stores_response and role != Role.VIEWER}
            described_view.__dict__.setdefault("_apidoc", {})["access"] = access
            self.route(rule, methods=[method])(described_view)
            return view

        return decorate

    def arguments(self, schema: Schema, *, location: str = "json", **options: Any) -> Decorator:
        """Note the maximum length of the body or the names in the query, which are checked before the view runs."""
        decorator = super().arguments(schema, location=location, **options)

        def decorate(view: View) -> View:
            described_view: View = decorator(view)
            if location == "json":
                described_view.__dict__["max_body"] = getattr(schema, "max_body", 0)
            if location == "query":
                fields = (schema() if isinstance(schema, type) else schema).load_fields
                described_view.__dict__["query_parameters"] = [each.data_key or name for name, each in fields.items()]
            return described_view

        return decorate

    if TYPE_CHECKING:  # flask-smorest has no types

        def response(
            self, status_code: int, schema: Schema | None = None, *, headers: Mapping[str, Any] | None = None
        ) -> Decorator: ...

        def alt_response(
            self, status_code: int, response: str | None = None, *, schema: Schema | None = None, **options: Any
        ) -> Decorator: ...

    def streams(self, content_type: str) -> Decorator:
        """Declare that the view returns a streamed response of this type."""
        description: dict[str, Any] = {
            "schema": {"type": "string"},
            "content_type": content_type,
            "description": "One line at a time.",
        }
        return self.alt_response(200, **description)

    def error_responses(self, *statuses: int) -> Decorator:
        """Declare the errors that this view can return in addition to the general ones."""

        def decorate(view: View) -> View:
            for status in statuses:
                view = self.alt_response(status, HTTPStatus(status).name)(view)
            return view

        return decorate


def _describe_access(doc: dict[str, Any], doc_info: dict[str, Any], **_: Any) -> dict[str, Any]:
    """Add the required role and the Idempotency-Key header to the description of an operation."""
    access = doc_info.get("access", {})
    if access.get("role"):
        role = f"Requires the role `{access['role']}`."
        text = doc_info["docstring"].get("description", "").removesuffix(role).strip()
        doc_info["docstring"]["description"] = f"{text}\n\n{role}".strip()  # flask-smorest copies this over `doc`
    if access.get("repeats"):
        doc.setdefault("parameters", []).append(idempotency.PARAMETER)
    return doc
