"""Runs whose calls only `punctual.celery.Scheduler` can send, and that no such process has claimed yet.

An ordinary beat reads no requests. So the app must not store such a run as done, and a rollback returns its slot to the
app. Punctual delivers all other runs without that process, so these count as done once they are fired.
"""

from collections import defaultdict
from datetime import datetime, timedelta
from functools import partial
from uuid import UUID

from sqlalchemy import and_, case, exists, false, func, or_, select, update
from sqlalchemy.orm import Session

from app import db
from app.dispatch import positions
from app.enums import CLAIMABLE, Reason, RunState, SentBy, Trigger
from app.models import Run, SourceEntry, Task
from app.tasks.actions import bulk
from app.telemetry import metrics
from punctual.celery.shared import sending

GIVEN_BACK = "given back"
"""The digest of an entry with cancelled runs. The next process sends the entry again, with the app's last run."""

_IS_SENT_BY_BEAT = (Task.sent_by == SentBy.APP) & Task.message_headers.has_key(sending.SCHEDULER_HEADER)

_IS_UNSENT = and_(
    Run.finished_at.is_(None),
    Run.state.in_(CLAIMABLE),
    Run.attempt == 1,
    ~Run.is_manual_retry,
    Run.sending["attempt"].as_integer().is_(None),
)

_OF_ENTRY = or_(Run.trigger == Trigger.SCHEDULE, Run.started_by == SourceEntry.source)
"""The runs that the app's own scheduler would have sent too. An entry with its own `is_due` starts manual ones."""

EXIST = case((_IS_SENT_BY_BEAT, exists().where(Run.task_id == Task.id, _IS_UNSENT, _OF_ENTRY)), else_=false())
"""The condition that the task of an entry has such a run."""


def find_keys(session: Session, source: str) -> set[str]:
    """Return the keys of the entries with unsent runs."""
    query = select(SourceEntry.key).join(Task, Task.id == SourceEntry.task_id)
    return set(session.scalars(query.where(SourceEntry.source == source, EXIST)))


def give_back(session: Session, now: datetime, source: str, until: datetime | None = None) -> bool:
    """Cancel some unsent runs, and set their tasks back to the last sent one. Return whether more are left.

    With `until`, later slots stay, because the app's own scheduler is only known to have been running at that time.
    """
    query = select(Task).join(SourceEntry, SourceEntry.task_id == Task.id).where(SourceEntry.source == source, EXIST)
    tasks = session.scalars(query.order_by(Task.id).limit(bulk.MAX_BULK).with_for_update(of=Task)).all()
    if not tasks:
        return False
    # This races with the claim of a process that is still running. The UPDATE checks each locked row again. So either
    # the claim is refused, or the run stays and counts as sent.
    is_unsent = Run.task_id.in_([task.id for task in tasks]), SourceEntry.task_id == Run.task_id, _IS_UNSENT, _OF_ENTRY
    db.lock_rows(session, Run, *is_unsent)
    statement = update(Run).where(*is_unsent).returning(Run.task_id, Run.scheduled_for)
    if until is not None:
        statement = statement.where(Run.scheduled_for <= until)
    statement = statement.values(state=RunState.CANCELLED, reason=Reason.PAUSED, finished_at=now, waits_for=None)
    rows = session.execute(statement.execution_options(synchronize_session=False)).all()
    db.after_commit(session, partial(metrics.count_runs, RunState.CANCELLED, Reason.PAUSED, len(rows)))
    slots: dict[UUID, list[datetime]] = defaultdict(list)
    for task_id, slot in rows:
        slots[task_id].append(slot)
    for task in tasks:
        if task.id in slots:
            _set_back(session, task, slots[task.id])
    for entry in session.scalars(select(SourceEntry).where(SourceEntry.task_id.in_(slots), SourceEntry.is_enabled)):
        entry.digest = GIVEN_BACK
    return len(tasks) == bulk.MAX_BULK


def take_back(session: Session, task: Task) -> None:
    """Let a task fire a slot that the app has not sent after all. Its time must differ, because a slot has one run."""
    query = select(func.max(Run.scheduled_for)).where(Run.task_id == task.id, Run.trigger == Trigger.SCHEDULE)
    newest = session.scalar(query)
    if newest and task.next_run_at and task.next_run_at <= newest:
        positions.move_to(task, newest + timedelta(milliseconds=1))
    task.synced_version = 0


def _set_back(session: Session, task: Task, cancelled: list[datetime]) -> None:
    # with `overlap: skip`, the unsent run has also displaced the later slots
    is_displaced = (Run.state == RunState.SKIPPED) & (Run.reason == Reason.OVERLAP)
    is_displaced &= Run.scheduled_for > min(cancelled)
    displaced = session.scalar(select(func.max(Run.scheduled_for)).where(Run.task_id == task.id, is_displaced))
    last_unsent = max(*cancelled, displaced or cancelled[0])
    last_run_at = task.last_run_at
    # a later time is that of a later run, or of a call of the fallback
    if last_run_at is not None and last_run_at <= last_unsent:
        is_given_back = (Run.state == RunState.CANCELLED) & (Run.reason == Reason.PAUSED)
        query = select(Run.scheduled_for).join(SourceEntry, SourceEntry.task_id == Run.task_id)
        query = query.where(Run.task_id == task.id, _OF_ENTRY, (is_given_back | is_displaced).is_not(True))
        last_run_at = session.scalar(query.order_by(Run.scheduled_for.desc()).limit(1))
    positions.note_fired(task, last_run_at, runs=-min(len(cancelled), task.run_count))
