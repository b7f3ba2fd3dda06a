"""Responses to requests with an idempotency key, so that a repeated request has no further effect.

A request's changes and its response are committed in one transaction. If the process dies before the commit, nothing is
saved, and a repeated request is executed. The REST API and Celery calls share this module.
"""

import hashlib
import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, func, select, tuple_
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import errors
from app.models import SavedResponse

RETENTION = timedelta(hours=24)
"""Time that a response is kept."""

TIMEOUT_SECONDS = 1.5
"""Seconds to wait for another request with the same key.

If a web process dies, the gateway may repeat its request in another process. PostgreSQL releases the lock of the dead
process only a little later.
"""

CHECK_INTERVAL = 0.05
"""Seconds between two attempts to lock the key."""

BATCH = 5_000


@dataclass(frozen=True, kw_only=True)
class Request:
    """The identity of a request: its route, its key and its content."""

    route: str
    key: str
    content: Any

    @property
    def digest(self) -> str:
        """A hash of the content that does not depend on the order of JSON keys."""
        return hashlib.sha256(json.dumps(self.content, sort_keys=True).encode()).hexdigest()


def respond_once(session: Session, now: datetime, request: Request, execute: Callable[[], Any], *, wait: bool) -> Any:
    """Return the saved response, or call `execute` and save its JSON result.

    If another request with this key is in progress, wait for it. Unless `wait` is set, raise Conflict after
    TIMEOUT_SECONDS. Raise Invalid if the key was used with other content. Errors of `execute` are not saved.
    """
    _lock(session, request, wait=wait)
    saved = session.get(SavedResponse, (request.route, request.key))
    if saved is not None and saved.created_at > now - RETENTION:
        if saved.digest != request.digest:
            raise errors.Invalid(
                errors={
                    "idempotency_key": [
                        "This key was already used for a different request. Use a new key for each request."
                    ]
                }
            )
        return saved.response
    values = {"digest": request.digest, "response": execute(), "created_at": now}
    key = {"route": request.route, "key": request.key}
    session.execute(
        insert(SavedResponse).values(key | values).on_conflict_do_update(constraint="pk_saved_responses", set_=values)
    )
    return values["response"]


def record_key(session: Session, route: str, key: str, now: datetime) -> bool:
    """Record that a key was used. Return False if it had been used before."""
    values = {"route": route, "key": key, "digest": "", "response": True, "created_at": now}
    inserted = session.execute(
        insert(SavedResponse).values(values).on_conflict_do_nothing().returning(SavedResponse.key)
    )
    return inserted.first() is not None


def has_key(session: Session, route: str, key: str) -> bool:
    """Return whether `record_key` has recorded a key. The record stays for at least RETENTION."""
    return session.scalar(select(SavedResponse.key).filter_by(route=route, key=key)) is not None


def delete_old(session: Session, now: datetime, limit: int = BATCH) -> int:
    """Delete expired responses and return their number."""
    old = select(SavedResponse.route, SavedResponse.key).where(SavedResponse.created_at <= now - RETENTION).limit(limit)
    deleted = session.execute(
        delete(SavedResponse)
        .where(tuple_(SavedResponse.route, SavedResponse.key).in_(old))
        .returning(SavedResponse.key)
    )
    return len(deleted.all())


def _lock(session: Session, request: Request, *, wait: bool) -> None:
    """Lock the key until this transaction ends."""
    lock = func.hashtextextended(f"{request.route}\n{request.key}", 0)
    if wait:
        session.execute(select(func.pg_advisory_xact_lock(lock)))
        return
    end = time.monotonic() + TIMEOUT_SECONDS
    while not session.scalar(select(func.pg_try_advisory_xact_lock(lock))):
        if time.monotonic() > end:
            raise errors.Conflict(
                "A request with this idempotency key is still in progress. Try again in a few seconds."
            )
        time.sleep(CHECK_INTERVAL)
