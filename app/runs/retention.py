"""Retention: which months, runs, tasks and other rows are deleted, and when.

The rows are deleted by functions of the schema's owner, which never delete recent data.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import ARRAY, DateTime, Executable, Uuid, bindparam, delete, func, literal, select, text, true, tuple_
from sqlalchemy.orm import Session

from app import db, models, settings
from app.db import ownership, revision_0014
from app.enums import OPEN
from app.messages import SYSTEM_PREFIX
from app.models import Run, Target, Task
from app.runs import archive

SYSTEM_RETENTION = timedelta(days=2)
"""Time that runs of system tasks are kept.

There are thousands of them a day, and they only help to investigate recent problems.
"""

MIN_MONTH_RETENTION = timedelta(days=28)
"""Minimum age of a month that is deleted, even if the settings ask for less.

The SQL function `check_old_month` enforces it.
"""

MIN_RUN_RETENTION = timedelta(days=1)
"""Minimum age of a run that is deleted. The SQL function `delete_runs` enforces it."""

COMPLETED_RETENTION = timedelta(days=30)
"""Time that a completed task is kept after its last run."""

TARGET_RETENTION = timedelta(days=90)
"""Time that a target is kept after a worker last offered it."""

TASKS_PER_BATCH, RUNS_PER_BATCH = 200, 1_000
"""A transaction deletes at most this many tasks or runs."""


@dataclass
class Cursor:
    """The last row that a step has checked. Its next batch begins behind it, so rows that must stay are read once."""

    time: datetime = field(default_factory=lambda: datetime.min.replace(tzinfo=UTC))
    id: UUID = field(default_factory=lambda: UUID(int=0))
    has_more: bool = False
    """Whether the last batch was full."""

    def fetch(self, session: Session, query: Executable, limit: int, **values: Any) -> Sequence[Any]:
        """Return the next rows of a query that is ordered by `time` and `id`, and move behind them."""
        db.join_by_key(session, in_index_order=True)
        rows = db.execute(session, query, values | {"after": self.time, "after_id": self.id, "limit": limit}).all()
        self.has_more = len(rows) == limit
        if rows:
            self.time, self.id = rows[-1].time, rows[-1].id
        return rows


def coming_months(now: datetime) -> list[date]:
    """Return the first days of the months that need partitions: the current and the next one.

    Later months would cost time, because PostgreSQL considers each partition whenever it plans a statement.
    """
    month = now.astimezone(UTC).date().replace(day=1)
    return [month, _next_month(month)]


def max_age() -> timedelta | None:
    """Return how long runs are kept. None means forever."""
    days = settings.load().PUNCTUAL_RETENTION_DAYS
    return timedelta(days=days) if days else None


def expired_months(session: Session, now: datetime) -> list[date]:
    """Return the first days of expired months, oldest first."""
    age = max_age()
    if age is None:
        return []
    until = (now - max(age, MIN_MONTH_RETENTION)).astimezone(UTC).date()
    months = (date.fromisoformat(f"{name}-01") for name in session.scalars(text(_LIST_MONTHS)))
    return [month for month in months if _next_month(month) <= until]


def detach_month(session: Session, month: date) -> bool:
    """Detach the partitions of a month from their tables. Return False if one of its runs has not ended.

    Raise Unavailable if the tables were locked for too long. A later call may succeed.
    """
    return bool(session.scalar(select(func.detach_month(month))))


def close_months(session: Session, _now: datetime) -> int:
    """Let autovacuum remove the dead index entries of the months that have ended. Return the number of new ones."""
    return int(session.scalar(select(func.close_months())) or 0)


def delete_system_runs(session: Session, now: datetime) -> int:
    """Delete old runs of system tasks. Return their number, up to RUNS_PER_BATCH."""
    old = db.execute(session, _FIND_OLD_SYSTEM_RUNS, {"until": now - SYSTEM_RETENTION}).all()
    return _delete_runs(session, [row.id for row in old], [row.scheduled_for for row in old])


def delete_expired_runs(session: Session, now: datetime, cursor: Cursor | None = None) -> int:
    """Delete expired runs that are not deleted together with their month. Return their number, up to RUNS_PER_BATCH.

    A run needs this if the retention is shorter than a month, or if its month has no partition. If months are
    archived, only the latter are deleted, after they were archived too.
    """
    age, folder = max_age(), archive.own_folder()
    if age is None:
        return 0
    age = max(age, MIN_MONTH_RETENTION if folder else MIN_RUN_RETENTION)
    months = expired_months(session, now)  # their runs are deleted together with them
    since = datetime.combine(_next_month(months[-1]) if months else date.min, time.min, UTC)
    until = now - age
    if age >= MIN_MONTH_RETENTION:
        until = until.astimezone(UTC).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    cursor = cursor or Cursor()
    old = cursor.fetch(session, _FIND_OLD_RUNS, RUNS_PER_BATCH, since=since, until=until, ended_before=now - age)
    ids, slots = [row.id for row in old], [row.time for row in old]
    if folder and old:  # while the rows are locked, so that no retry changes them before they are deleted
        archive.write_runs(session, folder, ids, slots)
    return _delete_runs(session, ids, slots)


def expires_history(session: Session) -> bool:
    """Return whether completed tasks, audit entries and revoked keys are deleted.

    Revision 0014 kept them forever, so its databases do until the operator decides otherwise.
    """
    choice = settings.load().PUNCTUAL_EXPIRE_HISTORY
    return not revision_0014.was_upgraded(session.connection().exec_driver_sql) if choice is None else choice


def delete_completed_tasks(session: Session, now: datetime, cursor: Cursor | None = None) -> int:
    """Check the next batch of tasks that completed long ago, and mark them as deleted. Return their number.

    This has the same effect as a deletion by a client: the runs of the tasks are kept until they expire.
    Tasks with an owner stay, because the next `punctual apply` would create and run them again. So do tasks with
    followers.
    """
    if not expires_history(session):
        return 0
    cursor, until = cursor or Cursor(), now - COMPLETED_RETENTION
    db.lock(session, db.Lock.CHAINS, shared=True)  # a task may be getting a follower
    ids = [row.id for row in cursor.fetch(session, _NEXT_COMPLETED, TASKS_PER_BATCH, until=until)]
    if not ids:
        return 0
    return len(db.execute(session, _DELETE_COMPLETED, {"ids": ids, "now": now, "until": until}).all())


def delete_targets(session: Session, now: datetime) -> int:
    """Delete targets that no worker has offered for a long time. Return their number."""
    old = delete(Target).where(Target.last_seen_at < now - TARGET_RETENTION).returning(Target.name)
    return len(session.execute(old.execution_options(synchronize_session=False)).all())


def delete_keys(session: Session, _now: datetime) -> int:
    """Delete keys that were revoked or expired more than 90 days ago. Return their number."""
    return int(session.scalar(select(func.delete_keys())) or 0) if expires_history(session) else 0


def delete_audit_entries(session: Session, _now: datetime) -> int:
    """Delete the oldest audit log entries if they exceed PUNCTUAL_AUDIT_RETENTION_DAYS. Return their number.

    The remaining chain of entries can still be verified: see the SQL function `delete_audit_entries`.
    """
    days = settings.load().PUNCTUAL_AUDIT_RETENTION_DAYS if expires_history(session) else 0
    return int(session.scalar(select(func.delete_audit_entries(timedelta(days=days)))) or 0) if days else 0


def delete_task_rows(session: Session, now: datetime, cursor: Cursor | None = None) -> int:
    """Check the next batch of expired deleted tasks, and remove those without runs. Return their number."""
    age = max_age() or COMPLETED_RETENTION  # if runs are kept forever, only tasks without runs are removed
    cursor = cursor or Cursor()
    expired = cursor.fetch(session, _NEXT_DELETED, TASKS_PER_BATCH, until=now - max(age, MIN_RUN_RETENTION))
    if not expired:
        return 0
    ids = db.execute(session, _WITHOUT_RUNS, {"ids": [row.id for row in expired]}).scalars().all()
    return int(session.scalar(select(func.delete_task_rows(_array(ids)))) or 0) if ids else 0


def runs_kept_since(now: datetime, target: str) -> datetime | None:
    """Return the time since which all runs of a target are kept. None means that its runs are kept forever."""
    starts = []
    if (age := max_age()) is not None:
        starts.append(now - max(age, MIN_RUN_RETENTION))
    if target.startswith(SYSTEM_PREFIX):
        starts.append(now - SYSTEM_RETENTION)
    return max(starts, default=None)


def _next_month(month: date) -> date:
    return (month + timedelta(days=32)).replace(day=1)


def _delete_runs(session: Session, ids: Sequence[UUID], slots: Sequence[datetime]) -> int:
    if not ids:
        return 0
    call = func.delete_runs(_array(ids), literal(list(slots), ARRAY(DateTime(timezone=True))))
    return int(session.scalar(select(call)) or 0)


def _array(ids: Sequence[UUID]) -> object:
    return literal(list(ids), ARRAY(Uuid()))


# Includes months that were detached but not yet dropped.
_LIST_MONTHS = f"""
    SELECT replace(right(relname, 7), '_', '-') FROM ({ownership.LIST_MONTHS}) AS months
    WHERE relname ~ '^runs_' ORDER BY relname
