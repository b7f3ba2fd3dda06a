"""Lets a form act once, even if a double click or a reload sends it twice."""

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from typing import Any, ParamSpec

import flask
from markupsafe import Markup, escape

from app import db
from app.access import idempotency
from web.access import auth
from web.ui import rendering

Arguments = ParamSpec("Arguments")

FIELD = "once"
"""The hidden field with a random value for each time that a form is shown."""

ALREADY_SENT = "This form was already sent. Nothing was repeated."


def act(step: Callable[[], Any], subject: str = "") -> Any:
    """Call `step` in a transaction and return its JSON result, or return the result of the same earlier submission."""
    form, actor = flask.request.form, auth.actor()
    with auth.transaction() as session:
        if not form.get(FIELD) or actor is None:
            return step()
        # the content is a part of the key, because the buttons of a page share one form. The token may be renewed
        content = [actor.id, flask.request.full_path, subject, form.to_dict(flat=False) | {"csrf_token": []}]
        request = idempotency.Request(route="pages", key="", content=content)
        return idempotency.respond_once(session, db.now(session), replace(request, key=request.digest), step, wait=True)


def view(function: Callable[Arguments, flask.Response]) -> Callable[Arguments, flask.Response]:
    """Run a view in one transaction. A repeated form gets the first redirect and its messages.

    The view must refuse by raising an error. A page that it renders is not saved, because it may show a secret.
    """

    @wraps(function)
    def wrapper(*args: Arguments.args, **kwargs: Arguments.kwargs) -> flask.Response:
        responses: list[flask.Response] = []
        earlier = list(flask.session.get("_flashes", ()))

        def step() -> dict[str, Any]:
            responses.append(function(*args, **kwargs))
            messages = [(kind, escape(text)) for kind, text in flask.session.get("_flashes", ())[len(earlier) :]]
            return {"address": responses[0].location, "messages": messages}

        try:
            saved = act(step, "view")
        except Exception:
            flask.session["_flashes"] = earlier  # a failed commit must not report a success
            raise
        return responses[0] if responses else _repeat(saved["address"], saved["messages"])

    return wrapper


def _repeat(address: str | None, messages: list[list[str]]) -> flask.Response:
    if not address:
        return rendering.redirect_back(ALREADY_SENT, flask.url_for("ui.overview"))
    for kind, html in messages:
        flask.flash(Markup(html), kind)  # noqa: S704 - it was escaped before it was saved
    return flask.make_response(flask.redirect(address, 303))
