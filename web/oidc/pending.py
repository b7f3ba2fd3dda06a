"""Sign-ins that wait for the provider. Each has its own signed cookie, so any web process can finish it.

They are not in the session cookie, because two tabs that sign in at the same time would overwrite each other's.
"""

from dataclasses import asdict, dataclass

import flask
from itsdangerous import BadData, URLSafeTimedSerializer

from app import settings
from web import path_prefix

COOKIE_PREFIX = "punctual-sign-in-"

MAX_AGE = 900
"""Seconds that a person may spend on the provider's pages."""

MAX_COOKIE_BYTES = 4_000
"""Size above which older sign-ins are dropped, because servers reject a header of 8 KB."""


@dataclass(frozen=True, kw_only=True)
class SignIn:
    state: str
    nonce: str
    code_verifier: str
    back: str
    unsaved: str | None
    """Set if a form was refused: the ID under which the browser holds it for sending it again, or else "1"."""
    is_renewal: bool


def store(response: flask.Response, sign_in: SignIn) -> None:
    value = _signer().dumps(asdict(sign_in))
    path = path_prefix.cookie_path()
    size = len(value)
    for name, older in reversed(list(flask.request.cookies.items())):  # browsers send the oldest first
        if name.startswith(COOKIE_PREFIX) and (size := size + len(name) + len(older)) > MAX_COOKIE_BYTES:
            response.delete_cookie(name, path=path)
    response.set_cookie(
        COOKIE_PREFIX + sign_in.state,
        value,
        MAX_AGE,
        path=path,
        secure=flask.request.is_secure,
        httponly=True,
        samesite="Lax",
    )


def pop(state: str) -> SignIn | None:
    """Remove and return the sign-in that this browser began with this state."""
    try:
        sign_in = SignIn(**_signer().loads(flask.request.cookies.get(COOKIE_PREFIX + state, ""), max_age=MAX_AGE))
    except BadData:
        return None

    @flask.after_this_request
    def delete(response: flask.Response) -> flask.Response:
        response.delete_cookie(COOKIE_PREFIX + sign_in.state, path=path_prefix.cookie_path())
        return response

    return sign_in if sign_in.state == state else None


def _signer() -> URLSafeTimedSerializer:
    return URLSafeTimedSerializer(settings.load().secret_keys[::-1], salt="pending sign-in")  # the last key signs
