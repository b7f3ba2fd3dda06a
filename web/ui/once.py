"""Lets a form act once, even if a double click or the browser sends it twice."""

from collections.abc import Callable
from dataclasses import replace

import flask

from app import db
from app.access import idempotency
from web.access import auth

FIELD = "once"
"""The hidden field with a random value for each time that a form is shown."""


def act(step: Callable[[], str], subject: str = "") -> str:
    """Call `step` in a transaction and return its result, or return the result of the same earlier submission."""
    form, actor = flask.request.form, auth.actor()
    with auth.transaction() as session:
        if not form.get(FIELD) or actor is None:
            return step()
        # the content is a part of the key, because the buttons of a page share one form
        content = [actor.id, flask.request.full_path, subject, form.to_dict(flat=False)]
        request = idempotency.Request(route="pages", key="", content=content)
        return str(
            idempotency.respond_once(session, db.now(session), replace(request, key=request.digest), step, wait=True)
        )
