"""Sessions of the pages: a signed cookie with a fingerprint of the key, or with a person from OpenID Connect.

A session ends when its key is revoked or replaced, or when the provider no longer confirms the person's role.
A sign-out is recorded in PostgreSQL, because the cookie may have been copied.
"""

import hashlib
import hmac
import secrets
from dataclasses import asdict
from datetime import timedelta

import flask

from app import clock, db, settings
from app.access import api_keys, idempotency, sign_in_links
from app.access.actors import Actor
from app.enums import Via
from app.models import ApiKey
from web.access import identity
from web.oidc.people import Person

MAX_AGE = timedelta(days=7)
"""Lifetime of a session after the sign-in, used or not."""

MAX_RENEWAL_AGE = timedelta(hours=12)
"""Time after a person's sign-in in which the session is renewed. Otherwise an open tab would never be signed out."""

SIGN_OUT = "sign-out"
"""The route under which `idempotency` records ended sessions."""


def exists() -> bool:
    """Whether this browser has signed in. The session may have ended since."""
    return "key" in flask.session or "person" in flask.session


def check() -> None:
    """Clear the session if any copy of it has signed out. May raise Unavailable."""
    if is_checked():
        return
    with db.statement() as session:
        if idempotency.has_key(session, SIGN_OUT, _session_id()):
            flask.session.clear()
    flask.g.is_session_checked = True


def is_checked() -> bool:
    """Whether this request has no session, or has verified that its session has not signed out."""
    return not exists() or "is_session_checked" in flask.g


def end() -> None:
    """End the session in all web processes. May raise Unavailable."""
    if exists():
        with db.transaction() as session:
            idempotency.record_key(session, SIGN_OUT, _session_id(), db.now(session))
    flask.session.clear()


def _session_id() -> str:
    holder = person()
    return f"{holder.id if holder else flask.session['key']} {flask.session.get('since')} {flask.session.get('nonce')}"


def _begin(**values: object) -> None:
    end()  # a new session must not inherit data or the CSRF token of an earlier one
    flask.session.permanent = True
    flask.session.update(values, since=int(clock.now().timestamp()), nonce=secrets.token_hex(8))


def actor() -> Actor | None:
    """Return the holder of the session if it has not ended and its key or role is still valid."""
    check()
    holder = person()
    if holder is None:
        return _key_holder()
    if holder.role is None or _age("confirmed") > _confirmation_lifetime():
        return None
    return Actor(id=holder.id, name=holder.name, role=holder.role, via=Via.PAGE, address=flask.request.remote_addr)


def _key_holder() -> Actor | None:
    key_id, fingerprint, since = (flask.session.get(name) for name in ("key", "fingerprint", "since"))
    if not (isinstance(key_id, str) and isinstance(fingerprint, str) and isinstance(since, int | float)):
        return None
    if clock.now().timestamp() - since > MAX_AGE.total_seconds():
        return None
    if key_id == identity.ADMINISTRATOR:
        is_current = identity.matches_any(fingerprint, administrator_fingerprints())
        return identity.administrator(Via.PAGE) if is_current else None
    key = identity.cache.get(key_id)
    if key is None or not api_keys.is_valid(key, clock.now()):
        return None
    if not identity.matches_any(fingerprint, _fingerprints(_key_identity(key))):
        return None
    identity.record_use(key)
    return identity.holder(key, Via.PAGE)


def end_reason() -> str | None:
    """Return why the session of this browser's key has ended, or None if it has not."""
    if "key" not in flask.session or _key_holder():
        return None
    key_id = flask.session["key"]
    key = None if key_id == identity.ADMINISTRATOR else identity.cache.get(key_id)
    if key is None or api_keys.is_valid(key, clock.now()):
        return "Your session has ended"
    return "Your API key has been revoked" if key.revoked_at else "Your API key has expired"


def start(text: str) -> bool:
    """Start a session for the holder of a key. Return False if the key is invalid."""
    actor_ = identity.actor_of_key(text, Via.PAGE)
    if actor_ is None:
        return False
    key = identity.cache.get(actor_.key) if actor_.key else None
    _begin(key=actor_.id, fingerprint=_fingerprints(text if key is None else _key_identity(key))[0])
    return True


def start_by_link(token: str) -> bool:
    """Open an administrator's session with a one-time link. False if the link is invalid, expired or used."""
    config = settings.load()
    number = sign_in_links.read(config.secret_keys, token)
    if number is None:
        return False
    with db.transaction() as session:
        if not idempotency.record_key(session, "sign-in link", number, db.now(session)):
            return False
    return start(config.admin_keys[0])


def person() -> Person | None:
    """Return the person who signed in by OpenID Connect. The session may have ended since."""
    return Person(**flask.session["person"]) if "person" in flask.session else None


def start_for_person(holder: Person, login_hint: str | None) -> None:
    _begin(person=asdict(holder), confirmed=int(clock.now().timestamp()), login_hint=login_hint)


def is_renewable() -> bool:
    holder = person()
    is_our_provider = holder is not None and holder.issuer == settings.load().PUNCTUAL_OIDC_ISSUER
    return is_our_provider and _age("since") < MAX_RENEWAL_AGE


def claim_early_renewal() -> bool:
    """Return True once in the second half of a session, so that a provider that is down delays only one page."""
    if not is_renewable() or _age("confirmed") < _confirmation_lifetime() / 2 or flask.session.get("renewing"):
        return False
    flask.session["renewing"] = True
    return True


def can_renew(confirmed: Person) -> bool:
    """Return False if another tab has signed out in the meantime, or if the provider has confirmed somebody else."""
    holder = person()
    return holder is not None and holder.id == confirmed.id and is_renewable()


def renew(confirmed: Person, login_hint: str | None) -> None:
    """Extend a person's session, and keep the CSRF token of their open forms."""
    now = int(clock.now().timestamp())
    flask.session.update(person=asdict(confirmed), confirmed=now, renewing=False, login_hint=login_hint)


def _age(event: str) -> timedelta:
    return timedelta(seconds=clock.now().timestamp() - flask.session[event])


def _confirmation_lifetime() -> timedelta:
    return timedelta(minutes=settings.load().PUNCTUAL_OIDC_SESSION_MINUTES)


def administrator_fingerprints() -> list[str]:
    """Return the fingerprints of the administrator keys in the settings, the current one first."""
    return [fingerprint for key in settings.load().admin_keys for fingerprint in _fingerprints(key)]


def _fingerprints(text: str) -> list[str]:
    """Return the fingerprints of a key, one per secret key, the one for new sessions first.

    A fingerprint reveals nothing about the key. It changes when the key or the secret key changes.
    """
    return [hmac.digest(secret.encode(), text.encode(), hashlib.sha256).hex() for secret in settings.load().secret_keys]


def _key_identity(key: ApiKey) -> str:
    return f"{key.id} {key.digest}"
