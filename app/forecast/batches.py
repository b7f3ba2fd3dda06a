"""Reads the due tasks in batches, beginning with the earliest. A request reads one batch, and a beat all."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from sqlalchemy import ColumnElement, LargeBinary, any_, false, func, literal, select, union_all
from sqlalchemy.dialects.postgresql import aggregate_order_by
from sqlalchemy.orm import Session

from app import db, models, queries, shards
from app.enums import TaskState
from app.forecast import groups
from app.forecast.groups import Group
from app.forecast.spool import Spool
from app.models import Task

SIZE = 20_000
"""The most tasks in a batch."""

MIN_SIZE = 1_000

TIMEOUT_SECONDS, MAX_TIMEOUT_SECONDS = 10.0, 60.0

ID_BYTES = 16


class Reading(NamedTuple):
    """The groups of some due tasks."""

    groups: Iterable[Group]
    tasks: int
    """The number of tasks that were read."""
    left_out: int = 0
    """The number of further tasks. They are counted only up to the size of another batch."""


@dataclass(kw_only=True)
class Pace:
    """The size of a beat's batches, and the time limit of each statement."""

    size: int = field(default_factory=lambda: SIZE)
    seconds: float = TIMEOUT_SECONDS

    def slow_down(self) -> None:
        self.size = max(MIN_SIZE, self.size // 2)
        self.seconds = min(MAX_TIMEOUT_SECONDS, self.seconds * 2)

    def apply(self, session: Session) -> None:
        db.set_time_limit(session, db.TimeLimit(seconds=self.seconds, advice=""))


@dataclass(frozen=True, kw_only=True)
class Filter:
    """The tasks to read. The restrictions of the actor apply too."""

    label: Collection[tuple[str, str]] = ()
    queue: str | None = None
    except_id: UUID | None = None
    created_after: datetime | None = None


ALL = Filter()


@shards.reads_everywhere
def read_first(
    session: Session, start: datetime, minutes: int, wanted: Filter = ALL, *, size: int | None = None, names: int = 0
) -> Reading:
    """Read one batch of the due tasks. For `names`, see `groups.read`."""
    size = size or SIZE
    found = _find_due(session, start + timedelta(minutes=minutes), wanted, 2 * size)
    task_ids = _decode(found, 0, size)
    left_out = len(found) // ID_BYTES - len(task_ids)
    return Reading(groups.read(session, start, minutes, task_ids, names=names), len(task_ids), left_out)


def read_all(start: datetime, minutes: int, pace: Pace, *, names: int = 0) -> Reading:
    """Read each batch in its own transaction, so that none holds an old snapshot.

    The ids come first, because a task that fires meanwhile would meet a cursor over the next slots again.
    """
    with db.transaction() as session:
        pace.apply(session)
        found = _find_due(session, start + timedelta(minutes=minutes), ALL, None)
    spool, count = Spool(), len(found) // ID_BYTES
    for first in range(0, count, pace.size):
        with db.transaction() as session:
            pace.apply(session)
            batch = groups.read(session, start, minutes, _decode(found, first, pace.size), names=names)
        spool.extend(batch)
    return Reading(spool, count)


@shards.reads_everywhere
def _find_due(session: Session, end: datetime, wanted: Filter, limit: int | None) -> bytes:
    """Return the packed ids of the tasks that may be due before `end`. As objects, they would take 100 bytes each."""
    is_due = (Task.state == TaskState.ACTIVE) & (Task.next_run_at < end)
    is_resuming = (Task.state == TaskState.PAUSED) & (Task.resumes_at < end) & (Task.next_run_at < end)
    is_following = Task.predecessor_id.is_not(None) & models.is_in_use(Task)
    # No task is in two parts. Each has the order of its index, and the first needs no other columns.
    parts: list[tuple[Any, Any]] = [
        (is_due, Task.next_run_at),
        (is_resuming & Task.predecessor_id.is_(None), Task.resumes_at),
        (is_following & is_due.is_not(True), Task.predecessor_id),
    ]
    tasks = select(Task.id, Task.next_run_at).where(*_conditions(wanted))
    if few := _narrow(session, wanted, limit):
        # COALESCE keeps PostgreSQL from searching these indexes for the few ids
        tasks = tasks.where(*few)
        parts = [(func.coalesce(is_due | is_resuming | is_following, false()), Task.next_run_at)]
    due = union_all(*(tasks.where(condition).order_by(order).limit(limit) for condition, order in parts)).subquery()
    separator = aggregate_order_by(literal(b"", LargeBinary), due.c.next_run_at)
    packed: bytes | None = session.scalar(select(func.string_agg(func.uuid_send(due.c.id), separator)))
    return packed or b""


def _conditions(wanted: Filter) -> Iterator[ColumnElement[bool]]:
    if wanted.label:
        yield queries.task_filter(label=wanted.label)
    if wanted.queue is not None:
        yield Task.queue == wanted.queue
    if wanted.except_id is not None:
        yield Task.id != wanted.except_id


def _narrow(session: Session, wanted: Filter, limit: int | None) -> list[ColumnElement[bool]]:
    """Return conditions that list the ids of a few candidates, if an index can find them."""
    conditions = []
    candidates = queries.candidates(session, label=wanted.label, queue=wanted.queue)
    if candidates.are_few:
        conditions.append(candidates.include())
    if wanted.created_after is not None:
        newest = select(Task.id).where(Task.created_at > wanted.created_after).order_by(Task.created_at.desc())
        conditions.append(Task.id == any_(func.array(newest.limit(limit).correlate(None).scalar_subquery())))
    return conditions


def _decode(packed: bytes, first: int, count: int) -> list[UUID]:
    part = packed[first * ID_BYTES : (first + count) * ID_BYTES]
    return [UUID(bytes=part[offset : offset + ID_BYTES]) for offset in range(0, len(part), ID_BYTES)]