"""  # noqa: S608 - a constant

# SQL statements, built once at import.
_until = bindparam("until", type_=DateTime(timezone=True))
_after = bindparam("after", type_=DateTime(timezone=True))
_is_ended = Run.state.not_in(sorted(OPEN))

_oldest_runs = (
    select(Run.id, Run.scheduled_for)
    .where(Run.task_id == Task.id, Run.scheduled_for < _until, _is_ended)
    .order_by(Run.scheduled_for)
    .limit(RUNS_PER_BATCH)
    .lateral("old")
)
_FIND_OLD_SYSTEM_RUNS = (
    select(_oldest_runs)
    .select_from(Task)
    .join(_oldest_runs, true())
    .where(models.is_system(Task))
    .limit(RUNS_PER_BATCH)
)

_FIND_OLD_RUNS = (
    select(Run.id, Run.scheduled_for.label("time"))
    .where(Run.scheduled_for >= bindparam("since"), Run.scheduled_for < _until, _is_ended)
    .where(tuple_(Run.scheduled_for, Run.id) > tuple_(_after, bindparam("after_id", type_=Uuid())))
    .where(Run.finished_at < bindparam("ended_before"))  # a new one-time task may have a slot of years ago
    .order_by(Run.scheduled_for, Run.id)
    .limit(bindparam("limit"))
    .with_for_update(skip_locked=True)
)

# Firing completes a task without setting `updated_at`. These conditions are those of `ix_tasks_completed_at`.
_COMPLETED_AT = "greatest(updated_at, last_run_at)"
_MAY_EXPIRE = "state = 'completed' AND labels ->> 'owner' IS NULL"

_NEXT_TASKS = """
    SELECT {time} AS time, id FROM tasks
    WHERE {condition} AND ({time}, id) > (:after, :after_id) AND {time} < :until
    ORDER BY {time}, id LIMIT :limit
