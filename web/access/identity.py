"""Find out whose API key a request contains."""

import hmac
from collections.abc import Iterable

import flask

from app import clock, db, settings
from app.access import api_keys
from app.access.actors import Actor
from app.enums import Role, Via
from app.models import ApiKey

ADMINISTRATOR = "admin"
"""ID of the key in `PUNCTUAL_ADMIN_KEY`."""

CACHE_TIME = 2.0
"""Seconds for which a process caches a key. A revoked key may keep working for this long."""


def bearer(header: str) -> str | None:
    """Return the key from an Authorization header."""
    scheme, _, key = header.partition(" ")
    # WSGI decodes headers as latin-1
    return key.strip().encode("latin-1", "replace").decode(errors="replace") if scheme.lower() == "bearer" else None


def actor_of_key(text: str | None, via: Via) -> Actor | None:
    """Return the holder of a key, or None if the key is invalid. Takes equally long for all invalid keys."""
    if text is None:
        return None
    if matches_any(text, settings.load().admin_keys):
        return administrator(via)
    parsed_key = api_keys.parse(text)
    key = cache.get(parsed_key[0]) if parsed_key else None
    if parsed_key is None or key is None or not api_keys.accepts_secret(key, parsed_key[1], clock.now()):
        return None
    record_use(key)
    return holder(key, via)


def record_use(key: ApiKey) -> None:
    """Record when a key was last used, to the minute. Each process does this by itself, which is harmless."""
    now = clock.now()
    if key.last_used_at is None or now - key.last_used_at > api_keys.LAST_USED_PRECISION:
        key.last_used_at = now  # the cached copy; the next query reads the stored value
        with db.transaction() as session:
            api_keys.record_use(session, key.id, now)


def administrator(via: Via) -> Actor:
    return Actor(id=ADMINISTRATOR, name="administrator", role=Role.ADMIN, via=via, address=flask.request.remote_addr)


def holder(key: ApiKey, via: Via) -> Actor:
    return Actor(
        id=key.id,
        name=key.name,
        role=Role(key.role),
        via=via,
        key=key.id,
        address=flask.request.remote_addr,
        queues=None if key.queues is None else tuple(key.queues),
        labels=key.labels,
        limit=key.limit,
    )


def matches_any(text: str, accepted: Iterable[str]) -> bool:
    """Compare in constant time."""
    candidate = text.encode(errors="replace")
    return any(hmac.compare_digest(candidate, accepted_text.encode()) for accepted_text in accepted)


class KeyCache:
    """Caches API keys for `CACHE_TIME` seconds, so that most requests need no query for them."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[float, ApiKey]] = {}

    def get(self, key_id: str) -> ApiKey | None:
        """Return the key with this ID, or None. Raise Unavailable if it is not cached and PostgreSQL is down."""
        until, key = self.entries.get(key_id, (0.0, None))
        if key is not None and clock.monotonic() < until:
            return key
        with db.transaction() as session:
            stored_key = session.get(ApiKey, key_id)
            if stored_key is not None:
                session.expunge(stored_key)
        if stored_key is None:  # not cached, because it may be created at any moment
            self.entries.pop(key_id, None)
        else:
            self.entries[key_id] = (clock.monotonic() + CACHE_TIME, stored_key)
        return stored_key

    def last(self, key_id: str) -> ApiKey | None:
        """Return the last cached copy of a key, however old."""
        return self.entries.get(key_id, (0.0, None))[1]


cache = KeyCache()


def remove_from_cache(key_id: str) -> None:
    """Remove a key from the cache of this process."""
    cache.entries.pop(key_id, None)
