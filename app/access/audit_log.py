"""The audit log: each change that a person or an app made to a task, run, key, limit or calendar.

The transaction of a change also writes its entry, so the log never misses or invents a change. Changes by Punctual
itself are not logged, because its runs show them. A chore chains the entries by hashes a second later, so that changes
need not wait for each other. Clients can verify the chain over REST, see `digest`.
"""

import hashlib
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from enum import StrEnum
from operator import attrgetter
from typing import Any
from uuid import UUID

from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from app import db, json_values, models, redaction
from app.access import actors
from app.enums import Action, Subject
from app.models import JSON, ApiKey, AuditEntry, Calendar, Limit, Run, Task

Row = Task | Run | ApiKey | Limit | Calendar
BeforeAfter = tuple[JSON | None, JSON | None]
"""The changed fields before and after a change."""

SUBJECTS: dict[type[Row], Subject] = {
    Task: Subject.TASK,
    Run: Subject.RUN,
    ApiKey: Subject.KEY,
    Limit: Subject.LIMIT,
    Calendar: Subject.CALENDAR,
}

JSON_TYPES = frozenset({str, int, bool, dict, list, type(None)})
"""Types that need no conversion to JSON."""

FIRST_PREVIOUS = "0" * 64
"""The `previous` of the first entry."""

BATCH = 1_000

MAX_ARGUMENTS_SIZE = 1024
"""Size in bytes from which only a hash of the arguments is logged, so that clients cannot fill the disk."""

_TASK = models.audited_columns(Task)
_RUN = {"state": "state", "reason": "reason", "cancel_reason": "cancelling", "attempt": "attempt"}
# without the digest of the key
_KEY = {name: name for name in ("name", "role", "queues", "labels", "limit", "max_tasks", "expires_at", "revoked_at")}
_LIMIT = {name: name for name in ("concurrency", "per_second")}
_CALENDAR = {name: name for name in ("holidays", "categories", "weekend", "closed", "open")}
LOGGED_COLUMNS: dict[type[Row], dict[str, str]] = {
    Task: _TASK,
    Run: _RUN,
    ApiKey: _KEY,
    Limit: _LIMIT,
    Calendar: _CALENDAR,
}
"""The columns that are logged, with their field names in the API."""

_READ_VALUES = {kind: attrgetter(*columns) for kind, columns in LOGGED_COLUMNS.items()}

IS_UNSEALED = AuditEntry.position.is_(None)

_INSERT = insert(AuditEntry).inline()


def snapshot(row: Any, kind: type[Row] | None = None) -> JSON:
    """Return the logged columns of a row as JSON."""
    return {
        name: value if (value := getattr(row, column)).__class__ in JSON_TYPES else _to_json(value)
        for column, name in LOGGED_COLUMNS[kind or type(row)].items()
    }


@contextmanager
def log_changes(session: Session, now: datetime, action: Action, rows: Sequence[Row]) -> Iterator[None]:
    """Log the changes that the `with` block makes to rows. Nothing is logged without a change or without an actor."""
    if actors.current(session) is None:
        yield
        return
    before = [_READ_VALUES[type(row)](row) for row in rows]
    yield
    session.flush()
    changed = [(row, _changed_fields(row, old)) for row, old in zip(rows, before, strict=True)]
    record(
        session,
        now,
        action,
        [row for row, before_after in changed if before_after],
        [changes for _, changes in changed if changes],
    )


def record(
    session: Session,
    now: datetime,
    action: Action,
    rows: Sequence[Any],
    changes: Sequence[BeforeAfter],
    kind: type[Row] | None = None,
) -> None:
    """Write an entry for each row that an action changed."""
    actor = actors.current(session)
    if actor is None or not rows:
        return
    actor_fields = {"at": now, "actor": actor.id, "actor_name": actor.name, "via": actor.via, "address": actor.address}
    entries = [
        actor_fields
        | _subject(row, kind or type(row))
        | {"action": action, "before": _masked(before), "after": _masked(after)}
        for row, (before, after) in zip(rows, changes, strict=True)
    ]
    if len(entries) == 1:  # COPY would take one more round trip
        db.execute(session, _INSERT, entries[0])
    else:
        db.copy_rows(session, AuditEntry.__table__, entries)


def record_created(session: Session, now: datetime, kind: type[Row], rows: Sequence[Any]) -> None:
    """Log new rows. `rows` may also be plain objects with the same attributes."""
    if actors.current(session) is not None:
        record(session, now, Action.CREATE, rows, [(None, snapshot(row, kind)) for row in rows], kind)


