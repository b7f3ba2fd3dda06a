"""Convert every exception into `{"code", "status", "message", "errors"}`, or into an error page for a browser."""

import logging
from http import HTTPStatus

import flask
from werkzeug.exceptions import HTTPException

from app import errors
from web.access import auth, routes
from web.ui import refusals, sign_in

CODES = {error.status: error.code for error in errors.PunctualError.__subclasses__()}

MESSAGES = {
    HTTPStatus.NOT_FOUND: errors.NotFound().message,
    HTTPStatus.METHOD_NOT_ALLOWED: "This address does not support the method. See the Allow header.",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: errors.TooLarge().message,
    HTTPStatus.TOO_MANY_REQUESTS: errors.RateLimited().message,
}
"""Replacements for Werkzeug's messages that are written for developers or people in a browser."""

log = logging.getLogger(__name__)


def register(app: flask.Flask) -> None:
    """Install the error handler."""
    app.register_error_handler(Exception, handle)


def handle(exc: Exception) -> flask.Response:
    """Return the response for any exception of a view or the framework."""
    if isinstance(exc, HTTPException):
        return _from_http_exception(exc)
    if isinstance(exc, errors.Unavailable):
        explained = routes.explain(exc)
        _log_unavailable(explained.message, exc.__cause__)
        return _from_punctual_error(explained)
    if isinstance(exc, errors.PunctualError):
        return _from_punctual_error(exc)
    log.error("%s %s failed, returning status 500", flask.request.method, flask.request.path, exc_info=exc)
    return _from_punctual_error(errors.PunctualError())


def _log_unavailable(message: str, cause: BaseException | None) -> None:
    """Log the route instead of the path, and only the type of the cause, because both may contain a secret."""
    if flask.request.blueprint == "health":  # probes report their own failures, and ask every few seconds
        return
    reason = f" ({type(cause).__name__})" if cause else ""
    log.warning("%s %s returns status 503%s: %s", flask.request.method, flask.request.url_rule, reason, message)


def _from_punctual_error(exc: errors.PunctualError) -> flask.Response:
    is_passing = isinstance(exc, errors.Locked | errors.TimedOut)
    response = _error_response(exc.code, exc.status, exc.message, exc.errors, is_passing=is_passing)
    if isinstance(exc, errors.Unauthorized):
        response.headers["WWW-Authenticate"] = "Bearer"
    # a limit on simultaneous lists ends within seconds, not with the minute of the rate limiter
    flask.g.is_busy = isinstance(exc, errors.RateLimited)
    return response


def _from_http_exception(exc: HTTPException) -> flask.Response:
    status = HTTPStatus(exc.code or HTTPStatus.INTERNAL_SERVER_ERROR)
    code = CODES.get(status) or status.phrase.lower().replace(" ", "_")
    response = _error_response(code, status, MESSAGES.get(status) or exc.description or status.phrase, {})
    response.headers.extend([(name, value) for name, value in exc.get_headers() if not name.startswith("Content-")])
    return response


def _error_response(
    code: str, status: int, message: str, fields: errors.FieldErrors, *, is_passing: bool = False
) -> flask.Response:
    if _wants_page():
        # in an outage, the form's page would fail too, whereas a reload of the error page sends the form again
        has_pages = status < HTTPStatus.INTERNAL_SERVER_ERROR or is_passing
        if has_pages and (refusal := refusals.back_to_page(status, message, fields)):
            return refusal
        return flask.make_response(sign_in.refuse(status, message, fields))
    response = flask.jsonify(code=code, status=status, message=message, errors=fields)
    response.status_code = status
    return response


def _wants_page() -> bool:
    """Whether to answer with a page: for addresses of pages, and for unknown addresses if a browser asks."""
    if flask.request.endpoint is not None or flask.request.path.startswith(auth.API):
        return flask.request.blueprint == auth.PAGES
    return flask.request.accept_mimetypes.best_match(["application/json", "text/html"]) == "text/html"
