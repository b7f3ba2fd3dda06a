"""Sign-in by OpenID Connect: the way to the provider and back.

A session is short, so that a removed role ends soon. It is renewed by the same way, without a question to the person.
"""

import logging
import re
import secrets

import flask
from flask_wtf.csrf import CSRFError
from werkzeug.exceptions import RequestEntityTooLarge

from app import errors, settings
from web.access import auth, sessions
from web.oidc import config, pending, people
from web.ui.rendering import MAX_FORM, NOT_SAVED, PART, blp, csrf, page, safe_address

log = logging.getLogger(__name__)

MAX_BACK = 2_000
"""Bytes of the longest address to return to. It must fit in a cookie."""

FORM_ID = re.compile(r"[0-9a-f]{32}")
"""The ID of a form that the browser holds during a renewal. It is random, so that no link can send the form."""


@blp.app_template_global()
def single_sign_on_url(**parameters: str | None) -> str | None:
    """Return the address that begins a sign-in. It is on the callback's host, which must receive its cookie."""
    return _public_url("ui.begin_sign_on", **parameters) if config.is_enabled() else None


def _public_url(endpoint: str, **parameters: str | None) -> str:
    path = flask.current_app.url_map.bind("").build(endpoint, parameters)  # `url_for` would repeat a prefix
    return settings.load().PUNCTUAL_PUBLIC_URL + path


def renewal_page(back: str | None, unsaved: str | None = None) -> flask.Response:
    """Return a page that leads to the provider. After a form, our `form-action` policy would block a redirect."""
    return page("renewal", address=single_sign_on_url(back=back, unsaved=unsaved, prompt="none"))


def hold_form(back: str | None) -> flask.Response | None:
    """Return a page that renews the session and then sends this request's form again, or None if it must not.

    The form waits in the tab's storage. It is sent with its own CSRF token, and only after the provider has confirmed
    the same person, so it passes all checks of any other form.
    """
    request = flask.request
    if not sessions.is_renewable() or PART in request.headers:
        return None
    request.max_content_length = MAX_FORM
    try:
        csrf.protect()
    except (CSRFError, RequestEntityTooLarge):
        return None
    if request.files:
        return None
    form_id = secrets.token_hex(16)
    held = {
        "id": form_id,
        "action": request.script_root + request.full_path.rstrip("?"),
        "fields": list(request.form.items(multi=True)),
        "renewal": single_sign_on_url(back=back, unsaved=form_id, prompt="none"),
    }
    response = page("renewal", address=single_sign_on_url(back=back, unsaved="1", prompt="none"), hold=held)
    response.headers["Cache-Control"] = "no-store"  # the fields may contain secrets
    return response


@blp.before_request
def renew_early() -> flask.Response | None:
    """Renew an old session when the person opens a page, so that it rarely ends while they fill in a form."""
    request = flask.request
    opens_page = request.method == "GET" and request.headers.get("Sec-Fetch-Dest") == "document"
    if opens_page and auth.actor() and sessions.claim_early_renewal():
        return renewal_page(request.script_root + request.full_path.rstrip("?"))
    return None


@blp.get("/sign-in/oidc")
def begin_sign_on() -> flask.typing.ResponseReturnValue:
    """Send the browser to the provider."""
    if not config.is_enabled():
        raise errors.NotFound
    from web.oidc import provider  # noqa: PLC0415 - loads Authlib

    query = flask.request.args
    back, unsaved = safe_address(query.get("back")), query.get("unsaved")
    if unsaved and not FORM_ID.fullmatch(unsaved):
        unsaved = "1"
    back = back if back and len(back.encode()) <= MAX_BACK else flask.url_for("ui.overview")
    parameters = {"prompt": query["prompt"]} if query.get("prompt") in {"none", "login"} else {}
    is_renewal = query.get("prompt") == "none"
    if is_renewal and (hint := flask.session.get("login_hint")):  # the provider may know several accounts
        parameters["login_hint"] = hint
    try:
        values = provider.authorization(_public_url("ui.finish_sign_on"), **parameters)
    except errors.PunctualError as error:
        return _failure(error, back, unsaved=unsaved, is_renewal=is_renewal)
    response = flask.make_response(flask.redirect(values.pop("url"), 303))
    pending.store(response, pending.SignIn(**values, back=back, unsaved=unsaved, is_renewal=is_renewal))
    return response


