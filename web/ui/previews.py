"""The time at which a page was read. Its forms send it, so that an action leaves out the items that came later.

The script updates the field with each refresh, and no refresh happens while a dialog is open.
"""

from datetime import datetime

import flask
from sqlalchemy.orm import Session

from app import db, errors, schedules
from app.db import replica
from app.enums import Role
from web.access import auth
from web.ui.rendering import blp

FIELD = "as_of"
HEADER = "X-As-Of"

WITH_OWN_TIME = {"ui.overview"}
"""The endpoints that read the time anyway, and call `note_time`."""


@blp.before_request
def read_time() -> None:
    if flask.request.method == "GET" and auth.may(Role.OPERATOR) and flask.request.endpoint not in WITH_OWN_TIME:
        with auth.reading() as session:
            note_time(session, db.now(session))


def note_time(session: Session, now: datetime) -> None:
    """Note a time before the page's items are read, because an action must not include an item that the page missed."""
    flask.g.as_of = replica.complete_until(session, now).isoformat()


@blp.after_request
def add_header(response: flask.Response) -> flask.Response:
    if "as_of" in flask.g:
        response.headers[HEADER] = flask.g.as_of
    return response


def as_of() -> datetime | None:
    """Return the time of the page that has sent this request, if its form has one. May raise Malformed."""
    text = flask.request.form.get(FIELD)
    try:
        return schedules.parse_time(text) if text else None
    except errors.Invalid as exc:
        raise errors.Malformed("This form is damaged. Reload the page. Nothing was changed.") from exc
