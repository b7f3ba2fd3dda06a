"""Pause and resume tasks, and disable and enable those of apps and files."""

from collections.abc import Sequence
from datetime import datetime
from typing import Literal
from uuid import UUID

from sqlalchemy.orm import Session

from app import errors
from app.access import audit_log
from app.enums import IN_USE, Action, DisabledReason, TaskState
from app.models import SourceEntry, Task
from app.tasks import locking
from app.tasks.pauses import paused_slots, stops
from app.tasks.timing.one_time import has_one_slot

Since = Literal["now", "last"]


def pause(
    session: Session,
    now: datetime,
    task_id: UUID,
    note: str | None,
    *,
    version: int | None = None,
    keep_note: bool = False,
    disables: bool = False,
    until: datetime | None = None,
) -> Task:
    """Stop firing the slots of a task until it is resumed, or until a time. Runs that were already fired continue.

    With `keep_note`, a task that is already paused keeps its note. The end of its pause is always replaced, and
    it leaves a maintenance. With `disables`, the task is disabled for an import instead, and any pause stays.
    Raise NotFound, PreconditionFailed, Forbidden, Invalid, or Conflict if the task has completed.
    """
    task = locking.lock(session, task_id, version)
    if task.state == TaskState.COMPLETED:
        raise errors.Conflict("A completed task cannot be paused: it has no slots left.")
    check_until(now, until)
    if disables:
        disable_all(session, now, [task], task.disabled_reason or DisabledReason.IMPORT)
    elif not task.has_pause or not keep_note:
        pause_all(session, now, [task], note, until)
    elif until != task.resumes_at or task.maintenance:
        pause_all(session, now, [task], task.note, until)
    return task


def check_until(now: datetime, until: datetime | None) -> None:
    """Raise Invalid if a pause could not end at this time."""
    if until is not None and until <= now:
        raise errors.Invalid(errors={"until": ["This time has passed. Choose a time in the future."]})


def pause_all(
    session: Session,
    now: datetime,
    locked: Sequence[Task],
    note: str | None,
    until: datetime | None = None,
    maintenance: Since | None = None,
) -> None:
    """Pause tasks that this transaction has locked. None of them may be completed.

    Without `maintenance`, a task leaves the maintenance that it was paused for.
    """
    with audit_log.log_changes(session, now, Action.PAUSE, locked):
        for task in locked:
            stops.pause(task, note, until, maintenance)
            locking.mark_changed(session, task, now)


def disable_all(session: Session, now: datetime, locked: Sequence[Task], reason: str) -> None:
    """Disable tasks that this transaction has locked. Their pauses stay, and their fired runs continue."""
    changing = [task for task in locked if task.state in IN_USE and task.disabled_reason != reason]
    # the last `pause` in the audit log names who has paused a task
    by_action = {
        Action.CHANGE: [task for task in changing if task.has_pause],
        Action.PAUSE: [task for task in changing if not task.has_pause],
    }
    for action, tasks in by_action.items():
        with audit_log.log_changes(session, now, action, tasks):
            for task in tasks:
                stops.disable(task, reason)
                locking.mark_changed(session, task, now, keeps_auto_pause=True)


def enable(session: Session, now: datetime, task: Task, since: Since) -> None:
    """Fire the slots of a disabled task again, unless it also has a pause."""
    if task.disabled_reason is None:
        return
    if not task.has_pause:
        resume_all(session, now, [task], since, enables=True)
        return
    with audit_log.log_changes(session, now, Action.CHANGE, [task]):
        stops.enable(task)
        # the end of the pause must not catch up on slots that the app did not want
        if since == "now" and not task.predecessor_id and not has_one_slot(task, now):
            paused_slots.settle(session, now, [task], catches_up=False)
        locking.mark_changed(session, task, now, keeps_auto_pause=True)


def resume(
    session: Session,
    now: datetime,
    task_id: UUID,
    since: Since | None,
    *,
    version: int | None = None,
    keep_pause: bool = False,
) -> Task:
    """Fire the slots of a paused task again.

    With `since="now"`, slots that fell into the pause are skipped. With `since="last"`, the catch-up policy decides
    about them. None means the choice of its maintenance, or else "now". If the only slot of the task fell into the
    pause, it runs at once.

    A disabled task is also enabled, unless it follows an entry of an app. With `keep_pause`, it is only enabled.

    Raise NotFound, PreconditionFailed, Forbidden, or Conflict if the task has completed.
    """
    task = locking.lock(session, task_id, version)
    if task.state == TaskState.COMPLETED:
        raise errors.Conflict("A completed task cannot be resumed: it has no slots left.")
    enables = task.disabled_reason is not None and session.get(SourceEntry, task.id) is None
    if keep_pause:
        if enables:
            enable(session, now, task, since or "now")
    elif task.has_pause or enables:
        resume_all(session, now, [task], since, enables=enables)
    return task


def resume_all(
    session: Session, now: datetime, locked: Sequence[Task], since: Since | None, *, enables: bool = False
) -> None:
    """End the pauses of tasks that this transaction has locked. Without `enables`, disabled tasks stay disabled."""
    with audit_log.log_changes(session, now, Action.RESUME, locked):
        if enables:
            for task in locked:
                stops.enable(task)
        enabled = [task for task in locked if task.disabled_reason is None]
        catching_up = [task for task in enabled if catches_up(task, since)]
        skipping = [task for task in enabled if not catches_up(task, since)]
        paused_slots.settle(session, now, catching_up, catches_up=True)
        paused_slots.settle(session, now, skipping, catches_up=False)
        for task in enabled:
            task.resumed_at = now
        for task in locked:
            if paused_slots.has_future(task, now):
                stops.end_pause(task)
            else:
                stops.complete(task)
            locking.mark_changed(session, task, now)


def catches_up(task: Task, since: Since | None) -> bool:
    """Return whether the catch-up policy decides about the slots of a pause. Otherwise they are skipped."""
    return (since or task.maintenance) == "last"