def past_arguments(session: Session, task: Task, since: datetime) -> tuple[Any, Any]:
    """Return the `args` and `kwargs` that a task had at a time in the past.

    If they have changed since, they are masked, and long ones are replaced by a hash.
    """
    arguments = {"args": task.args, "kwargs": task.kwargs}
    if task.updated_at > since:
        entries = select(AuditEntry).where(AuditEntry.subject_id == str(task.id), AuditEntry.at > since)
        for name in arguments:
            first_change = entries.where(AuditEntry.before.has_key(name)).order_by(AuditEntry.id).limit(1)
            if (entry := session.scalar(first_change)) and entry.before:
                arguments[name] = redaction.mask(entry.before[name])  # earlier releases masked less
    return arguments["args"], arguments["kwargs"]


def before_deletion(session: Session, task: Task) -> JSON:
    """Return the fields that the last deletion of a task changed, such as its state. Its entry may have expired."""
    deletions = select(AuditEntry.before).where(
        AuditEntry.subject_id == str(task.id), AuditEntry.action == Action.DELETE, AuditEntry.at == task.updated_at
    )
    return session.scalar(deletions.order_by(AuditEntry.id.desc()).limit(1)) or {}


def seal(session: Session) -> int:
    """Add new entries to the chain, and return their number. Only one beat does this at a time.

    The chain numbers its entries separately, because a slow transaction may commit lower ids after higher ones.
    """
    if not db.try_lock(session, db.Lock.SEAL_AUDIT):
        return 0
    new_entries = select(AuditEntry).where(IS_UNSEALED).order_by(AuditEntry.id).limit(BATCH)
    entries = session.scalars(new_entries).all()
    if not entries:
        return 0
    sealed_entries = select(AuditEntry.position, AuditEntry.hash).where(AuditEntry.position.is_not(None))
    last_entry = session.execute(sealed_entries.order_by(AuditEntry.position.desc()).limit(1)).one_or_none()
    position, previous = (0, FIRST_PREVIOUS) if last_entry is None else (last_entry.position, last_entry.hash)
    for position, entry in enumerate(entries, position + 1):  # noqa: B020 - continues from the last position
        entry.position, entry.previous = position, previous
        entry.hash = previous = digest(as_json(entry))
    return len(entries)


def as_json(entry: AuditEntry) -> JSON:
    """Return an entry as REST shows it."""
    return {column.key: _to_json(getattr(entry, column.key)) for column in AuditEntry.__table__.columns}


def digest(entry: JSON) -> str:
    """Return the hash of an entry as REST shows it.

    It covers all fields except `hash`, as JSON with sorted keys and without spaces, in UTF-8. One field is the hash of
    the previous entry, so a change to an old entry invalidates every later one.
    """
    hashed_fields = {name: value for name, value in entry.items() if name != "hash"}
    return hashlib.sha256(_canonical_json(hashed_fields).encode()).hexdigest()


def _changed_fields(row: Row, earlier: Sequence[Any]) -> BeforeAfter | None:
    """Return the fields that differ from their earlier values, before and after, or None if all are equal."""
    before, after = {}, {}
    for name, old, new in zip(LOGGED_COLUMNS[type(row)].values(), earlier, _READ_VALUES[type(row)](row), strict=True):
        if old is not new and not json_values.is_equal(_to_json(old), _to_json(new)):
            before[name], after[name] = _to_json(old), _to_json(new)
    return (before, after) if after else None


def _masked(fields: JSON | None) -> JSON | None:
    """Mask the secrets of one side of a change, and replace large arguments by a digest."""
    if fields is None:
        return None
    masked = redaction.mask_fields(fields)
    return masked | {name: _digest_if_large(masked[name]) for name in redaction.FIELDS if name in masked}


def _digest_if_large(value: Any) -> Any:
    text = _canonical_json(value).encode()
    return value if len(text) < MAX_ARGUMENTS_SIZE else {"sha256": hashlib.sha256(text).hexdigest(), "bytes": len(text)}


def _canonical_json(value: Any) -> str:
    """Return JSON with sorted keys and without spaces."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def _subject(row: Any, kind: type[Row]) -> JSON:
    name = row.task_name if kind is Run else row.name
    row_id = name if kind in (Limit, Calendar) else row.id
    return {"subject": SUBJECTS[kind], "subject_id": str(row_id), "subject_name": name}


def _to_json(value: Any) -> Any:
    """Convert the value of a column to JSON."""
    if isinstance(value, datetime):
        return json_values.format_time(value)
    if isinstance(value, timedelta):
        return json_values.seconds_number(value)
    return str(value) if isinstance(value, UUID | StrEnum) else value
