"""One-time links that sign a person in as administrator. `script/server` prints a link.

A link is signed with the session key. Everybody who knows it could forge a session anyway, so links add no risk.
"""

import secrets
from collections.abc import Sequence

from itsdangerous import BadData, URLSafeTimedSerializer

LIFETIME = 600
"""Seconds after which a link is no longer accepted."""


def create(secret_keys: Sequence[str]) -> str:
    """Return the token of a new link."""
    return str(_serializer(secret_keys).dumps(secrets.token_urlsafe(12)))


def read(secret_keys: Sequence[str], token: str) -> str | None:
    """Return the random number in the token, or None if the token is forged or expired.

    The caller must accept each number only once.
    """
    try:
        return str(_serializer(secret_keys).loads(token, max_age=LIFETIME))
    except BadData:
        return None


def _serializer(secret_keys: Sequence[str]) -> URLSafeTimedSerializer:
    # itsdangerous signs with the last key and accepts all keys. The settings list the signing key first.
    return URLSafeTimedSerializer(list(reversed(secret_keys)), salt="sign-in link")
