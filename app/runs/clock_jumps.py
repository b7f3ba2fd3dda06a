"""Moves the deadlines of open runs after a jump of PostgreSQL's clock, so that each keeps the time that it had left.

A worker counts only the time in which its machine is awake, but the stored deadlines are times of day.
`beat.chores.contact` detects a jump, and calls this once for it.

Runs may have been claimed or renewed between the jump and its detection, and their deadlines are right already. So no
deadline moves past that of an attempt which starts now.
"""

from contextlib import suppress
from datetime import timedelta

from sqlalchemy import text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from app import db, settings
from app.messages import MAX_APP_ABSENCE
from app.runs.attempts import external, leases

MAX_RUNS = 20_000
"""Runs that one statement moves at most, because it delays the beats. Further runs keep their deadlines."""


def move_deadlines(session: Session, jump: timedelta, limit: int) -> int:
    """Move the deadlines by the `jump`, which is negative if the clock was set back. Return the number of attempts.

    Each statement moves at most `limit` runs.
    """
    queues = list(settings.load().external_queues)
    values = {"jump": jump, "limit": limit, "app_lease": external.lease(), "external_queues": queues}
    _lock_attempts(session, limit)
    moved = db.execute(session, _MOVE_ATTEMPTS, values).rowcount
    if jump > timedelta(0):
        db.execute(session, _POSTPONE_ANSWERS, values)
        return moved
    for statement in (_ADVANCE_SENT_RUNS, _ADVANCE_RETRIES, _AGE_NODES):
        db.execute(session, statement, values)
    return moved


def _lock_attempts(session: Session, limit: int) -> None:
    """Wait briefly for the locks of workers. A run that stays locked is skipped, or else no beat could continue."""
    with suppress(OperationalError), session.begin_nested():
        # This races with workers that lock runs in another order. The wait ends before PostgreSQL would abort one.
        session.execute(text("SET LOCAL lock_timeout = '500ms'"))
        session.execute(_LOCK_ATTEMPTS, {"limit": limit})


def _moved(deadline: str, of_new_attempt: str) -> str:
    """Return the SQL for a deadline after the jump: the middle one of the old, the moved and a new attempt's."""
    earlier, later = f"{deadline} + least({_JUMP}, '0')", f"{deadline} + greatest({_JUMP}, '0')"
    return f"CASE WHEN {deadline} IS NOT NULL THEN greatest({earlier}, least({later}, {of_new_attempt})) END"


def _aged(stamp: str) -> str:
    """Return the SQL for the time of a past event after the jump."""
    return f"least({stamp} + {_JUMP}, {_NOW})"


def _update_waiting(values: str, condition: str) -> str:
    return f"""
        UPDATE runs SET {values} WHERE (id, scheduled_for) IN (
            SELECT id, scheduled_for FROM runs WHERE {condition} LIMIT :limit FOR UPDATE SKIP LOCKED
        )
    """  # noqa: S608 - constants


# SQL statements, built once at import.
_NOW = "statement_timestamp()"
_JUMP = "CAST(:jump AS interval)"
_MIN_LEASE = db.interval(leases.MIN_LEASE)
_IS_EXTERNAL = "queue = ANY(CAST(:external_queues AS text[]))"
_APP_LEASE_END = f"{_NOW} + CAST(:app_lease AS interval)"
_MOVED_HEARTBEAT = _moved("heartbeat_at", f"{_APP_LEASE_END} - {_MIN_LEASE}")

_LOCK_ATTEMPTS = text("SELECT FROM runs WHERE state = 'running' ORDER BY id LIMIT :limit FOR UPDATE")

# The start stays, because the worker reports the end by the clock of its claim. For the same reason, a run that waits
# in a batch counts from its claim. The timeout of the task may have been shortened since the claim.
_MOVE_ATTEMPTS = text(f"""
    WITH locked AS (
        SELECT runs.id, scheduled_for AS slot, start, start + time_limit AS deadline,
            CASE WHEN {_JUMP} > '0' THEN greatest(timeout, time_limit) ELSE timeout END AS allowed
        FROM runs JOIN tasks ON tasks.id = task_id, coalesce(attempt_started_at, lease_until - {_MIN_LEASE}) AS start
        WHERE runs.state = 'running'
        ORDER BY runs.id LIMIT :limit FOR UPDATE OF runs SKIP LOCKED
    )
    UPDATE runs SET
        time_limit = coalesce({_moved("deadline", f"{_NOW} + allowed")} - start, time_limit),
        lease_until = CASE
            WHEN {_IS_EXTERNAL} THEN {_moved("lease_until", _APP_LEASE_END)}
            ELSE least(lease_until, {_NOW} + {_MIN_LEASE})
        END,
        heartbeat_at = CASE WHEN {_IS_EXTERNAL} THEN {_MOVED_HEARTBEAT} ELSE heartbeat_at END
    FROM locked WHERE runs.id = locked.id AND scheduled_for = slot
""")  # noqa: S608 - constants

# The runs of an app that is not connected stay queued while they execute, see `external.fail_unanswered`.
_POSTPONE_ANSWERS = text(
    _update_waiting(
        f"published_at = {_aged('published_at')}",
        f"""state = 'queued' AND {_IS_EXTERNAL} AND published_at IS NOT NULL AND NOT EXISTS (
            SELECT FROM targets WHERE name = target AND last_seen_at > {_NOW} - {_JUMP} - {db.interval(MAX_APP_ABSENCE)}
        )""",
    )
)

# A lost message is replaced only some seconds after its sending.
_SENT_AT = "coalesce(published_at, fired_at)"
_ADVANCE_SENT_RUNS = text(
    _update_waiting(
        f"""published_at = {_aged(_SENT_AT)}, heartbeat_at = {_MOVED_HEARTBEAT},
            lease_until = {_moved("lease_until", _NOW)}""",
        f"state IN ('pending', 'queued') AND waits_for IS NULL AND {_SENT_AT} > {_NOW}",
    )
)

# A sleep counts toward a backoff, so only a jump backwards moves a retry.
_ADVANCE_RETRIES = text(
    _update_waiting(f"retry_at = {_moved('retry_at', _NOW)}", f"state = 'retrying' AND retry_at > {_NOW}")
)

# A locked row is being updated by its node, or deleted.
_AGE_NODES = text(f"""
    UPDATE nodes SET seen_at = {_aged("seen_at")}
    WHERE name IN (SELECT name FROM nodes WHERE seen_at > {_NOW} FOR UPDATE SKIP LOCKED)
""")  # noqa: S608 - constants