@blp.get("/sign-in/oidc/callback")
def finish_sign_on() -> flask.typing.ResponseReturnValue:
    """Start or renew the session of a person who returns from the provider."""
    if not config.is_enabled():
        raise errors.NotFound
    sessions.check()
    sign_in = pending.pop(flask.request.args.get("state", ""))
    if sign_in is None:  # any site can link here, so an existing session stays
        message = "This sign-in has expired or began in another browser. Sign in again."
        return _failure(errors.Unauthorized(message), flask.url_for("ui.overview"))
    try:
        _admit(sign_in, _claims(sign_in))
    except errors.PunctualError as error:
        if _ends_session(error, sign_in):
            sessions.end()
        return _failure(error, sign_in.back, unsaved=sign_in.unsaved, is_renewal=sign_in.is_renewal)
    if sign_in.is_renewal and FORM_ID.fullmatch(str(sign_in.unsaved)):
        return page("renewal", address=sign_in.back, resend=sign_in.unsaved)
    if sign_in.unsaved:  # the script fills in the form again
        flask.flash(NOT_SAVED, "lasting unsaved")
    return flask.redirect(sign_in.back, 303)


def _ends_session(error: errors.PunctualError, sign_in: pending.SignIn) -> bool:
    """After a failed early renewal, a session keeps the rest of its time, unless the person has lost their role."""
    if sessions.person() is None or isinstance(error, errors.Unavailable):
        return False
    return isinstance(error, errors.Forbidden) or not sign_in.is_renewal or sessions.actor() is None


def _claims(sign_in: pending.SignIn) -> people.Claims:
    from web.oidc import provider  # noqa: PLC0415 - loads Authlib

    query = flask.request.args
    if code := query.get("code"):
        callback = _public_url("ui.finish_sign_on")
        return provider.redeem(code, callback=callback, code_verifier=sign_in.code_verifier, nonce=sign_in.nonce)
    log.info("the provider refused a sign-in: %.100r %.300r", query.get("error"), query.get("error_description", ""))
    if query.get("error") in {"server_error", "temporarily_unavailable"}:
        raise errors.Unavailable(provider.UNAVAILABLE)
    if sign_in.is_renewal:
        raise errors.Unauthorized("Your session at the provider has ended. Sign in again.")
    raise errors.Unauthorized("The provider refused the sign-in. Try again. The log of the server has the reason.")


def _admit(sign_in: pending.SignIn, claims: people.Claims) -> None:
    person = people.from_claims(claims)
    if sign_in.is_renewal and not sessions.can_renew(person):
        raise errors.Unauthorized("Your session has ended. Sign in again.")
    if person.role is None:
        log.warning(
            "sign-in of %r rejected: no role in PUNCTUAL_OIDC_ROLES for %s", person.name, people.describe(claims)
        )
        raise errors.Forbidden(f"{person.name} has no role in Punctual. Ask an administrator for access.")
    if sign_in.is_renewal:
        sessions.renew(person, people.login_hint(claims))
        return
    sessions.start_for_person(person, people.login_hint(claims))
    log.info("%r signed in as %s: actor %s, subject %r", person.name, person.role, person.id, person.subject)


def _failure(
    error: errors.PunctualError, back: str, *, unsaved: str | None = None, is_renewal: bool = False
) -> flask.typing.ResponseReturnValue:
    if is_renewal and sessions.actor():  # the session has time left, or another tab has renewed it
        if unsaved:
            flask.flash(NOT_SAVED, "lasting unsaved")
        return flask.redirect(back, 303)
    values = {"wrong": False, "expired": False, "back": back, "unsaved": "1" if unsaved else None}
    return page("sign_in", status=error.status, failure=error, **values)
