"""Reject the parts of a writing request that its view would ignore.

An ignored `dry_run` or filter would make the request change more than its sender meant.
"""

import functools
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any, TypeVar

import flask

from app import errors, settings
from app.schemas.schema import MAX_UNKNOWN
from punctual.text import blanks
from web.incoming import parser

View = TypeVar("View", bound=Callable[..., Any])


def reject(view: View) -> View:
    """Check the query and the body against the schemas that `Blueprint.arguments` has noted on the view."""
    parameters = getattr(view, "query_parameters", ())
    has_body = hasattr(view, "max_body")

    @functools.wraps(view)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        _check_query(parameters)
        if not has_body:
            _check_empty_body()
        return view(*args, **kwargs)

    return wrapper  # type: ignore[return-value]


def _check_query(known: Collection[str]) -> None:
    accepted = f"only {', '.join(known)}" if known else "nothing"
    problems: dict[str, Any] = {}
    for name, values in islice(flask.request.args.lists(), len(known) + MAX_UNKNOWN):
        if name not in known:
            problems[name] = [f"Unknown field. This call accepts {accepted} in its query."]
        elif any(map(blanks.is_blank, values)):
            problems[name] = [blanks.RULE]
        elif len(set(values)) > 1:
            problems[name] = ["Has several values. Give it only once."]
    if problems:
        raise errors.Invalid(errors=problems)


def _check_empty_body() -> None:
    body = parser.read(flask.request, settings.load().PUNCTUAL_MAX_BODY)
    if body.strip() in {b"", b"null"}:
        return
    if names := list(islice(parser.parse(body), MAX_UNKNOWN)):
        raise errors.Invalid(errors={name: ["Unknown field. This call accepts no body."] for name in names})
