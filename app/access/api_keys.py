"""API keys: create, verify and revoke them, and limit their tasks. Only a digest of each secret is stored."""

import hashlib
import hmac
import re
import secrets
import string
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import bindparam, func, or_, select, update
from sqlalchemy.orm import Session

from app import db, errors, models, shards
from app.access import actors, audit_log
from app.enums import Action
from app.models import ApiKey, Limit, Task
from punctual.text import wording

ALPHABET = string.digits + string.ascii_uppercase + string.ascii_lowercase
PREFIX = "punc_"
ID_LENGTH, SECRET_LENGTH, CHECKSUM_LENGTH = 12, 32, 6
"""Number of characters in each part of a key.

The secret has 190 random bits. It cannot be guessed, so a plain hash of it is safe to store.
"""

KEY_PATTERN = re.compile(
    rf"{PREFIX}(?P<id>[0-9A-Za-z]{{{ID_LENGTH}}})(?P<secret>[0-9A-Za-z]{{{SECRET_LENGTH}}})(?P<sum>[0-9A-Za-z]{{{CHECKSUM_LENGTH}}})"
)

LAST_USED_PRECISION = timedelta(minutes=1)
"""Minimum time between two updates of a key's `last_used_at`."""


@dataclass(frozen=True, kw_only=True)
class NewKey:
    """A new key, and its full text. The text is not stored, so it can be shown only now."""

    key: ApiKey
    text: str = field(repr=False)


def create(session: Session, now: datetime, fields: Mapping[str, Any]) -> NewKey:
    if (limit := fields.get("limit")) and session.get(Limit, limit) is None:
        raise errors.Invalid(errors={"limit": [f"Unknown limit {limit!r}. Create it first."]})
    key_id, secret = _random_text(ID_LENGTH), _random_text(SECRET_LENGTH)
    actor = actors.current(session)
    key = ApiKey(
        id=key_id, digest=_digest(secret), tasks=0, created_at=now, created_by=actor.name if actor else "", **fields
    )
    session.add(key)
    session.flush()
    audit_log.record_created(session, now, ApiKey, [key])
    return NewKey(key=key, text=f"{PREFIX}{key_id}{secret}{_checksum(key_id + secret)}")


def revoke(session: Session, now: datetime, key_id: str) -> ApiKey:
    """Revoke a key. Web processes that have cached the key reject it within seconds. May raise NotFound."""
    key = session.scalars(select(ApiKey).where(ApiKey.id == key_id).with_for_update()).one_or_none()
    if key is None:
        raise errors.NotFound("There is no such key.")
    if key.revoked_at is None:
        with audit_log.log_changes(session, now, Action.REVOKE, [key]):
            key.revoked_at = now
    return key


def parse(text: str) -> tuple[str, str] | None:
    """Return the id and the secret in the text of a key, or None if its format or its checksum is wrong."""
    match = KEY_PATTERN.fullmatch(text)
    if match is None or _checksum(match["id"] + match["secret"]) != match["sum"]:
        return None
    return match["id"], match["secret"]


def record_use(session: Session, key_id: str, now: datetime) -> None:
    """Record the time of a key's last use."""
    statement = update(ApiKey).where(ApiKey.id == key_id).values(last_used_at=now)
    session.execute(statement.execution_options(synchronize_session=False))


def accepts_secret(key: ApiKey, secret: str, now: datetime) -> bool:
    """Return whether the secret belongs to this key and the key is valid."""
    # compare the secret of an invalid key too, so that the response time does not reveal whether the key is valid
    is_match = hmac.compare_digest(key.digest, _digest(secret))
    return is_match and is_valid(key, now)


def is_valid(key: ApiKey, now: datetime) -> bool:
    """Return whether a key is neither revoked nor expired."""
    return key.revoked_at is None and (key.expires_at is None or now < key.expires_at)


def add_tasks(session: Session, key_id: str | None, new_tasks: int) -> None:
    """Add new tasks to the number of tasks of a key. Raise Forbidden if that exceeds the key's maximum.

    Call this function last in a transaction, because it locks the row of the key. Other transactions with the same key
    wait until this one ends. The counter does not decrease when tasks complete, so that firing a task never waits for
    this row. When the counter would exceed the maximum, the tasks are counted again.
    """
    if key_id is None:
        return
    # From another shard, the counter is committed before the tasks. If these are rolled back, it is still a bound.
    with shards.beside(session, shards.FIRST) as first:
        if db.execute(first, _ADD_TASKS, {"key_id": key_id, "new_tasks": new_tasks}).rowcount:
            return
        maximum = first.scalar(select(ApiKey.max_tasks).where(ApiKey.id == key_id).with_for_update())
        if maximum is None:  # the key was removed
            return
        correction = update(ApiKey).where(ApiKey.id == key_id).values(tasks=_count_up_to(session, key_id, maximum))
        first.execute(correction.execution_options(synchronize_session=False))


def require_room(session: Session, key_id: str, further_tasks: int) -> None:
    """Raise Forbidden if a key may not have so many more tasks. Unlike `add_tasks`, this changes nothing."""
    key = session.execute(select(ApiKey.tasks, ApiKey.max_tasks).where(ApiKey.id == key_id)).one_or_none()
    if key and key.max_tasks is not None and key.tasks + further_tasks > key.max_tasks:
        _count_up_to(session, key_id, key.max_tasks, further_tasks)


def _count_up_to(session: Session, key_id: str, maximum: int, further_tasks: int = 0) -> int:
    in_use = sum(shards.ask_each(session, lambda each: _count_in_shard(each, [key_id]).get(key_id, 0)))
    if in_use + further_tasks > maximum:
        raise errors.Forbidden(f"This key may have {wording.count(maximum, 'task')} at most.")
    return in_use


@shards.reads_everywhere
def count_in_use(session: Session, key_ids: Sequence[str]) -> dict[str, int]:
    """Return the number of active and paused tasks of each key, including tasks that the actor may not see."""
    return _count_in_shard(session, key_ids)


def _count_in_shard(session: Session, key_ids: Sequence[str]) -> dict[str, int]:
    tasks = Task.__table__.c  # a query of the model would omit tasks that the actor may not see
    query = select(tasks.created_by, func.count()).where(tasks.created_by.in_(key_ids), models.is_in_use(tasks))
    return dict(session.execute(query.group_by(tasks.created_by)).all())


def subtract_tasks(session: Session, deleted_tasks: Mapping[str, int]) -> None:
    """Subtract deleted tasks from the number of tasks of each key."""
    for key_id, count in sorted(deleted_tasks.items()):  # in a fixed order, so that two transactions cannot deadlock
        decrement = update(ApiKey).where(ApiKey.id == key_id).values(tasks=func.greatest(ApiKey.tasks - count, 0))
        session.execute(decrement.execution_options(synchronize_session=False))


def _random_text(length: int) -> str:
    return "".join(secrets.choice(ALPHABET) for _ in range(length))


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def _checksum(text: str) -> str:
    """Return the CRC-32 in base 62. It detects a mistyped key without a query."""
    number, digits = zlib.crc32(text.encode()), ""
    for _ in range(CHECKSUM_LENGTH):
        number, digit = divmod(number, len(ALPHABET))
        digits = ALPHABET[digit] + digits
    return digits


_NEW_COUNT = ApiKey.tasks + bindparam("new_tasks")
_ADD_TASKS = (
    update(ApiKey)
    .where(ApiKey.id == bindparam("key_id"), or_(ApiKey.max_tasks.is_(None), ApiKey.max_tasks >= _NEW_COUNT))
    .values(tasks=_NEW_COUNT)
)