"""
_NEXT_COMPLETED = text(_NEXT_TASKS.format(time=_COMPLETED_AT, condition=_MAY_EXPIRE))
_NEXT_DELETED = text(_NEXT_TASKS.format(time="updated_at", condition="state = 'deleted'"))

# The task is checked again under its lock, because it may have been edited meanwhile. The CASE leaves PostgreSQL only
# the primary key, and puts the cheap checks first. Each subquery is one lookup in an index. With NOT EXISTS, PostgreSQL
# might read all recent runs instead.
_DELETE_COMPLETED = text(f"""
    UPDATE tasks SET state = 'deleted', updated_at = :now
    WHERE id = ANY (ARRAY(
        SELECT id FROM tasks
        WHERE id = ANY (CAST(:ids AS uuid[])) AND CASE
            WHEN NOT ({_MAY_EXPIRE} AND {_COMPLETED_AT} < :until) OR {models.SYSTEM_TARGET} THEN false
            WHEN (
                SELECT true FROM tasks AS follower
                WHERE follower.predecessor_id = tasks.id AND follower.state IN ('active', 'paused') LIMIT 1
            ) THEN false
            WHEN (SELECT true FROM followed_tasks WHERE task_id = tasks.id LIMIT 1) THEN false
            WHEN (SELECT true FROM runs WHERE task_id = tasks.id AND scheduled_for >= :until LIMIT 1) THEN false
            ELSE (SELECT true FROM runs WHERE task_id = tasks.id AND finished_at IS NULL LIMIT 1) IS NULL
        END
        FOR UPDATE SKIP LOCKED
    ))
    RETURNING id
""")  # noqa: S608 - constants

# The last run is tried first, because its slot names one partition.
_WITHOUT_RUNS = text("""
    SELECT id FROM tasks
    WHERE id = ANY (CAST(:ids AS uuid[])) AND coalesce(
        (SELECT true FROM runs WHERE task_id = tasks.id AND scheduled_for = tasks.last_run_at LIMIT 1),
        (SELECT true FROM runs WHERE task_id = tasks.id LIMIT 1)
    ) IS NULL
""")
