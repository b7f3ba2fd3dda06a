"""Sign-in with a key or a one-time link, sign-out, and the error page."""

from contextlib import suppress
from http import HTTPStatus

import flask

from app import errors
from punctual.errors import error_lines
from web.access import auth, sessions
from web.ui import single_sign_on
from web.ui.rendering import NOT_SAVED, add_security_headers, blp, form_page, page, safe_address


@blp.route("/sign-in", methods=["GET", "POST"])
def sign_in() -> flask.typing.ResponseReturnValue:
    """Ask for a key, and open a session for its holder. A one-time link needs no key."""
    sessions.check()
    wrong = False
    link = flask.request.args.get("link")
    if link is not None and flask.request.method == "GET":
        if sessions.start_by_link(link) or sessions.exists():
            return flask.redirect(flask.url_for("ui.overview"), 303)
        return page("sign_in", status=401, wrong=False, expired=True, back=flask.url_for("ui.overview"), unsaved=None)
    unsaved = flask.request.values.get("unsaved")
    if flask.request.method == "POST":
        if sessions.start(flask.request.form.get("key", "").strip()):
            if unsaved:  # the script fills in the form again
                flask.flash(NOT_SAVED, "lasting unsaved")
            return flask.redirect(safe_address(flask.request.form.get("back")) or flask.url_for("ui.overview"), 303)
        wrong = True
    back = flask.request.form.get("back") or flask.request.args.get("back")
    if back and not wrong and sessions.is_renewable():
        return single_sign_on.renewal_page(back, unsaved)
    back = safe_address(back) or flask.url_for("ui.overview")
    values = {"wrong": wrong, "expired": False, "back": back, "unsaved": unsaved, "ended": sessions.end_reason()}
    return page("sign_in", status=401 if wrong else 200, **values)


@blp.post("/sign-out")
def sign_out() -> flask.typing.ResponseReturnValue:
    """End the session."""
    sessions.end()
    return flask.redirect(flask.url_for("ui.sign_in"), 303)


def refuse(status: int, message: str, problems: errors.FieldErrors) -> flask.typing.ResponseReturnValue:
    """Return an error page, or redirect to the sign-in page if the request has no valid session.

    After the sign-in, the browser returns to the requested page, or to the page whose form it sent.
    """
    if status == HTTPStatus.UNAUTHORIZED:
        if flask.request.endpoint == "ui.sign_out" and sessions.person():  # the sign-in page would renew the session
            return sign_out()
        is_form = flask.request.method == "POST"
        back = form_page() if is_form else safe_address(flask.request.script_root + flask.request.full_path.rstrip("?"))
        if is_form and (renewal := single_sign_on.hold_form(back)):
            return renewal
        return flask.redirect(flask.url_for("ui.sign_in", back=back, unsaved=1 if is_form else None), 303)
    if status == HTTPStatus.NOT_FOUND and auth.actor() is None:  # unknown addresses are not authorized
        with suppress(errors.PunctualError):
            flask.g.actor = sessions.actor()
    values = {"phrase": HTTPStatus(status).phrase, "message": message, "problems": error_lines(problems)}
    # an unknown address has no blueprint that would add the headers
    return add_security_headers(page("error", status=status, **values))
